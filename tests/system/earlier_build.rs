//! Tests how this version handles the data of a build before 0.3.0: see
//! `tests/earlier-build/README.md`.

use tests::{Cluster, CommandOutput};

use crate::backups::restore_recorded;
use crate::data_directory::contents;

fn fixture(name: &str) -> String {
    format!("{}/earlier-build/{name}", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn a_data_directory_from_before_0_3_is_refused_by_every_command_and_left_unchanged() {
    let backup = fixture("backup");
    let member = "n1=127.0.0.1:7217";
    // A start would repair or finish all but the first two.
    for (identity, names) in [
        ("identity-1", &["identity"][..]),
        ("identity-2", &["identity", "identity.copy"]),
        ("identity-2", &["identity.copy"]),
        ("identity-1", &["identity.new"]),
        ("identity-1", &["identity", "restoring"]),
    ] {
        let cluster = Cluster::prepare(1);
        let dir = &cluster.nodes[0].data_dir;
        for name in ["identity", "identity.copy", "lock"] {
            std::fs::remove_file(dir.join(name)).expect("it exists");
        }
        for name in names {
            std::fs::copy(fixture(identity), dir.join(name)).expect("it can be written");
        }
        let before = contents(dir);
        for args in [
            &["run", "--data-dir"][..],
            &["run", "--name", "n1", "--cluster", member, "--data-dir"],
            &["dev", "--data-dir"],
            &["init", "--name", "n1", "--cluster", member, "--data-dir"],
            &["init", "--name", "n1", "--join", "127.0.0.1:1", "--data-dir"],
            &["found", "--data-dir"],
            &["config", "check", "--data-dir"],
            &["dump"],
            &["recover", "--data-dir"],
            &["recover", "--new-cluster", member, "--data-dir"],
            &["restore", "--backup", &backup, "--new-cluster", member, "--data-dir"],
        ] {
            CommandOutput::kvnode(args.iter().copied().chain(dir.to_str()))
                .expect_code(78)
                .expect_output(&["earlier build", "kvcli backup", "kvnode restore"]);
            assert!(contents(dir) == before, "{args:?} has changed a directory with {names:?}");
        }
    }
}

#[test]
fn a_backup_from_before_0_3_is_restored_with_users_and_leases() {
    let mut cluster = Cluster::prepare(1);
    let node = &cluster.nodes[0];
    std::fs::remove_dir_all(&node.data_dir).expect("its directory");
    let restored = restore_recorded(
        fixture("backup").as_ref(),
        &node.data_dir,
        &format!("n1={}", node.peer_addr),
    )
    .expect_code(0);
    assert!(format!("{restored}").contains("7 keys, 2 users and 3 leases"), "{restored}");
    cluster.start_node(0);
    let run = |user: &str, args: &[&str]| {
        cluster.kvcli([&["--token-file", &fixture(&format!("{user}.token"))], args].concat())
    };
    run("root", &["wait"]).expect_code(0);
    let dump = std::fs::read(fixture("dump")).expect("it exists");
    assert_eq!(run("root", &["dump"]).expect_code(0).stdout, dump);

    run("app", &["put", "app/city", "Bern"]).expect_code(0);
    run("app", &["put", "visits", "0"]).expect_code(5);
    let leased = run("root", &["get", "leased", "-o", "json"]).expect_code(0).stdout;
    let leased: serde_json::Value = serde_json::from_slice(&leased).expect("json");
    run("root", &["lease", "revoke", &leased["lease"].to_string()]).expect_code(0);
    run("root", &["get", "leased"]).expect_code(1);
}

#[test]
fn dumps_and_backups_from_before_0_3_can_be_loaded() {
    let dump = std::fs::read(fixture("dump")).expect("it exists");
    for (file, has_leases) in [("dump", false), ("dump.jsonl", true), ("backup", true)] {
        let cluster = Cluster::start(1);
        cluster.kvcli(["load", &fixture(file)]).expect_code(0);
        assert_eq!(cluster.kvcli(["dump"]).expect_code(0).stdout, dump, "{file}");
        let leases = cluster.kvcli(["lease", "list"]).expect_code(0).stdout;
        assert_eq!(!leases.is_empty(), has_leases, "{file}");
    }
}
