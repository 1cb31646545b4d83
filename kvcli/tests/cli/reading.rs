//! Tests of scans and stale reads.

use std::ffi::OsStr;
use std::io::Read;
use std::os::unix::ffi::OsStrExt;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::fake::{Behaviour, Fake};
use crate::program::{CommandOutput, command_at, run_at};

fn node_with(keys: &[&str]) -> Fake {
    let node = Fake::new(Behaviour::Serves);
    node.store(keys.iter().map(|key| (key.as_bytes().to_vec(), key.to_uppercase().into_bytes())));
    node
}

#[test]
fn a_local_time_is_refused_if_the_time_zone_is_misspelt() {
    let mut command = crate::program::command_at(&[&Fake::new(Behaviour::Serves)]);
    let output = command.env("TZ", "Europe/Berln").args(["get", "k", "--at", "14:30"]).output();
    let ran = crate::program::CommandOutput::from(output.unwrap()).expect(2);
    assert!(ran.stderr.contains("your time zone is not known"), "{ran:?}");
}

#[test]
fn invisible_characters_are_escaped_for_people_but_not_for_scripts() {
    let node = Fake::new(Behaviour::Serves);
    node.store([("a\u{a0}b".into(), "\u{2764}\u{fe0f}".into())]);
    assert_eq!(run_at(&[&node], ["scan"]).expect(0).text(), "a\u{a0}b\t\u{2764}\u{fe0f}\n");
    assert!(run_at(&[&node], ["scan", "-o", "table"]).expect(0).text().contains(r"a\xc2\xa0b"));
}

#[test]
fn a_scan_prints_the_requested_range_in_order_across_pages() {
    let node = node_with(&["a", "b1", "b2", "b3", "b4", "b5", "c"]);
    let cases: [(&[&str], &str); 8] = [
        (&["scan"], "a b1 b2 b3 b4 b5 c"),
        (&["ls", "b"], "b1 b2 b3 b4 b5"),
        (&["scan", "b", "--from", "b2", "--to", "b4"], "b2 b3"),
        (&["scan", "--from", "b4"], "b4 b5 c"),
        (&["scan", "--to", "b1"], "a"),
        (&["scan", "--limit", "3"], "a b1 b2"),
        (&["scan", "x"], ""),
        (&["scan", "--from", "c", "--to", "a"], ""),
    ];
    for (args, keys) in cases {
        let expected: String =
            keys.split_whitespace().map(|key| format!("{key}\t{}\n", key.to_uppercase())).collect();
        let ran = run_at(&[&node], args).expect(0);
        assert_eq!((ran.text(), ran.stderr.as_str()), (expected, ""), "{args:?}");
        let expected: String = keys.split_whitespace().map(|key| format!("{key}\n")).collect();
        assert_eq!(
            run_at(&[&node], [args, &["--keys-only"]].concat()).expect(0).text(),
            expected,
            "{args:?}"
        );
    }
}

#[test]
fn a_prefix_may_be_any_bytes() {
    let node = Fake::new(Behaviour::Serves);
    node.store(
        [b"\xfe\xff".to_vec(), b"\xff".to_vec(), b"\xff\xff1".to_vec()]
            .map(|key| (key, b"v".to_vec())),
    );
    let ran = run_at(
        &[&node],
        [OsStr::new("scan"), OsStr::from_bytes(b"\xff"), OsStr::new("-o"), OsStr::new("json")],
    )
    .expect(0);
    let keys: Vec<String> = ran
        .text()
        .lines()
        .map(|line| serde_json::from_str::<serde_json::Value>(line).unwrap()["key_b64"].to_string())
        .collect();
    assert_eq!(keys, ["\"/w==\"", "\"//8x\""]);
}

#[test]
fn a_scan_that_is_lost_midway_reports_its_progress() {
    for args in [&["scan"][..], &["scan", "-o", "json"]] {
        let node = node_with(&["a", "b", "c", "d", "e", "f"]);
        node.lose_scans_after(2);
        let ran = run_at(&[&node], args).expect(3);
        assert_eq!(ran.text().lines().count(), 4, "{ran:?}");
        assert!(
            ran.stderr.contains("4 keys, the last is d")
                && ran.stderr.contains("forgotten the scan"),
            "{ran:?}"
        );
    }
    let ran = {
        let node = node_with(&["a"]);
        node.lose_scans_after(0);
        run_at(&[&node], ["--timeout", "300ms", "-o", "json", "scan"]).expect(3)
    };
    assert_eq!((ran.stdout.len(), ran.error()["outcome"].as_str()), (0, Some("not_done")));
}

#[test]
fn a_scan_whose_first_page_is_lost_restarts_on_another_node() {
    let [first, second, _] =
        Fake::cluster([Behaviour::Serves, Behaviour::Serves, Behaviour::Serves]);
    first.store([(b"k".to_vec(), b"old".to_vec())]);
    first.lose_scans_after(0);
    second.store([(b"k".to_vec(), b"v".to_vec())]);
    assert_eq!(run_at(&[&first, &second], ["scan"]).expect(0).text(), "k\tv\n");
}

#[test]
fn a_closed_pipe_ends_a_scan_with_141_and_no_message() {
    let node = node_with(&["a", "b", "c"]);
    let (reader, writer) = std::io::pipe().unwrap();
    drop(reader);
    let child =
        command_at(&[&node]).arg("scan").stdout(writer).stderr(Stdio::piped()).spawn().unwrap();
    let ran: CommandOutput = child.wait_with_output().unwrap().into();
    assert_eq!(ran.expect(141).stderr, "");
}

#[test]
fn a_stale_read_needs_no_leader_and_reports_its_maximum_age() {
    let [follower, _, _] = Fake::cluster([Behaviour::Serves, Behaviour::Silent, Behaviour::Silent]);
    follower.store([(b"k".to_vec(), b"v".to_vec())]);
    let ran = run_at(&[&follower], ["get", "--stale", "k"]).expect(0);
    assert_eq!(
        (ran.text().as_str(), ran.stderr.as_str()),
        ("v", "as of position 6; since its start the node was never up to date with a leader\n")
    );
    follower.age(250);
    let ran = run_at(&[&follower], ["get", "--stale", "k"]).expect(0);
    assert_eq!(ran.stderr, "as of position 6; the node was up to date with its leader 250ms ago\n");
    let ran = run_at(&[&follower], ["scan", "--stale", "-o", "json"]).expect(0);
    assert_eq!(ran.error(), serde_json::json!({"position": 6, "age_ms": 250}));
    let ran = run_at(&[&follower], ["get", "--stale", "nothing"]).expect(1);
    assert!(
        ran.stderr.contains("as of position 6") && ran.stderr.contains("no such key"),
        "{ran:?}"
    );
    assert_eq!(follower.asked(), ["stale get", "stale get", "stale scan", "stale get"]);
}

#[test]
fn a_scan_without_its_next_page_ends_at_the_timeout_or_on_ctrl_c() {
    let node = node_with(&["a", "b", "c"]);
    node.set_behaviour(Behaviour::FirstPages);
    let ran = run_at(&[&node], ["--timeout", "300ms", "scan"]).expect(3);
    assert!(
        ran.text() == "a\tA\nb\tB\n"
            && ran.stderr.contains("2 keys, the last is b")
            && ran.stderr.contains("no reply"),
        "{ran:?}"
    );

    let mut child = command_at(&[&node])
        .arg("scan")
        .stdout(Stdio::piped())
        .stderr(Stdio::piped())
        .spawn()
        .unwrap();
    let mut printed = [0; 8];
    child.stdout.as_mut().unwrap().read_exact(&mut printed).unwrap();
    // While kvcli prints, SIGINT would simply kill it. So wait until it has blocked the signal
    // again.
    let waits = || {
        let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).unwrap();
        let blocked = status.lines().find_map(|line| line.strip_prefix("SigBlk:")).unwrap().trim();
        u64::from_str_radix(blocked, 16).unwrap() >> (Signal::SIGINT as u32 - 1) & 1 == 1
    };
    while !waits() {
        // sleeps because what another process blocks can only be polled
        thread::sleep(Duration::from_millis(1));
    }
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGINT).unwrap();
    let ran = CommandOutput::from(child.wait_with_output().unwrap()).expect(130);
    assert_eq!((ran.stdout.len(), ran.stderr.as_str()), (0, ""));
}
