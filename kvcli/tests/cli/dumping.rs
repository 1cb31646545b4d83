//! Tests that `kvcli dump` prints all keys of one point in time, in the format of `load`.

use std::fs::OpenOptions;
use std::io::Read as _;
use std::process::Stdio;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::fake::{Behaviour, Fake};
use crate::program::{CommandOutput, command_at, run_at, run_reading};

fn node() -> Fake {
    let node = Fake::new(Behaviour::Serves);
    let pairs: [(&[u8], &[u8]); 5] =
        [(b"b", b"2\r"), (b"a", b"1"), (b"\xff", b"\x00"), (b"{", b"3"), (b"c", b"two\nlines")];
    node.store(pairs.map(|(key, value)| (key.to_vec(), value.to_vec())));
    node
}

#[test]
fn a_dump_is_sorted_by_bytes_and_reports_its_position() {
    let ran = run_at(&[&node()], ["dump"]).expect(0);
    let lines: [&[u8]; 5] = [
        b"a\t1\n",
        b"{\"key\":\"b\",\"value\":\"2\\r\"}\n",
        b"{\"key\":\"c\",\"value\":\"two\\nlines\"}\n",
        b"{\"key\":\"{\",\"value\":\"3\"}\n",
        b"{\"key_b64\":\"/w==\",\"value\":\"\\u0000\"}\n",
    ];
    assert_eq!((ran.stdout, ran.stderr.as_str()), (lines.concat(), "5 keys as of position 10\n"));
}

#[test]
fn a_json_dump_has_one_document_per_pair_and_a_summary() {
    let ran = run_at(&[&node()], ["dump", "-o", "jsonl"]).expect(0);
    assert_eq!(
        ran.text().lines().next(),
        Some("{\"key\":\"a\",\"value\":\"1\",\"version\":1,\"modified\":7}")
    );
    assert_eq!(
        (ran.text().lines().count(), ran.error()),
        (5, serde_json::json!({"position": 10, "keys": 5}))
    );
}

#[test]
fn a_dump_of_a_prefix_has_only_its_keys_and_has_them_in_full() {
    let node = Fake::new(Behaviour::Serves);
    node.store(["a", "n/a", "n/app/x", "n/b"].map(|key| (key.into(), b"1".to_vec())));
    assert_eq!(run_at(&[&node], ["dump", "n/a"]).expect(0).text(), "n/a\t1\nn/app/x\t1\n");
    assert_eq!(run_at(&[&node], ["--namespace=n", "dump", "app/"]).expect(0).text(), "app/x\t1\n");
}

#[test]
fn a_dump_of_an_empty_range_is_empty_and_complete() {
    let ran = run_at(&[&Fake::new(Behaviour::Serves)], ["dump"]).expect(0);
    assert_eq!((ran.stdout.len(), ran.stderr.as_str()), (0, "0 keys as of position 5\n"));
}

#[test]
fn a_dump_that_ends_early_never_looks_complete() {
    let node = node();
    node.lose_scans_after(2);
    let ran = run_at(&[&node], ["dump"]).expect(3);
    assert!(
        ran.stderr.contains("the output ends early: 4 keys, the last is {")
            && !ran.stderr.contains("as of"),
        "{ran:?}"
    );
    let full = OpenOptions::new().write(true).open("/dev/full").unwrap();
    node.lose_scans_after(usize::MAX);
    let child =
        command_at(&[&node]).arg("dump").stdout(full).stderr(Stdio::piped()).spawn().unwrap();
    let ran: CommandOutput = child.wait_with_output().unwrap().into();
    let ran = ran.expect(74);
    assert!(ran.stderr.contains("standard output") && !ran.stderr.contains("as of"), "{ran:?}");
}

#[test]
fn load_refuses_a_dump_that_has_failed_midway_or_before_its_first_key() {
    for mode in ["plain", "jsonl"] {
        let losing = node();
        losing.lose_scans_after(2);
        for (source, timeout) in [(&losing, "100s"), (&Fake::new(Behaviour::Mute), "100ms")] {
            let dump = run_at(&[source], ["--timeout", timeout, "-o", mode, "dump"]).expect(3);
            let ran = run_reading(&[&node()], &dump.stdout, ["load"]).expect(2);
            assert!(ran.stderr.contains("this dump has broken off"), "{ran:?}");
        }
    }
}

/// Each line has 1,024 bytes, so a full pipe would end between two lines.
#[test]
fn load_refuses_a_dump_that_a_signal_has_ended() {
    let source = Fake::new(Behaviour::Serves);
    source.store((1000..1300).map(|key: u32| (key.to_string().into_bytes(), vec![b'v'; 1018])));
    for signal in [Signal::SIGTERM, Signal::SIGKILL] {
        let mut dump = command_at(&[&source]).arg("dump").stdout(Stdio::piped()).spawn().unwrap();
        let mut pipe = dump.stdout.take().unwrap();
        let mut output = vec![0; 4096];
        pipe.read_exact(&mut output).unwrap();
        kill(Pid::from_raw(dump.id().try_into().unwrap()), signal).unwrap();
        assert!(!dump.wait().unwrap().success());
        pipe.read_to_end(&mut output).unwrap();
        let ran = run_reading(&[&Fake::new(Behaviour::Serves)], &output, ["load"]).expect(2);
        assert!(ran.stderr.contains("may be cut off"), "{signal}: {ran:?}");
    }
}

#[test]
fn a_stale_dump_reports_its_maximum_age() {
    let node = node();
    node.age(40);
    let ran = run_at(&[&node], ["dump", "--stale"]).expect(0);
    assert_eq!(
        ran.stderr,
        "as of position 10; the node was up to date with its leader 40ms ago\n5 keys as of \
         position 10\n"
    );
    assert_eq!(node.asked()[0], "stale scan");
}
