//! Tests that `cas` and `incr` either succeed, or report the reason and change nothing.

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;

use crate::fake::{Behaviour, Fake};
use crate::program::{run_at, run_reading};

#[test]
fn a_cas_swaps_if_its_condition_holds_and_names_the_version_if_not() {
    let node = Fake::new(Behaviour::Serves);
    let lost = run_at(&[&node], ["cas", "k", "--expect", "", "v"]).expect(1);
    assert_eq!(lost.stderr, "kvcli: not swapped: no such key: k\n");
    run_at(&[&node], ["cas", "k", "--absent", "one"]).expect(0);
    let lost = run_at(&[&node], ["cas", "k", "--absent", "other"]).expect(1);
    assert_eq!(
        (lost.stdout.len(), lost.stderr.as_str()),
        (0, "kvcli: not swapped: k is at version 1\n")
    );
    run_at(&[&node], ["cas", "k", "--version", "2", "other"]).expect(1);
    run_at(&[&node], ["cas", "k", "--version", "1", "two"]).expect(0);
    run_at(&[&node], ["cas", "k", "--expect", "one", "other"]).expect(1);
    run_at(&[&node], ["cas", "--expect", "two", "k", "three"]).expect(0);
    assert_eq!(node.value(b"k"), Some(b"three".to_vec()));
}

#[test]
fn a_successful_and_a_failed_cas_have_the_same_json_fields() {
    let node = Fake::new(Behaviour::Serves);
    let document = |code| {
        let ran = run_at(&[&node], ["-o", "json", "cas", "k", "--absent", "v"]).expect(code);
        (serde_json::from_slice::<serde_json::Value>(&ran.stdout).unwrap(), ran)
    };
    let (won, _) = document(0);
    assert_eq!(
        (&won["swapped"], &won["version"], won["position"].is_u64()),
        (&true.into(), &1.into(), true)
    );
    let (lost, ran) = document(1);
    assert_eq!((&lost["swapped"], &lost["version"]), (&false.into(), &1.into()));
    assert_eq!(
        (ran.error()["code"].as_u64(), ran.error()["outcome"].as_str()),
        (Some(1), Some("no"))
    );
}

#[test]
fn the_expected_and_the_new_value_of_a_cas_may_be_any_bytes() {
    let node = Fake::new(Behaviour::Serves);
    let bytes = OsStr::from_bytes(b"-\xff\x01");
    run_at(&[&node], [OsStr::new("put"), OsStr::new("k"), bytes]).expect(0);
    run_at(
        &[&node],
        [OsStr::new("cas"), OsStr::new("k"), OsStr::new("--expect"), bytes, OsStr::new("")],
    )
    .expect(0);
    assert_eq!(node.value(b"k"), Some(Vec::new()));
    run_reading(&[&node], b"from\0a pipe\n", ["cas", "k", "--expect=", "-"]).expect(0);
    assert_eq!(node.value(b"k"), Some(b"from\0a pipe\n".to_vec()));
}

#[test]
fn a_cas_needs_exactly_one_condition() {
    let node = Fake::new(Behaviour::Serves);
    for args in [
        &["cas", "k", "v"][..],
        &["cas", "k", "v", "--absent", "--version", "1"],
        &["cas", "k", "v", "--version", "0"],
    ] {
        run_at(&[&node], args).expect(2);
    }
    assert!(node.asked().is_empty());
}

#[test]
fn resuming_a_cas_after_a_lost_reply_returns_its_original_success() {
    for condition in [&["--expect", "it's"][..], &["--version", "1"], &["--expect=it's"]] {
        let node = Fake::new(Behaviour::Serves);
        run_at(&[&node], ["put", "k", "it's"]).expect(0);
        node.set_behaviour(Behaviour::LosesAnswers(usize::MAX));
        let finish =
            run_at(&[&node], [&["--timeout", "300ms", "cas", "k", "-new"], condition].concat())
                .expect(4)
                .finish();
        node.set_behaviour(Behaviour::Serves);
        for _ in 0..2 {
            let line = format!("{} {finish}", env!("CARGO_BIN_EXE_kvcli"));
            let ran = std::process::Command::new("bash")
                .args(["-c", &line])
                .env("KVCLI_CONFIG", "/dev/null")
                .env("KVCLI_ENDPOINTS", &node.address)
                .output()
                .unwrap();
            assert_eq!(ran.status.code(), Some(0), "{finish}: {ran:?}");
            assert_eq!(
                node.value(b"k"),
                Some(b"-new".to_vec()),
                "once, and answered as the first time"
            );
        }
    }
}

#[test]
fn an_increment_prints_the_sum_and_refuses_values_that_are_not_numbers() {
    let node = Fake::new(Behaviour::Serves);
    for (amount, sum) in [(None, "1\n"), (Some("41"), "42\n"), (Some("-50"), "-8\n")] {
        let args = ["incr", "k"].into_iter().chain(amount);
        assert_eq!(run_at(&[&node], args.collect::<Vec<_>>()).expect(0).stdout, sum.as_bytes());
    }
    let document = run_at(&[&node], ["-o", "json", "incr", "k"]).expect(0).stdout;
    assert!(
        document.starts_with(b"{\"value\":-7,\"version\":4,"),
        "{}",
        String::from_utf8_lossy(&document)
    );
    let lost = run_at(&[&node], ["incr", "k", "-9223372036854775808"]).expect(1);
    assert_eq!(lost.stderr, "kvcli: not incremented: k would not fit in 64 bits\n");
    run_reading(&[&node], b"5\n", ["put", "k", "-"]).expect(0);
    let lost = run_at(&[&node], ["incr", "k"]).expect(1);
    assert_eq!(
        lost.stderr,
        "kvcli: not incremented: k does not hold a 64-bit number (decimal digits, no line feed)\n"
    );
    assert_eq!(node.value(b"k"), Some(b"5\n".to_vec()));
    for amount in ["x", "1.5", "9223372036854775808"] {
        run_at(&[&node], ["incr", "k", amount]).expect(2);
    }
}

#[test]
fn resuming_an_increment_after_a_lost_reply_prints_the_original_sum() {
    let node = Fake::new(Behaviour::LosesAnswers(usize::MAX));
    let finish = run_at(&[&node], ["--timeout", "300ms", "incr", "k", "-3"]).expect(4).finish();
    node.set_behaviour(Behaviour::Serves);
    run_at(&[&node], ["incr", "k", "10"]).expect(0);
    let token = finish.split(' ').nth(1).unwrap();
    for _ in 0..2 {
        assert_eq!(
            run_at(&[&node], ["--resume", token, "incr", "k", "-3"]).expect(0).stdout,
            b"-3\n"
        );
    }
    assert_eq!(node.value(b"k"), Some(b"7".to_vec()));
}

#[test]
fn the_resume_token_of_a_cas_is_refused_with_another_condition() {
    let node = Fake::new(Behaviour::Mute);
    let finish =
        run_at(&[&node], ["--timeout", "300ms", "cas", "k", "--absent", "v"]).expect(4).finish();
    let token = finish.split(' ').nth(1).unwrap();
    node.set_behaviour(Behaviour::Serves);
    run_at(&[&node], ["--resume", token, "cas", "k", "--version", "1", "v"]).expect(2);
    run_at(&[&node], ["--resume", token, "put", "k", "v"]).expect(2);
    run_at(&[&node], ["--resume", token, "cas", "k", "--absent", "v"]).expect(0);
}

#[test]
fn set_del_and_rm_are_aliases_of_put_and_delete() {
    let node = Fake::new(Behaviour::Serves);
    run_at(&[&node], ["set", "k", "v"]).expect(0);
    assert_eq!(node.value(b"k"), Some(b"v".to_vec()));
    run_at(&[&node], ["del", "--must-exist", "k"]).expect(0);
    run_at(&[&node], ["rm", "--must-exist", "k"]).expect(1);
}
