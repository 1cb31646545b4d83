//! Tests `kvcli push`: what it writes, what it leaves alone, and how it is undone.

use std::collections::BTreeMap;
use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};

use serde_json::{Value, json};
use test_support::effort;
use tests::{Cluster, CommandOutput, host, programs};
use wire::limits::VALUE_LEN_MAX;

use crate::keys::history::{add_users, after, document, during_prompt, run, text};

/// Writes files into the directory `files` of the cluster, and returns the path of that directory.
fn create<P: AsRef<Path>, C: AsRef<[u8]>>(
    cluster: &Cluster,
    files: impl IntoIterator<Item = (P, C)>,
) -> String {
    let dir = cluster.path().join("files");
    fs::create_dir_all(&dir).expect("a directory");
    for (path, content) in files {
        let path = dir.join(path);
        fs::create_dir_all(path.parent().expect("a parent")).expect("a directory");
        fs::write(path, content).expect("a file");
    }
    dir.display().to_string()
}

fn numbered(count: usize, content: &str) -> impl Iterator<Item = (String, &str)> {
    (0..count).map(move |number| (format!("{number:04}"), content))
}

/// Runs the command that follows `label` in the messages of `ran`, with more options.
fn follow_advice(cluster: &Cluster, ran: &CommandOutput, label: &str, options: &str) {
    let advice = ran.stderr.lines().find_map(|line| Some(line.split_once(label)?.1));
    let mut command = programs::bash(&format!("{} {options}", advice.expect("advice")));
    command.env("XDG_STATE_HOME", cluster.path());
    CommandOutput::run(command, b"").expect_code(0);
}

#[test]
fn a_push_is_one_transaction_of_the_keys_that_differ_and_can_be_undone() {
    let cluster = Cluster::start(1);
    let dir = create(&cluster, [("same", "1"), ("changed", "new"), ("sub/added", "2")]);
    let then = after(&cluster, &["put app/same 1", "put app/changed old", "put app/gone 3"]);
    let push = format!("push {dir} app/ --delete");
    assert_eq!(
        run(&cluster, 1, &format!("{push} --dry-run")).stdout,
        b"changed\tapp/changed\told\tnew\nremoved\tapp/gone\t3\t\nadded\tapp/sub/added\t\t2\n"
    );
    run(&cluster, 2, &push).expect_output(&["--yes"]);
    assert_eq!(text(&cluster, &format!("diff --at {then}")), "");

    let pushed = run(&cluster, 0, &format!("{push} --yes"))
        .expect_output(&["- app/changed  old", "1 to add, 1 to change, 1 to remove"]);
    assert_eq!(text(&cluster, "dump"), "app/changed\tnew\napp/same\t1\napp/sub/added\t2\n");
    let modified = |key| document(&cluster, &format!("get app/{key}"))["modified"].as_u64();
    assert!(modified("changed") == modified("sub/added") && modified("same") <= Some(then));
    assert_eq!(text(&cluster, &format!("{push} --dry-run")), "");
    assert_eq!(
        document(&cluster, &format!("{push} --yes")),
        json!({"pushed": 0, "conflicts": 0, "position": null, "undo": null})
    );

    text(&cluster, "put app/later 4");
    follow_advice(&cluster, &pushed, "to undo it: ", "--yes");
    assert_eq!(
        text(&cluster, "dump"),
        "app/changed\told\napp/gone\t3\napp/later\t4\napp/same\t1\n"
    );
}

#[test]
fn a_push_removes_keys_only_when_asked_and_only_if_their_file_is_missing() {
    let cluster = Cluster::start(1);
    let dir = create(&cluster, [(".gitignore", ".*\nlocal"), ("local", "mine"), ("a", "1")]);
    std::os::unix::fs::symlink(cluster.path(), format!("{dir}/out")).expect("a link");
    after(&cluster, &["put app/gone v", "put app/local v", "put app/out/x v", "put apple v"]);
    run(&cluster, 0, &format!("push {dir} app/ --yes")).expect_output(&["1 key without a file"]);
    run(&cluster, 0, &format!("push {dir} app/ --dry-run"));
    assert_eq!(text(&cluster, "get app/gone"), "v");
    run(&cluster, 0, &format!("push {dir} app/ --yes --delete")).expect_output(&[
        "skipped: out,",
        "kept: app/local,",
        "kept: app/out/x,",
    ]);
    assert_eq!(text(&cluster, "dump"), "app/a\t1\napp/local\tv\napp/out/x\tv\napple\tv\n");
}

#[test]
fn a_push_with_a_wrong_prefix_directory_or_file_writes_nothing() {
    let cluster = Cluster::start(1);
    text(&cluster, "put app/k v");
    let dir = create(&cluster, numbered(0, ""));
    let refused = |code, arguments: String, words| {
        run(&cluster, code, &format!("push --yes --delete {arguments}")).expect_output(&[words]);
    };
    refused(2, format!("{dir} app/"), "has no files");
    refused(74, format!("{dir}x app/"), "cannot read");
    create(&cluster, [("a", "1")]);
    refused(74, format!("{dir}/a app/"), "not a directory");
    refused(2, format!("{dir} app"), "did you mean app/?");
    refused(2, format!("{dir} "), "--all");
    create(&cluster, [("z\x1b", vec![0; VALUE_LEN_MAX + 1])]);
    refused(6, format!("{dir} app/"), r"z\x1b has 1572865 bytes");
    assert_eq!(text(&cluster, "dump"), "app/k\tv\n");
}

#[test]
fn a_push_does_not_overwrite_keys_changed_during_its_prompt() {
    if host::lacks("terminal", "a_push_does_not_overwrite_keys_changed_during_its_prompt") {
        return;
    }
    let cluster = Cluster::start(1);
    let dir = create(&cluster, [("a", "file"), ("b", "file")]);
    after(&cluster, &["put p/a old", "put p/c old"]);
    let push = format!("push {dir} p/ --delete");
    assert!(during_prompt(&cluster, &push, &[], "n").contains("not confirmed"));
    for key in ["a", "b", "c"] {
        let screen = during_prompt(&cluster, &push, &[&format!("put p/{key} new")], "y");
        assert!(screen.contains(&format!("nothing was pushed: p/{key} has changed")), "{screen}");
    }
    assert_eq!(text(&cluster, "dump"), "p/a\tnew\np/b\tnew\np/c\tnew\n");

    create(&cluster, numbered(1100, "file"));
    let screen = during_prompt(&cluster, &push, &["put p/a newer"], "y");
    for part in ["skipped: p/a has changed", "1102 keys pushed", "not pushed: 1 key"] {
        assert!(screen.contains(part), "{screen}");
    }
    assert_eq!(text(&cluster, "get p/a p/b"), "p/a\tnewer\np/b\tfile\n");
}

#[test]
fn a_large_push_says_that_it_is_not_atomic_and_takes_few_transactions() {
    let cluster = Cluster::start(1);
    let dir = create(&cluster, numbered(2100, "v"));
    let pushed = run(&cluster, 0, &format!("push {dir} p/ --yes"))
        .expect_output(&["not atomic: this takes 3 transactions", "and 2090 more"]);
    assert_eq!(text(&cluster, "scan --count"), "2100\n");
    follow_advice(&cluster, &pushed, "to undo it: ", "--yes");
    assert_eq!(text(&cluster, "scan --count"), "0\n");
}

/// `strace` sends the signal with a request, and with a later one in each round.
#[test]
fn an_interrupted_push_says_how_to_finish_and_how_to_undo_it() {
    if host::lacks("ptrace", "an_interrupted_push_says_how_to_finish_and_how_to_undo_it") {
        return;
    }
    let cluster = Cluster::start(1);
    let dir = create(&cluster, numbered(1100, "v"));
    let interrupted = (1..50).find_map(|call| {
        let strace = format!("strace -o /dev/null -e inject=sendto:signal=TERM:when={call}");
        let endpoints = cluster.endpoints();
        let line = format!("{strace} kvcli --endpoints {endpoints} push {dir} p/ --yes");
        let ran = CommandOutput::run(programs::bash(&line), b"").expect_code(143);
        ran.stderr.contains("finish with").then_some(ran)
    });
    let interrupted = interrupted.expect("a signal during a transaction");
    after(&cluster, &["put p/later theirs"]);
    // On a very slow machine, the answer to the transaction may come too late.
    if !interrupted.stderr.contains("may have run") {
        follow_advice(&cluster, &interrupted, "to undo it: ", "--yes");
        assert_eq!(text(&cluster, "dump"), "p/later\ttheirs\n");
    }
    follow_advice(&cluster, &interrupted, "finish with: ", "");
    assert_eq!(text(&cluster, "scan --count"), "1101\n");
}

#[test]
fn a_user_can_push_within_its_role_and_namespace_and_keys_keep_the_leases_of_others() {
    let mut cluster = Cluster::start(1);
    let token = add_users(&mut cluster);
    after(&cluster, &["user grant app write app/", "put --ttl 1h app/leased old"]);
    let lease = document(&cluster, "get app/leased")["lease"].take();
    let dir = create(&cluster, [("leased", "new"), ("plain", "v")]);
    cluster.kvcli_args = vec![format!("--token-file={token}")];
    run(&cluster, 5, &format!("push {dir} other/ --yes"));
    assert_eq!(document(&cluster, &format!("--namespace app push {dir} --all --yes"))["pushed"], 2);
    assert_eq!(text(&cluster, "get app/leased app/plain"), "app/leased\tnew\napp/plain\tv\n");
    assert!(document(&cluster, "get app/leased")["lease"] == lease && lease != Value::Null);
}

/// Returns the files below `dir` by their relative paths, without the list of a mirror.
fn contents(dir: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let mut found = BTreeMap::new();
    for entry in fs::read_dir(dir).expect("a directory") {
        let entry = entry.expect("an entry");
        let name = PathBuf::from(entry.file_name());
        if entry.path().is_dir() {
            let below = contents(&entry.path());
            found.extend(below.into_iter().map(|(path, content)| (name.join(path), content)));
        } else if name != Path::new(".kvcli-watch") {
            found.insert(name, fs::read(entry.path()).expect("a file"));
        }
    }
    found
}

/// Each round replaces the directory by a random one, in which a name may now be a file instead of
/// a folder, or the other way round.
#[test]
fn any_files_survive_a_push_and_a_mirror() {
    let names: [&[u8]; 12] = [
        b"a",
        b"a.b",
        b"a b ",
        b".a",
        b"..a",
        b"-a",
        b"a\n",
        b"\\",
        b"\xff",
        b"\xc3\xa4",
        b"*",
        &[b'x'; 255],
    ];
    let parts: [&[u8]; 8] =
        [b"", b"\xef\xbb\xbf", b"\xff\xfe", b"\r\n", b"\n", b"\0", b"\\n", b"{\"key\":1}"];
    let cluster = Cluster::start(1);
    let mirror = cluster.path().join("mirror");
    for seed in 0..effort::share(100) {
        let mut random = fastrand::Rng::with_seed(seed);
        let mut files: BTreeMap<PathBuf, Vec<u8>> = BTreeMap::new();
        for _ in 0..random.usize(1..60) {
            let path: PathBuf = (0..random.usize(1..4))
                .map(|_| OsStr::from_bytes(names[random.usize(..names.len())]))
                .collect();
            let mut content: Vec<u8> =
                (0..random.usize(..5)).flat_map(|_| parts[random.usize(..8)]).copied().collect();
            if random.u8(..100) == 0 {
                content.resize(VALUE_LEN_MAX, random.u8(..));
            }
            if !files.keys().any(|other| other.starts_with(&path) || path.starts_with(other)) {
                files.insert(path, content);
            }
        }
        let dir = create(&cluster, &files);
        text(&cluster, &format!("-ojson push {dir} p/ --delete --yes"));
        text(&cluster, &format!("watch p/ --into {} --limit 0", mirror.display()));
        assert!(contents(&mirror) == files, "seed {seed}");
        text(&cluster, &format!("push {} p/ --delete --dry-run", mirror.display()));
        fs::remove_dir_all(dir).expect("it is removed");
    }
}
