//! Tests that `--resume` finishes a write whose reply was lost, and that the write takes effect at
//! most once.

use wire::{RefusedReason, Reply};

use crate::fake::{Behaviour, Fake};
use crate::program::{run_at, run_reading, run_resume};

#[test]
fn a_write_is_retried_automatically_after_a_lost_reply_and_applied_once() {
    let node = Fake::new(Behaviour::LosesAnswers(3));
    run_at(&[&node], ["append", "k", "v"]).expect(0);
    assert_eq!(node.value(b"k"), Some(b"v".to_vec()), "once");
    let asked = node.asked();
    assert!(
        asked.len() == 4 && asked.iter().all(|one| *one == asked[0]),
        "one session, one number: {asked:?}"
    );
}

#[test]
fn resuming_an_applied_write_does_not_apply_it_again() {
    let node = Fake::new(Behaviour::LosesAnswers(usize::MAX));
    let finish = run_at(&[&node], ["--timeout", "300ms", "append", "k", "v"]).expect(4).finish();
    assert_eq!(node.value(b"k"), Some(b"v".to_vec()));
    node.set_behaviour(Behaviour::Serves);
    for _ in 0..2 {
        run_resume(&node, &finish).expect(0);
        assert_eq!(node.value(b"k"), Some(b"v".to_vec()), "once in all");
    }
}

#[test]
fn a_write_that_did_not_take_effect_is_done_once_by_the_resume_command() {
    let node = Fake::new(Behaviour::Mute);
    let finish =
        run_at(&[&node], ["--timeout", "300ms", "append", "k", "it's -odd"]).expect(4).finish();
    assert_eq!(node.value(b"k"), None);
    node.set_behaviour(Behaviour::Serves);
    for _ in 0..2 {
        run_resume(&node, &finish).expect(0);
        assert_eq!(node.value(b"k"), Some(b"it's -odd".to_vec()), "{finish}");
    }
}

#[test]
fn the_resume_command_contains_the_value_from_the_pipe_and_the_endpoints() {
    let node = Fake::new(Behaviour::Mute);
    let endpoints = format!("--endpoints={}", node.address);
    let args = [endpoints.as_str(), "--timeout", "300ms", "append", "k", "-"];
    let finish = run_reading(&[], b"a\tb'\n\xff", args).expect(4).finish();
    assert!(finish.contains(&format!("--endpoints {}", node.address)), "{finish}");
    node.set_behaviour(Behaviour::Serves);
    run_resume(&Fake::new(Behaviour::Silent), &finish).expect(0);
    assert_eq!(node.value(b"k"), Some(b"a\tb'\n\xff".to_vec()));
}

#[test]
fn resuming_an_applied_delete_keeps_a_later_value() {
    let node = Fake::new(Behaviour::Serves);
    run_at(&[&node], ["put", "k", "v"]).expect(0);
    node.set_behaviour(Behaviour::LosesAnswers(usize::MAX));
    let finish =
        run_at(&[&node], ["--timeout", "300ms", "delete", "--must-exist", "k"]).expect(4).finish();
    node.set_behaviour(Behaviour::Serves);
    run_at(&[&node], ["put", "k", "another"]).expect(0);
    run_resume(&node, &finish).expect(0);
    assert_eq!(node.value(b"k"), Some(b"another".to_vec()), "what came later stays");
}

#[test]
fn a_resume_token_is_refused_for_any_other_write() {
    let node = Fake::new(Behaviour::Mute);
    let finish = run_at(&[&node], ["--timeout", "300ms", "put", "k", "v"]).expect(4).finish();
    let token = finish.split(' ').nth(1).unwrap();
    node.set_behaviour(Behaviour::Serves);
    for other in
        [&["put", "k", "w"][..], &["put", "j", "v"], &["append", "k", "v"], &["delete", "k"]]
    {
        run_at(&[&node], [&["--resume", token], other].concat()).expect(2);
    }
    assert_eq!(node.value(b"k"), None);
    let damaged = token.replacen('a', "b", 1);
    run_at(&[&node], ["--resume", &damaged, "put", "k", "v"]).expect(2);
    run_at(&[&node], ["--resume", token, "put", "k", "v"]).expect(0);
}

#[test]
fn a_resume_token_stays_valid_after_another_cluster_has_refused_it() {
    let node = Fake::new(Behaviour::Mute);
    let finish = run_at(&[&node], ["--timeout", "300ms", "put", "k", "v"]).expect(4).finish();
    node.set_behaviour(Behaviour::Refuses(RefusedReason::WrongCluster));
    let refused = run_resume(&node, &finish).expect(5);
    assert_eq!(refused.finish(), finish);
    node.set_behaviour(Behaviour::Serves);
    run_resume(&node, &finish).expect(0);
}

#[test]
fn resuming_a_write_of_an_evicted_session_exits_4_without_a_resume_command() {
    let node = Fake::new(Behaviour::Mute);
    let finish = run_at(&[&node], ["--timeout", "300ms", "put", "k", "v"]).expect(4).finish();
    node.set_behaviour(Behaviour::Answers(Reply::SessionExpired));
    let ran = run_resume(&node, &finish).expect(4);
    assert!(
        !ran.stderr.contains("finish safely") && ran.stderr.contains("look at the key"),
        "{ran:?}"
    );
}
