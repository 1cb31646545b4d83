//! Tests that this version reads the data directory, dumps, backup, archive and resume token that
//! earlier versions have written: see `tests/formats/README.md`.

use std::os::unix::fs::FileExt as _;
use std::path::Path;
use std::process::{Child, Command};

use clerk::internal::Purpose;
use clerk::{Clerk, Options, ResumeToken};
use nix::sys::signal::Signal;
use tests::raw::Raw;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, CommandOutput, process, programs, unique};
use wire::{
    Compare, Condition, LockOp, NewLease, Op, Operand, Relation, Reply, Request, SessionId, Step,
    Txn, Write, WriteId,
};

use crate::deployment::members::{join, wait_for_voters};
use crate::storage::backups::restore_recorded;

const VERSIONS: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/formats");
const README: &str = "tests/formats/README.md";

/// The byte range of the size field in a log segment's header. The segments in `tests/formats` are
/// stored without their trailing zeros, and are padded to this size again.
const SEGMENT_SIZE_AT: std::ops::Range<usize> = 36..44;

/// Copies a data directory, passing the content of each file through `change`.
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

/// Runs `kvcli` with these words. It must succeed.
fn run(cluster: &Cluster, words: &str) -> String {
    String::from_utf8(cluster.kvcli(words.split(' ')).expect_code(0).stdout).expect("a text")
}

fn act_as_admin(cluster: &mut Cluster, version: &Path) {
    cluster.kvcli_args = vec![format!("--token-file={}/root.token", version.display())];
}

/// Makes keys, leases, locks and a user, all named after `name`.
fn write_all_kinds(cluster: &Cluster, version: &Path, name: &str) {
    let commands = "user add @; user grant @ write @/; user grant @ read all/; \
        user revoke @ read all/; put @/a 1; append @/a \nmore; put @/b replaced; \
        cas @/b 2 --expect replaced; incr @/c; delete @/c; put @/d 1; \
        put --ttl 9y @/leased 1; lease grant 9y; cluster history 8MiB --age 1d";
    for words in commands.replace('@', name).split("; ") {
        run(cluster, words);
    }
    let [a, d, e] = ["a", "d", "e"].map(|key| format!("{name}/{key}").into_bytes());
    let relation = Relation::Greater;
    let operand = Operand::Writes(9);
    let inner = Txn {
        compares: vec![Compare::Range { from: &a, to: Some(&d), relation, operand }],
        then: vec![Step::Write { key: &a, write: Write::Delete }],
        otherwise: vec![Step::DeleteRange { from: &d, to: Some(&e) }],
    };
    let txn = Txn {
        compares: vec![Compare::Key { key: &a, condition: Condition::Present }],
        then: vec![Step::Nested(inner), Step::Read(Default::default())],
        otherwise: Vec::new(),
    };
    let token = clerk::read_token(&version.join("root.token")).ok();
    let options = Options::default().with_token(token);
    let clerk = Clerk::new([cluster.endpoints()], options).expect("an endpoint");
    clerk.txn(&txn).expect("it is done");
    let lease = NewLease::Ttl { ttl_ms: 1 << 32 };
    let claim = Op::Lock(LockOp::Claim { name: &a, shared: false, lease });
    clerk.submit(claim.into(), WAIT_MAX).wait().expect("it is free");
    let slot = wire::NewClaim { name: &d, shared: false, lease, slots: Some(2), value: &a };
    clerk.submit(Op::Lock(slot.into()).into(), WAIT_MAX).wait().expect("it is free");
}

/// Runs `incr visits 3`, and returns its resume token.
fn increment(cluster: &Cluster) -> ResumeToken {
    let (mut raw, welcome) = Raw::client(&cluster.nodes[0].client_addr);
    let write_id = WriteId {
        session: SessionId(7),
        birth_index: welcome.applied_index,
        seq: 1,
        first_unanswered: 1,
    };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &Op::incr(b"visits", 3), &mut command);
    raw.request(1, &Request::Write { command: &command });
    assert!(matches!(raw.reply(), (1, Reply::Written(_))));
    ResumeToken {
        origin: None,
        purpose: Purpose::Write,
        cluster_id: welcome.cluster_id,
        session: write_id.session,
        birth_index: write_id.birth_index,
        seq: write_id.seq,
        op_digest: ResumeToken::digest_of(&Op::incr(b"visits", 3).into()).expect("it is a write"),
    }
}

/// Creates this version's compatibility fixtures in `dir`: runs a node until both its snapshot and
/// its log hold data of every kind, and copies its files.
fn record(dir: &Path) {
    assert!(!dir.join("n1").exists(), "this version is already recorded: see {README}");
    std::fs::create_dir_all(dir).expect("a directory");
    let save = |name, bytes: &[u8]| std::fs::write(dir.join(name), bytes).expect("it is writable");
    let mut cluster = Cluster::prepare(1);
    let usual = std::mem::replace(&mut cluster.run_args, vec!["--max-log-entries=10".into()]);
    cluster.start_all();
    cluster.wait_healthy();
    save("token", increment(&cluster).to_string().as_bytes());
    run(&cluster, "user add root");
    save("root.token", run(&cluster, "user token root").as_bytes());
    act_as_admin(&mut cluster, dir);
    run(&cluster, "user grant root admin --all");
    write_all_kinds(&cluster, dir, "snapshot");
    let mut archiver = start_archiver(&cluster, dir);
    let written = cluster.status().number("n1", "applied_index");
    wait_until("a snapshot has all that", WAIT_MAX, || {
        run(&cluster, "put filler 1");
        cluster.status().number("n1", "snapshot_index") > written
    });
    assert!(cluster.terminate(0).success());
    cluster.run_args = usual; // no further snapshot, so that the log keeps what follows
    cluster.start_node(0);
    cluster.wait_healthy();
    write_all_kinds(&cluster, dir, "log");
    run(&cluster, &format!("cluster pin-level {}", wire::LEVEL_MAX));
    join(&mut cluster, &["add"], "n2");
    wait_for_voters(&cluster, &["n1", "n2"]);
    run(&cluster, "member remove n2");
    wait_for_voters(&cluster, &["n1"]);
    cluster.terminate(1);
    cluster.nodes.truncate(1);

    save("dump", run(&cluster, "dump").as_bytes());
    save("dump.jsonl", run(&cluster, "dump -o jsonl").as_bytes());
    save("backup", &cluster.kvcli(["backup", "-"]).expect_code(0).stdout);
    process::signal(&archiver, Signal::SIGTERM);
    assert!(archiver.wait().expect("it runs").success());
    assert!(cluster.terminate(0).success());
    copy(&cluster.nodes[0].data_dir, &dir.join("n1"), &without_zeros);
    std::fs::remove_file(dir.join("n1/lock")).expect("it can be removed");
}

/// Returns a `kvarchive` command with the space-separated arguments `words`. It runs in `version`,
/// the directory of one version's files in `tests/formats`.
fn kvarchive(version: &Path, words: &str) -> Command {
    let mut command = programs::command(programs::all().join("kvarchive"));
    command.args(words.split(' ')).current_dir(version);
    command
}

/// Starts `kvarchive run`, which writes an encrypted archive and its key to `dir`, and waits until
/// the archive has its first base.
fn start_archiver(cluster: &Cluster, dir: &Path) -> Child {
    let key = CommandOutput::run(kvarchive(dir, "keygen archive.key"), b"").expect_code(0).stdout;
    let mut command = kvarchive(dir, "run archive --token-file root.token");
    command.env("KVARCHIVE_RECIPIENT", str::from_utf8(&key).expect("a text"));
    command.env("KVARCHIVE_ENDPOINTS", cluster.endpoints());
    let archiver = process::spawn(command).expect("it starts");
    wait_until("the archive has a base", WAIT_MAX, || {
        CommandOutput::run(kvarchive(dir, "status archive"), b"").code == 0
    });
    archiver
}

/// Checks that a backup can be extracted without warnings from the archive saved in the directory
/// `version`, and that its keys equal `dump`, the output of `kvcli dump`.
fn extract_and_compare(version: &Path, dump: &str) {
    let extract = kvarchive(version, "extract archive - --key-file archive.key");
    let extracted = CommandOutput::run(extract, b"").expect_code(0);
    assert!(!extracted.stderr.contains("warning"), "{extracted}");
    let empty = Cluster::start(1);
    empty.kvcli_reading(&extracted.stdout, ["load", "-"]).expect_code(0);
    assert_eq!(pairs(&empty), dump);
}

/// Returns the keys and values of `cluster` as a dump without leases, whose remaining time varies.
fn pairs(cluster: &Cluster) -> String {
    without_leases(&run(cluster, "dump"))
}

fn without_leases(dump: &str) -> String {
    let plain = |line: &str| match serde_json::from_str::<serde_json::Value>(line) {
        Ok(leased) if leased["remaining_ms"].is_u64() => {
            let [key, value] = ["key", "value"].map(|name| leased[name].as_str().expect("text"));
            format!("{key}\t{value}\n")
        }
        _ => format!("{line}\n"),
    };
    dump.lines().map(plain).collect()
}

/// Prepares a one-node cluster, without starting it, from a copy of the data directory that a
/// release has saved under `version` in `tests/formats`.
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

/// Starts a node on the saved data of the release in `version`, and checks that its keys equal
/// `dump` and that its leases and users are there.
fn start_and_compare(cluster: &mut Cluster, version: &Path, dump: &str) {
    act_as_admin(cluster, version);
    cluster.start_node(0);
    cluster.wait_healthy();
    assert_eq!(pairs(cluster), dump);
    assert!(!run(cluster, "lease list").is_empty());
    assert!(["snapshot/", "log/"].iter().all(|prefix| run(cluster, "user list").contains(prefix)));
}

/// Returns whether this version is released, which the date in its heading in the changelog shows.
fn is_released() -> bool {
    let heading = concat!("## ", env!("CARGO_PKG_VERSION"), " - ");
    let rest = include_str!("../../../CHANGELOG.md").split_once(heading);
    rest.is_some_and(|(_, date)| date.starts_with(char::is_numeric))
}

#[test]
fn stored_data_of_every_version_is_still_readable() {
    let this_version = Path::new(VERSIONS).join(env!("CARGO_PKG_VERSION"));
    if std::env::var_os("RECORD_FORMATS").is_some() {
        record(&this_version);
    }
    let entries = std::fs::read_dir(VERSIONS).expect("a directory").flatten();
    let mut versions = Vec::from_iter(entries.map(|it| it.path()).filter(|path| path.is_dir()));
    // Until the release, the formats may change, so fresh samples stand in for recorded ones.
    let fresh = unique::directory();
    if !this_version.exists() {
        assert!(!is_released(), "this version is not recorded yet: see {README}");
        record(fresh.path());
        versions.push(fresh.path().to_owned());
    }
    for version in versions {
        let dump = std::fs::read_to_string(version.join("dump")).expect("a dump");
        let dump = without_leases(&dump);
        let mut cluster = recorded_node(&version);
        let printed = dump_files(&cluster);
        let kinds = " put , append , cas , delete , incr , announce , level , members , no-op, \
            session , lease of , grant a lease , user snapshot write , user log: revoke ,.snap";
        for kind in kinds.split(',') {
            assert!(printed.contains(kind), "no {kind:?} in {}:\n{printed}", version.display());
        }
        assert!(!printed.contains("unreadable"), "{printed}");

        start_and_compare(&mut cluster, &version, &dump);
        let locks = run(&cluster, "lock --list");
        let has_semaphores = !version.ends_with("0.3.0") && !version.ends_with("0.4.0");
        let counts = ["\texclusive\t", "\tslots=2\t"].map(|kind| locks.matches(kind).count());
        assert_eq!(counts, [2, if has_semaphores { 2 } else { 0 }], "{locks}");
        assert!(run(&cluster, "history snapshot/b").contains("replaced"));
        // The node still knows that this write has run.
        let token = std::fs::read_to_string(version.join("token")).expect("a token");
        assert_eq!(run(&cluster, &format!("--resume {token} incr visits 3")), "3\n");

        for file in ["dump", "dump.jsonl", "backup"] {
            let empty = Cluster::start(1);
            empty.kvcli([Path::new("load"), &version.join(file)]).expect_code(0);
            assert_eq!(pairs(&empty), dump, "{file}");
        }

        // 0.3.0 had no archiver.
        if !version.ends_with("0.3.0") {
            extract_and_compare(&version, &dump);
        }

        cluster.kill(0);
        let node = &cluster.nodes[0];
        std::fs::remove_dir_all(&node.data_dir).expect("its directory");
        let member = format!("n1={}", node.peer_addr);
        restore_recorded(&version.join("backup"), &node.data_dir, &member).expect_code(0);
        start_and_compare(&mut cluster, &version, &dump);
    }
}

#[test]
fn a_sole_node_whose_log_has_no_parity_soon_survives_damage_to_any_one_block() {
    const BLOCK_LEN: usize = 4096;
    let version = Path::new(VERSIONS).join("0.4.0");
    let mut cluster = recorded_node(&version);
    let dir = cluster.nodes[0].data_dir.clone();
    let last_index = || {
        let mut disk = data::RealDisk::open_read_only(&dir).expect("a directory");
        let identity = data::read_identity(&mut disk).expect("it is intact").expect("it exists");
        let found = data::verify(&mut disk, &identity).map_err(|error| error.to_string());
        found.map(|found| found.entries.last().map_or(found.base.index, |entry| entry.index))
    };
    let old_end = last_index().expect("an intact log");
    act_as_admin(&mut cluster, &version);
    cluster.start_node(0);
    wait_until("a snapshot covers the old log", WAIT_MAX, || {
        let status = cluster.try_status();
        status.is_ok_and(|status| Some(old_end.0) <= status.number("n1", "snapshot_index"))
    });
    run(&cluster, "put new 1");
    cluster.kill(0);

    let end = last_index();
    for entry in std::fs::read_dir(dir.join("log")).expect("the log") {
        let path = entry.expect("an entry").path();
        let bytes = std::fs::read(&path).expect("a file");
        let file = std::fs::OpenOptions::new().write(true).open(&path).expect("a file");
        let blocks = (0..).step_by(BLOCK_LEN).zip(bytes.chunks(BLOCK_LEN));
        for (offset, block) in blocks.filter(|(_, block)| **block != [0; BLOCK_LEN]) {
            file.write_all_at(&[0x5a; BLOCK_LEN], offset).expect("a write");
            assert_eq!(last_index(), end, "{} at {offset}", path.display());
            file.write_all_at(block, offset).expect("a write");
        }
    }
}

#[test]
fn the_files_of_released_versions_are_unchanged() {
    let mut check = programs::command("sha256sum");
    check.args(["--check", "--strict", "--quiet", "SHA256SUMS"]).current_dir(VERSIONS);
    let checked = CommandOutput::run(check, b"");
    assert_eq!(checked.code, 0, "a released version was changed: see {README}\n{checked}");
    let version = env!("CARGO_PKG_VERSION");
    let sums = std::fs::read_to_string(format!("{VERSIONS}/SHA256SUMS")).expect("it exists");
    assert!(!is_released() || sums.contains(&format!(" {version}/")), "no checksums: see {README}");
}
