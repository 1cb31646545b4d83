//! `kvcli backup` and `kvnode restore`: the keys of one point in time, in a new cluster.

use std::path::{Path, PathBuf};

use tests::dumps::Dumps;
use tests::page::blocks_under;
use tests::raw::Raw;
use tests::{Cluster, CommandOutput, programs, unique};
use wire::{Op, Reply, Request, SessionId, WriteId};

use crate::deployment::members::{join, wait_for_voters};

fn restore(file: &Path, dir: &Path, member: &str) -> CommandOutput {
    restore_with(file, dir, member, &[])
}

/// Restores a backup file that is checked into the repository. It passes the new cluster's first
/// log position explicitly, because the default depends on the time, and by this machine's clock
/// the backup may be from the future.
pub(crate) fn restore_recorded(file: &Path, dir: &Path, member: &str) -> CommandOutput {
    restore_with(file, dir, member, &["--position=1000000000"])
}

fn restore_with(file: &Path, dir: &Path, member: &str, options: &[&str]) -> CommandOutput {
    let file = file.display().to_string();
    let dir = dir.display().to_string();
    let args = ["restore", "--backup", &file, "--data-dir", &dir, "--new-cluster", member];
    CommandOutput::kvnode([&args, options].concat())
}

fn backup(cluster: &Cluster, name: &str) -> PathBuf {
    let file = cluster.path().join(name);
    cluster.kvcli(["backup".as_ref(), file.as_os_str()]).expect_code(0);
    file
}

/// Starts a new cluster of one member, with the keys of the backup.
fn restored(file: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(1);
    let node = &cluster.nodes[0];
    std::fs::remove_dir_all(&node.data_dir).expect("its directory");
    restore(file, &node.data_dir, &format!("{}={}", node.name, node.peer_addr)).expect_code(0);
    cluster.start_node(0);
    cluster.wait_healthy();
    cluster
}

/// Returns every key with its value and lease.
fn keys(cluster: &Cluster) -> Vec<serde_json::Value> {
    let dump = cluster.kvcli(["dump", "-o", "jsonl"]).expect_code(0).stdout;
    let documents = dump.split(|byte| *byte == b'\n').filter(|line| !line.is_empty());
    let mut documents: Vec<serde_json::Value> =
        documents.map(|line| serde_json::from_slice(line).expect("json")).collect();
    for field in ["modified", "version", "remaining_ms"] {
        for document in &mut documents {
            document[field] = 0.into();
        }
    }
    documents
}

#[test]
fn a_backup_during_writes_shows_one_point_in_time() {
    let cluster = Cluster::start(3);
    let dumps = Dumps::of(&cluster, 20_000);
    let mut file = None;
    dumps.check_while(&cluster, 1, || {
        file.get_or_insert_with(|| backup(&cluster, "busy"));
        false
    });
    let restored = restored(&file.expect("one was made"));
    dumps.first_of(&restored.kvcli(["dump"]).expect_code(0).stdout);
}

#[test]
fn a_restored_cluster_keeps_keys_and_leases_drops_sessions_and_accepts_new_members() {
    let old = Cluster::start(3);
    old.kvcli_reading(
        b"a\t1\nb\t\nc\t\xff\x00\n{\"key\":\"d\",\"value\":\"\\n\"}\n",
        ["load", "--lines=raw"],
    )
    .expect_code(0);
    old.kvcli(["append", "a", "2"]).expect_code(0);
    old.kvcli(["put", "--ttl", "1h", "leased", "stays"]).expect_code(0);
    for _ in 0..5 {
        old.kvcli(["put", "deleted", "v"]).expect_code(0);
    }
    old.kvcli(["delete", "deleted"]).expect_code(0);
    // A client of the old cluster whose write may still be on its way.
    let (_, welcome) = Raw::client(&old.nodes[0].client_addr);
    let mut command = Vec::new();
    let write_id = WriteId {
        session: SessionId(7),
        birth_index: welcome.applied_index,
        seq: 1,
        first_unanswered: 1,
    };
    wire::encode_write(&write_id, &Op::append(b"a", b"3"), &mut command);
    let file = backup(&old, "all");
    let expected = keys(&old);
    old.kvcli_reading("later\tv\n".repeat(50).as_bytes(), ["load"]).expect_code(0);
    let status = old.status();
    let last = (1..=3)
        .filter_map(|node| status.number(&format!("n{node}"), "commit_index"))
        .max()
        .expect("a position");

    let mut new = restored(&file);
    let (mut client, welcome) = Raw::client(&new.nodes[0].client_addr);
    assert!(last < welcome.applied_index.0, "positions never go back");
    assert_eq!(keys(&new), expected);
    assert!(!new.kvcli(["lease", "list"]).expect_code(0).stdout.is_empty());
    // It does not wait for the machines that were lost.
    let endpoints = format!("{},{}", unique::loopback(), new.endpoints());
    CommandOutput::run(
        new.kvcli_command(&endpoints, ["watch", "--since", &last.to_string(), "--timeout", "1h"]),
        b"",
    )
    .expect_code(7);
    new.kvcli_reading(format!("check a unchanged-since {last}\nput a 4\n").as_bytes(), ["txn"])
        .expect_code(1);

    // This client would have connected to the new cluster without noticing. Its old write does not
    // run.
    client.request(1, &Request::Write { command: &command });
    assert_eq!(client.reply(), (1, Reply::SessionExpired));
    let document: serde_json::Value = serde_json::from_slice(
        &new.kvcli(["-o", "json", "put", "deleted", "v"]).expect_code(0).stdout,
    )
    .expect("json");
    assert!(document["version"].as_u64() > Some(5), "it repeats a version: {document}");
    new.kvcli(["delete", "deleted"]).expect_code(0);

    let first = new.nodes[0].name.clone();
    join(&mut new, &["add"], "n2");
    join(&mut new, &["add"], "n3");
    wait_for_voters(&new, &[&first, "n2", "n3"]);
    new.wait_equal();
    assert_eq!(keys(&new), expected);
    new.kill_all();
    new.start_all();
    assert_eq!(keys(&new), expected);
}

#[test]
fn restore_refuses_a_damaged_backup_or_a_used_directory_and_changes_nothing() {
    let cluster = Cluster::start(1);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let file = backup(&cluster, "all");
    let empty = cluster.path().join("empty");
    let member = "n1=127.0.0.1:7217";
    let good = std::fs::read(&file).expect("a backup");
    let mut changed = good.clone();
    changed[80] ^= 1;
    let wrong = cluster.path().join("wrong");
    for (bytes, why) in [
        (&good[..good.len() - 1], "truncated at offset"),
        (&changed, "damaged at offset 64"),
        (b"k\tv\n", "not a backup"),
    ] {
        std::fs::write(&wrong, bytes).expect("a file");
        restore(&wrong, &empty, member)
            .expect_code(65)
            .expect_output(&["wrong cannot be restored", why]);
    }
    restore(&cluster.path().join("missing"), &empty, member).expect_code(74);
    assert!(!empty.exists());

    // The limit of a file's length stands for a full disk. Afterwards the same command works.
    let mut limited = programs::command("bash");
    let script = "trap '' XFSZ; ulimit -f 8; exec \"$0\" restore --backup \"$1\" --data-dir \
                  \"$2\" --new-cluster \"$3\"";
    limited.args(["-c", script]).arg(programs::kvnode()).args([&file, &empty]).arg(member);
    CommandOutput::run(limited, b"").expect_code(74).expect_output(&["cannot write to"]);
    let run =
        ["run", "--name=n1", "--cluster", member, "--data-dir", empty.to_str().expect("text")];
    CommandOutput::kvnode(run).expect_code(78).expect_output(&["`kvnode restore` was interrupted"]);
    restore(&file, &empty, member).expect_code(0);
    std::fs::write(empty.join("restoring"), "").expect("as if it was killed before its last step");
    restore(&file, &empty, member).expect_code(0);
    restore(&file, &empty, member).expect_code(78).expect_output(&["holds the data of n1"]);

    let dir = cluster.nodes[0].data_dir.clone();
    restore(&file, &dir, member)
        .expect_code(75)
        .expect_output(&["in use by process", &cluster.pid(0).to_string()]);
    let mut cluster = cluster;
    cluster.kill(0);
    restore(&file, &dir, member).expect_code(78).expect_output(&["holds the data of n1"]);
    cluster.start_node(0);
    assert_eq!(cluster.kvcli(["get", "k"]).expect_code(0).stdout, b"v");
}

#[test]
fn restore_and_recover_keep_locks_and_keep_log_positions_and_key_versions_increasing() {
    let mut cluster = Cluster::start(1);
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    let file = cluster.path().join("locked");
    let kvcli = programs::kvcli().display().to_string();
    let path = file.display().to_string();
    let endpoints = cluster.endpoints();
    let then = ["--", &kvcli, "--endpoints", &endpoints];
    let lock = ["lock", "job", "--ttl=1h"];
    let semaphore = ["lock", "pool", "--ttl=1h", "--slots=2", "--value=v"];
    cluster
        .kvcli([&lock[..], &then, &semaphore, &then, &["backup", &path]].concat())
        .expect_code(0);
    let dir = cluster.nodes[0].data_dir.clone();
    for step in ["restore", "restore", "recover", "restore"] {
        let before = cluster.clerk().put("k", "v").expect("it serves");
        cluster.kill_all();
        let ran = if step == "restore" {
            std::fs::remove_dir_all(&dir).expect("its directory");
            restore(&file, &dir, &cluster.members)
        } else {
            CommandOutput::run(cluster.nodes[0].recover_command(), b"")
        };
        ran.expect_code(0);
        cluster.start_all();
        for key in ["k", step] {
            let after = cluster.clerk().put(key, "v").expect("it serves");
            assert!(
                before.position.0 + 1000 < after.position.0.min(after.version),
                "{step}: {before:?}, then {after:?}"
            );
        }
        let listed = cluster.kvcli(["-o", "json", "lock", "--list"]).expect_code(0).stdout;
        let listed: serde_json::Value = serde_json::from_slice(&listed).expect("JSON");
        assert_eq!(
            (&listed[0]["key"], &listed[0]["held"]),
            (&"job".into(), &true.into()),
            "{step}"
        );
        assert_eq!((&listed[1]["slots"], &listed[1]["value"]), (&2.into(), &"v".into()), "{step}");
    }
}

#[test]
fn a_backup_without_users_is_restored_with_a_warning() {
    let cluster = Cluster::start(1);
    let dir = unique::directory();
    let file = dir.path().join("all");
    cluster.kvcli(["put", "k", "v"]).expect_code(0);
    cluster.kvcli(["backup", &file.display().to_string()]).expect_code(0);
    restore(&file, &dir.path().join("n1"), "n1=127.0.0.1:7217")
        .expect_code(0)
        .expect_output(&["no users", "--admin-token-file"]);
    assert_eq!(restored(&file).kvcli(["get", "k"]).expect_code(0).stdout, b"v");
}

#[test]
fn load_with_a_prefix_takes_only_matching_keys_from_a_backup_or_dump_and_keeps_ttls() {
    let cluster = Cluster::start(1);
    cluster.kvcli_reading(b"app/a\t1\nother\t2\n", ["load"]).expect_code(0);
    cluster.kvcli(["put", "--ttl", "1h", "app/b", "3"]).expect_code(0);
    for input in [&["backup", "-"][..], &["dump", "-o", "jsonl"], &["dump"]]
        .map(|args| cluster.kvcli(args).expect_code(0).stdout)
    {
        cluster.kvcli(["delete", "--all"]).expect_code(0);
        cluster
            .kvcli_reading(&input, ["load", "--prefix", "app/"])
            .expect_code(0)
            .expect_output(&["1 key had a lease"]);
        let dump = cluster.kvcli(["dump"]).expect_code(0);
        let leased = b"app/a\t1\n{\"key\":\"app/b\",\"value\":\"3\",\"remaining_ms\":3";
        assert!(dump.stdout.starts_with(leased), "{dump}");
    }
    let timeless = br#"{"key":"app/c","value":"4","lease":7}"#;
    cluster.kvcli_reading(timeless, ["load", "--lease-ttl", "1h"]).expect_code(0);
    cluster.kvcli(["-o", "json", "get", "app/c"]).expect_stdout(&["\"remaining_ms\":3"]);
}

/// Runs a script in `dir`, with the programs under test.
fn bash(dir: &Path, script: &str) -> CommandOutput {
    let trap = "trap 'kill -9 $(jobs -p) || true; wait' EXIT";
    let mut bash = programs::bash(&format!("set -eux\n{trap}\n{script}"));
    bash.current_dir(dir);
    CommandOutput::run(bash, b"")
}

#[test]
fn the_backup_script_deletes_old_backups_only_after_a_new_one_succeeds() {
    let mut cluster = Cluster::start(1);
    let dir = unique::directory();
    let script = format!(
        "KVCLI_ENDPOINTS={} sh {}/../packaging/systemd/backup .",
        cluster.endpoints(),
        env!("CARGO_MANIFEST_DIR")
    );
    bash(
        dir.path(),
        &format!("touch mine kvraft-1{{1,2}}Z.backup; {script} 2; test -e kvraft-12Z.backup"),
    )
    .expect_code(0);
    bash(dir.path(), &format!("{script} 0")).expect_code(2);
    cluster.kill_all();
    bash(dir.path(), &format!("KVCLI_TIMEOUT=100ms {script} 1")).expect_code(3);
    assert_eq!(std::fs::read_dir(dir.path()).expect("a directory").count(), 3);
}

#[test]
fn the_documented_disaster_recovery_drill_succeeds() {
    let script =
        blocks_under(include_str!("../../../docs/operate/backup.md"), "The drill").concat();
    let ran = bash(
        unique::directory().path(),
        &script.replace("127.0.0.1", &unique::loopback().to_string()),
    )
    .expect_code(0);
    let said = String::from_utf8_lossy(&ran.stdout);
    for text in [
        "app may not back up: 5",
        "2 users and 2 leases",
        "app is refused: 5",
        "watcher: 5",
        "tokens rise",
        "color: green",
        "3/3 voters",
    ] {
        assert!(said.contains(text), "no {text:?} in {said}\n{}", ran.stderr);
    }
}
