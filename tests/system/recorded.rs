//! A node, a dump and a resume token that earlier versions have written: see
//! `tests/compat/README.md`.

use std::path::Path;

use clerk::{Purpose, ResumeToken};
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, CommandOutput};
use wire::{CallId, Op, Reply, Request, SessionId};

use crate::members::{join, wait_for_voters};

/// Where the header of a segment has its length. A recorded segment ends with the last byte that is
/// not zero.
const SEGMENT_SIZE_AT: std::ops::Range<usize> = 36..44;

/// Copies a data directory, and each file as `change` returns it.
fn copy(from: &Path, to: &Path, change: &impl Fn(&Path, Vec<u8>) -> Vec<u8>) {
    std::fs::create_dir_all(to).expect("a directory");
    for entry in std::fs::read_dir(from).expect("a directory") {
        let path = entry.expect("an entry").path();
        let copied = to.join(path.file_name().expect("a name"));
        match path.is_dir() {
            true => copy(&path, &copied, change),
            false => std::fs::write(copied, change(&path, std::fs::read(&path).expect("a file")))
                .expect("it can be written"),
        }
    }
}

fn is_segment(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "seg")
}

fn without_zeros(path: &Path, mut bytes: Vec<u8>) -> Vec<u8> {
    if is_segment(path) {
        bytes.truncate(bytes.iter().rposition(|byte| *byte != 0).map_or(0, |last| last + 1));
    }
    bytes
}

fn with_zeros(path: &Path, mut bytes: Vec<u8>) -> Vec<u8> {
    if is_segment(path) && !bytes.is_empty() {
        let size = u64::from_le_bytes(bytes[SEGMENT_SIZE_AT].try_into().expect("8 bytes"));
        bytes.resize(usize::try_from(size).expect("a segment is short"), 0);
    }
    bytes
}

/// Runs a node through everything that its log can hold, and copies its files.
fn record(dir: &Path) {
    let mut cluster = Cluster::prepare(1);
    let usual = std::mem::replace(
        &mut cluster.run_args,
        ["--max-log-entries", "10"].map(String::from).into(),
    );
    cluster.start_all();
    cluster.wait_healthy();
    cluster.kvcli(["user", "add", "app"]).expect_code(0);
    cluster.kvcli(["user", "grant", "app", "write", "app/"]).expect_code(0);
    for key in ["a", "b", "c"] {
        for value in ["1", "2", "3", "4"] {
            cluster.kvcli(["put", key, value]).expect_code(0);
        }
    }
    wait_until("there is a snapshot", WAIT_MAX, || {
        cluster.status().number("n1", "snapshot_index") > Some(0)
    });
    assert!(cluster.terminate(0).success());
    cluster.run_args = usual; // no further snapshot, so that the log keeps what follows
    cluster.start_node(0);
    cluster.wait_healthy();
    cluster.kvcli(["append", "a", " and\nmore"]).expect_code(0);
    cluster.kvcli(["cas", "b", "5", "--expect", "4"]).expect_code(0);
    cluster.kvcli(["delete", "c"]).expect_code(0);
    cluster.kvcli(["put", "--ttl", "9y", "leased", "1"]).expect_code(0);
    cluster.kvcli(["lease", "grant", "9y"]).expect_code(0);
    cluster.kvcli(["user", "revoke", "app", "write", "app/"]).expect_code(0);
    cluster.kvcli(["cluster", "pin-level", &wire::LEVEL_MAX.to_string()]).expect_code(0);
    join(&mut cluster, &["add"], "n2");
    wait_for_voters(&cluster, &["n1", "n2"]);
    cluster.kvcli(["member", "remove", "n2"]).expect_code(0);
    wait_for_voters(&cluster, &["n1"]);
    cluster.terminate(1);
    cluster.nodes.truncate(1);

    let (mut raw, welcome) = Raw::client(&cluster.nodes[0].client_addr);
    let call = CallId {
        session: SessionId(7),
        birth_index: welcome.applied_index,
        seq: 1,
        first_unanswered: 1,
    };
    let mut command = Vec::new();
    wire::encode_write(&call, &Op::incr(b"visits", 3), &mut command);
    raw.request(1, &Request::Write { command: &command });
    assert!(matches!(raw.reply(), (1, Reply::Written(_))));
    let token = ResumeToken {
        origin: None,
        purpose: Purpose::Write,
        cluster_id: welcome.cluster_id,
        session: call.session,
        birth_index: call.birth_index,
        seq: call.seq,
        op_digest: ResumeToken::digest_of(&Op::incr(b"visits", 3).into()).expect("it is a write"),
    };
    let dump = cluster.kvcli(["dump"]).expect_code(0).stdout;
    assert!(cluster.terminate(0).success());
    if dir.join("n1").exists() {
        std::fs::remove_dir_all(dir.join("n1")).expect("it can be removed");
    }
    copy(&cluster.nodes[0].data_dir, &dir.join("n1"), &without_zeros);
    std::fs::remove_file(dir.join("n1/lock")).expect("it can be removed");
    std::fs::write(dir.join("dump"), dump).expect("it can be written");
    std::fs::write(dir.join("token"), token.to_string()).expect("it can be written");
}

/// A node with a copy of the recorded directory. It does not run yet.
fn recorded_node(version: &Path) -> Cluster {
    let mut cluster = Cluster::prepare(1);
    let node = &mut cluster.nodes[0];
    std::fs::remove_dir_all(&node.data_dir).expect("its directory");
    copy(&version.join("n1"), &node.data_dir, &with_zeros);
    node.run_args = ["--listen-peer".to_owned(), node.peer_addr.clone()].into();
    cluster
}

fn dump_files(cluster: &Cluster) -> String {
    let printed = CommandOutput::kvnode(["dump".as_ref(), cluster.nodes[0].data_dir.as_os_str()])
        .expect_code(0)
        .stdout;
    String::from_utf8(printed).expect("a text")
}

#[test]
fn data_of_every_version_is_read() {
    let versions = Path::new(env!("CARGO_MANIFEST_DIR")).join("compat");
    let this_version = versions.join(env!("CARGO_PKG_VERSION"));
    if std::env::var_os("RECORD_FORMATS").is_some() {
        record(&this_version);
    }
    assert!(this_version.exists(), "this version is not recorded yet: see tests/compat/README.md");
    for version in std::fs::read_dir(&versions)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path())
    {
        if !version.is_dir() {
            continue;
        }
        let mut cluster = recorded_node(&version);
        let printed = dump_files(&cluster);
        let kinds = [
            " put ",
            " append ",
            " cas ",
            " delete ",
            " incr ",
            " announce ",
            " level ",
            " members ",
            " no-op",
            " session ",
            " lease of ",
            " grant a lease ",
            " user app write prefix=app/",
            " user app: revoke ",
            "snapshot/",
        ];
        for kind in kinds {
            assert!(printed.contains(kind), "no{kind}in {}:\n{printed}", version.display());
        }
        assert!(!printed.contains("unreadable"), "{printed}");

        cluster.start_node(0);
        cluster.wait_healthy();
        let dump = std::fs::read(version.join("dump")).expect("a dump");
        let token = std::fs::read_to_string(version.join("token")).expect("a token");
        // The node still knows that this call has run.
        assert_eq!(
            cluster.kvcli(["--resume", &token, "incr", "visits", "3"]).expect_code(0).stdout,
            b"3\n"
        );
        assert_eq!(cluster.kvcli(["dump"]).expect_code(0).stdout, dump);
        for key in ["a", "b", "visits"] {
            cluster.kvcli(["delete", key]).expect_code(0);
        }
        cluster.kvcli_reading(&dump, ["load"]).expect_code(0);
        assert_eq!(cluster.kvcli(["dump"]).expect_code(0).stdout, dump);
    }
}
