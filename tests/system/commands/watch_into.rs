//! `kvcli watch --into`: a directory of files is equal to the keys with a prefix, whenever the
//! program was killed.

use std::collections::BTreeMap;
use std::path::Path;
use std::process::Stdio;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fs, thread};

use clerk::Range;
use nix::sys::signal::Signal;
use tests::wait::{WAIT_MAX, let_pass};
use tests::{Cluster, host, process, programs, unique, wait_for};
use wire::Op;

/// Returns the files below a directory, with their contents, except for `kvcli`'s own
/// `.kvcli-watch`.
fn files(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let mut found = BTreeMap::new();
    let mut unread = vec![dir.to_owned()];
    while let Some(folder) = unread.pop() {
        for entry in fs::read_dir(folder).expect("a directory") {
            let path = entry.expect("an entry").path();
            let name =
                path.strip_prefix(dir).expect("it is below").to_str().expect("text").to_owned();
            if path.is_dir() {
                unread.push(path);
            } else if name != ".kvcli-watch" {
                found.insert(name, fs::read(path).expect("a file"));
            }
        }
    }
    found
}

#[test]
fn watch_into_converges_to_the_keys_after_repeated_sigkill() {
    let cluster = Cluster::start(1);
    let parent = unique::directory();
    let dir = parent.path().join("dir");
    let watch = |args: &[&str]| {
        let mut command = cluster.kvcli_command(&cluster.endpoints(), ["watch", "p/", "--into"]);
        command.arg(&dir).args(args);
        command
    };
    let is_over = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            let clerk = cluster.clerk();
            let mut random = fastrand::Rng::with_seed(1);
            while !is_over.load(Ordering::Relaxed) {
                // `1` is also a folder when `1/0` exists, and must be a file again afterwards.
                let key = ["p/0", "p/1", "p/1/0", "p/1/1/2", "p/2/3", "p/4"][random.usize(..6)];
                let done = match random.u8(..4) {
                    0 => clerk.append(key, "+").map(drop),
                    1 => clerk.put(key, random.u64(..).to_string()).map(drop),
                    _ => clerk.submit(Op::delete(key.as_bytes()).into(), WAIT_MAX).wait().map(drop),
                };
                done.expect("it serves");
            }
        });
        for round in 0..20 {
            let mut command = watch(&[]);
            command.stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
            let mut watching = process::spawn(command).expect("it starts");
            let_pass(Duration::from_millis(5 * round));
            process::signal(&watching, Signal::SIGKILL);
            watching.wait().expect("it ends");
        }
        is_over.store(true, Ordering::Relaxed);
    });
    let mut keys: BTreeMap<String, Vec<u8>> = cluster
        .clerk()
        .scan(Range::prefix("p/"))
        .expect("it serves")
        .map(|item| {
            item.map(|item| (String::from_utf8(item.key[2..].to_vec()).expect("text"), item.value))
                .expect("it serves")
        })
        .collect();
    // If `1` is a folder, the key of that name has no file, and the command says so.
    let is_skipped = keys.keys().any(|key| key.starts_with("1/")) && keys.remove("1").is_some();
    tests::cli::CommandOutput::run(watch(&["--limit", "0"]), b"").expect_code(is_skipped.into());
    tests::cli::CommandOutput::run(watch(&["--limit", "0", "--exec", "exit 3"]), b"")
        .expect_code(1);
    assert_eq!(files(&dir), keys);
    assert_eq!(
        fs::read_dir(parent.path()).expect("a directory").count(),
        1,
        "nothing is written elsewhere"
    );
}

#[test]
fn watch_into_runs_its_command_at_the_start_and_after_changes() {
    let cluster = Cluster::start(1);
    let dir = unique::directory();
    let config = dir.path().join("config");
    let seen = dir.path().join("seen");
    cluster.kvcli_reading(b"put app/a 1\nput app/b/c 2\nput other 3\n", ["txn"]).expect_code(0);
    let copy = format!(
        "cat '{0}/a' '{0}/b/c' > '{1}.new'; mv '{1}.new' '{1}'",
        config.display(),
        seen.display()
    );
    let mut command = cluster.kvcli_command(
        &cluster.endpoints(),
        ["--namespace=app", "watch", "--exec", &copy, "--into"],
    );
    command.arg(&config).stdin(Stdio::null()).stdout(Stdio::null()).stderr(Stdio::null());
    let mut watching = process::spawn(command).expect("it starts");
    let wait_seen = |text: &str| {
        wait_for("the command has seen it", WAIT_MAX, || match fs::read_to_string(&seen) {
            Ok(found) if found == text => Ok(()),
            found => Err(format!("{found:?}, not {text}")),
        });
    };
    wait_seen("12");
    // Both files of a transaction are there before the command runs, so it never sees only one.
    cluster.kvcli_reading(b"append app/a 0\nput app/b/c 5\n", ["txn"]).expect_code(0);
    wait_seen("105");
    process::signal(&watching, Signal::SIGTERM);
    assert_eq!(watching.wait().expect("it ends").code(), Some(143));
}

#[test]
fn watch_into_fails_for_invalid_file_names_and_refuses_a_foreign_directory() {
    let cluster = Cluster::start(1);
    let dir = unique::directory();
    let documents = br#"{"key": "a\u0000b", "value": "1"}
{"key": "../x", "value": "1"}
{"key": "a//b", "value": "1"}
{"key": "a/b", "value": "1"}
{"key": "a", "value": "1"}
"#;
    cluster.kvcli_reading(documents, ["load"]).expect_code(0);
    let watch = |dir: &Path| {
        let mut command =
            cluster.kvcli_command(&cluster.endpoints(), ["watch", "--limit=0", "--into"]);
        command.arg(dir);
        tests::cli::CommandOutput::run(command, b"")
    };
    let ran = watch(&dir.path().join("new")).expect_code(1).expect_output(&["it lacks 4 keys"]);
    for key in ["a\\x00b", "../x", "a//b", "a"] {
        assert!(ran.stderr.contains(&format!("kvcli: {key} is skipped: ")), "{key}: {ran}");
    }
    assert_eq!(
        files(dir.path()).keys().filter(|name| !name.contains(".kvcli-watch")).collect::<Vec<_>>(),
        ["new/a/b"]
    );
    let before = files(dir.path());
    watch(dir.path()).expect_code(2).expect_output(&["contains other files"]);
    assert_eq!(files(dir.path()), before);
}

#[test]
fn watch_into_syncs_many_files_together_and_before_it_renames_them() {
    if host::lacks("ptrace", "watch_into_syncs_many_files_together_and_before_it_renames_them") {
        return;
    }
    let cluster = Cluster::start(1);
    let dir = unique::directory();
    let puts = String::from_iter((0..500).map(|number| format!("put p/{number}/file v\n")));
    cluster.kvcli_reading(puts.as_bytes(), ["txn"]).expect_code(0);
    let mut command = programs::bash(
        "strace -o trace -e trace=write,fsync,fdatasync,syncfs,/^rename \
         kvcli watch p/ --into files --limit 0",
    );
    command.current_dir(dir.path()).env("KVCLI_ENDPOINTS", cluster.endpoints());
    tests::cli::CommandOutput::run(command, b"").expect_code(0);
    assert_eq!(files(&dir.path().join("files")).len(), 500);
    let trace = fs::read_to_string(dir.path().join("trace")).expect("a trace");
    let calls = Vec::from_iter(trace.lines().filter_map(|line| Some(line.split_once('(')?.0)));
    assert!(calls.iter().filter(|call| call.contains("sync")).count() < 20, "{trace}");
    for pair in calls.windows(2) {
        assert!(pair[0] != "write" || !pair[1].starts_with("rename"), "{trace}");
    }
    assert!(calls.last().is_some_and(|call| call.contains("sync")), "{trace}");
}
