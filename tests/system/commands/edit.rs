//! Tests `kvcli edit`, with shell scripts as editors.

use std::fs;
use std::path::PathBuf;

use serde_json::Value;
use tests::{Cluster, CommandOutput, programs};

use crate::keys::history::{document, run, text};

/// Runs a shell script with `kvcli` for the cluster. Its editor runs `editor`, where `$1` is the
/// file and `$KVCLI` the id of the shell's process.
fn shell(cluster: &Cluster, editor: &str, script: &str) -> CommandOutput {
    let file = cluster.path().join("my editor");
    fs::write(&file, editor).expect("a file");
    let mut command = programs::bash(&format!("export KVCLI=$$; {script}"));
    command.env("VISUAL", format!("sh '{}'", file.display())).env("EDITOR", "false");
    command.env("TERM", "xterm").env("XDG_STATE_HOME", cluster.path());
    command.env("KVCLI_ENDPOINTS", cluster.endpoints());
    CommandOutput::run(command, b"")
}

fn edit(cluster: &Cluster, key: &str, editor: &str) -> CommandOutput {
    shell(cluster, editor, &format!("exec kvcli edit {key}"))
}

/// Returns the directories of the edits that are kept.
fn drafts(cluster: &Cluster) -> Vec<PathBuf> {
    let entries = fs::read_dir(cluster.path().join("kvcli")).expect("a directory");
    entries.map(|entry| entry.expect("an entry").path()).collect()
}

/// Runs the command with which a failed edit says that it can be saved.
fn save(cluster: &Cluster, failed: &CommandOutput) -> CommandOutput {
    let advice = failed.stderr.lines().find(|line| line.starts_with("to save it")).expect("advice");
    shell(cluster, "", advice.split_once(": ").expect("a command").1)
}

#[test]
fn an_edit_is_made_in_a_private_file_and_keeps_the_lease_of_the_key() {
    let cluster = Cluster::start(1);
    text(&cluster, "put --ttl 1h app/a.json old");
    let before = document(&cluster, "get app/a.json");
    let editor = r#"echo $(cat "$1") $(basename "$1") $(stat -c %a "$1" "${1%/*}") > "$1""#;
    edit(&cluster, "app/a.json", editor).expect_code(0);
    let after = document(&cluster, "get app/a.json");
    assert_eq!(after["value"], "old a.json 600 700");
    assert!(after["lease"] == before["lease"] && after["lease"] != Value::Null);
    assert_eq!(drafts(&cluster), [] as [PathBuf; 0]);
}

#[test]
fn an_edit_writes_only_if_the_editor_succeeds_and_has_changed_the_value() {
    let cluster = Cluster::start(1);
    edit(&cluster, "k", "true").expect_code(0).expect_output(&["nothing was saved"]);
    run(&cluster, 1, "get k");
    edit(&cluster, "k", r#"echo v > "$1""#).expect_code(0);
    let version = document(&cluster, "get k")["version"].take();
    edit(&cluster, "k", r#"echo >> "$1""#).expect_code(0).expect_output(&["nothing was saved"]);
    edit(&cluster, "k", "exit 3").expect_code(1).expect_output(&["the editor", "has failed"]);
    shell(&cluster, "", "VISUAL= EDITOR= kvcli edit k").expect_code(2);
    assert_eq!(drafts(&cluster), [] as [PathBuf; 0]);
    let failed = edit(&cluster, "k", r#"echo new > "$1"; exit 3"#).expect_code(1);
    assert_eq!(document(&cluster, "get k")["version"], version);
    save(&cluster, &failed).expect_code(0);
    assert_eq!(text(&cluster, "get k"), "new");
}

#[test]
fn an_edit_overwrites_no_other_write_and_is_kept_after_a_conflict() {
    let cluster = Cluster::start(1);
    for (key, other, left) in [
        ("k", "kvcli put k theirs", "k\ttheirs\n"),
        ("k", "kvcli put k theirs", "k\ttheirs\n"),
        ("k", "kvcli delete k", ""),
        ("new", "kvcli put new theirs; kvcli delete new", ""),
    ] {
        let editor = format!(r#"echo my edit $$ > "$1"; {other}"#);
        let failed = edit(&cluster, key, &editor).expect_code(1).expect_output(&["has changed"]);
        assert_eq!(text(&cluster, &format!("scan {key}")), left);
        save(&cluster, &failed).expect_code(0);
        assert!(text(&cluster, &format!("get {key}")).starts_with("my edit"));
    }
}

#[test]
fn an_edit_is_kept_after_a_signal_or_if_it_is_too_large() {
    let cluster = Cluster::start(1);
    text(&cluster, "put k old");
    let large = r#"yes | head -c 2000000 > "$1""#;
    edit(&cluster, "k", large).expect_code(6).expect_output(&["your edit is in"]);
    assert_eq!(drafts(&cluster)[0].join("k").metadata().expect("the edit").len(), 2_000_000);
    let failed = edit(&cluster, "k", r#"echo new > "$1"; kill $KVCLI"#).expect_code(143);
    assert_eq!(text(&cluster, "get k"), "old");
    save(&cluster, &failed).expect_code(0);
    assert_eq!(text(&cluster, "get k"), "new");
}

#[test]
fn an_edit_is_kept_if_the_cluster_is_gone_and_can_be_saved_once() {
    let mut cluster = Cluster::start(1);
    text(&cluster, "put k old");
    let editor = format!(r#"echo new > "$1"; kill -9 {}"#, cluster.pid(0));
    let failed = CommandOutput::until(0, &["your edit is in"], &[1], || {
        shell(&cluster, &editor, "! kvcli --timeout 2s edit k")
    });
    cluster.wait_end(0);
    cluster.start_node(0);
    save(&cluster, &failed).expect_code(0);
    save(&cluster, &failed).expect_code(1);
    assert_eq!(text(&cluster, "get k"), "new");
}
