//! Tests that `kvcli backup` writes either a complete file or none.

use std::fs;
use std::path::Path;
use std::process::Command;

use tempfile::TempDir;

use crate::fake::{Behaviour, Fake};
use crate::program::{CommandOutput, command_at, run, run_at};

fn node() -> Fake {
    let node = Fake::new(Behaviour::Serves);
    node.store((0..9_u8).map(|n| (vec![n, b'\n'], vec![n; 1000])));
    node
}

/// Returns the sorted names of the files in a directory.
fn names(dir: &TempDir) -> Vec<String> {
    let mut names: Vec<String> = fs::read_dir(dir)
        .unwrap()
        .map(|entry| entry.unwrap().file_name().into_string().unwrap())
        .collect();
    names.sort();
    names
}

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

#[test]
fn verifying_a_backup_prints_the_same_summary_as_saving_it() {
    let node = node();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("all");
    // A backup is of the whole cluster, whatever the namespace.
    let mut command = command_at(&[&node]);
    command.env("KVCLI_NAMESPACE", "team").args(["-o", "json", "backup", text(&file)]);
    let saved = CommandOutput::from(command.output().unwrap()).expect(0);
    let document: serde_json::Value = serde_json::from_slice(&saved.stdout).unwrap();
    assert_eq!((&document["keys"], &document["position"]), (&9.into(), &14.into()), "{document}");
    assert_eq!(document["bytes"], file.metadata().unwrap().len());
    assert_eq!(run(["-o", "json", "backup", "verify", text(&file)]).expect(0).stdout, saved.stdout);
    let told = run(["backup", "verify", text(&file)]).expect(0).text();
    assert!(
        told.starts_with(&format!("{}: 9 keys as of position 14 of cluster ", file.display())),
        "{told}"
    );
    assert_eq!(names(&dir), ["all"]);
}

#[test]
fn verifying_a_damaged_or_foreign_file_fails_with_its_name_and_the_reason() {
    let node = node();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("all");
    run_at(&[&node], ["backup", text(&file)]).expect(0);
    let good = fs::read(&file).unwrap();
    let mut changed = good.clone();
    changed[5000] ^= 1;
    for (bytes, why) in [
        (&good[..5000], "it is truncated at offset 5000"),
        (&changed, "it is damaged at offset 64"),
        (b"k\tv\n", "not a backup"),
    ] {
        fs::write(&file, bytes).unwrap();
        let ran = run(["backup", "verify", text(&file)]).expect(1);
        assert!(
            ran.stdout.is_empty() && ran.stderr.contains(why) && ran.stderr.contains(text(&file)),
            "{ran:?}"
        );
    }
    run(["backup", "verify", text(&dir.path().join("missing"))]).expect(74);
    run(["backup", "verify", text(dir.path())]).expect(74);
}

#[test]
fn a_backup_overwrites_an_existing_file_only_with_force() {
    let node = node();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("all");
    fs::write(&file, "mine").unwrap();
    let ran = run_at(&[&node], ["backup", text(&file)]).expect(2);
    assert!(ran.stderr.contains("exists already") && node.asked().is_empty(), "{ran:?}");
    assert_eq!(fs::read(&file).unwrap(), b"mine");
    run_at(&[&node], ["backup", "--force", text(&file)]).expect(0);
    run(["backup", "verify", text(&file)]).expect(0);
    // Replacing such a name would remove a device.
    run_at(&[&node], ["backup", "--force", "/dev/null"]).expect(2);
    run_at(&[&node], ["backup", "--force", text(dir.path())]).expect(2);
    assert_eq!(names(&dir), ["all"]);
}

#[test]
fn a_backup_that_is_killed_leaves_no_file() {
    let node = Fake::new(Behaviour::Mute);
    let dir = tempfile::tempdir().unwrap();
    let mut backup =
        command_at(&[&node]).arg("backup").arg(dir.path().join("all")).spawn().unwrap();
    // The file is created before the first request.
    while node.asked().is_empty() {
        // sleeps because what another thread was asked can only be polled
        std::thread::sleep(std::time::Duration::from_millis(1));
    }
    backup.kill().and_then(|()| backup.wait()).unwrap();
    assert_eq!(names(&dir), [""; 0]);
}

#[test]
fn a_backup_that_fails_leaves_no_file() {
    let node = node();
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("all");
    node.lose_scans_after(2);
    run_at(&[&node], ["backup", text(&file)]).expect(3);
    node.lose_scans_after(usize::MAX);
    run_at(&[&node], ["backup", text(&file.join("below"))]).expect(74);
    // The limit of a file's length stands for a full disk: a write fails in the middle.
    let mut limited = Command::new("bash");
    limited.args([
        "-c",
        "trap '' XFSZ; ulimit -f 4; exec \"$0\" backup \"$1\"",
        env!("CARGO_BIN_EXE_kvcli"),
        text(&file),
    ]);
    let ran = CommandOutput::from(
        limited
            .env("KVCLI_CONFIG", "/dev/null")
            .env("KVCLI_ENDPOINTS", &node.address)
            .output()
            .unwrap(),
    )
    .expect(74);
    assert!(ran.stderr.contains(&format!("cannot write {}", file.display())), "{ran:?}");
    assert_eq!(names(&dir), Vec::<String>::new());
}
