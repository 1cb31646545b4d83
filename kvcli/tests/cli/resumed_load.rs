//! Tests of a load that is resumed while its earlier writes, of unknown outcome, may still arrive.
//! The keys must end up with the values in the file.

use std::io::Write;
use std::process::Stdio;
use std::thread;
use std::time::Duration;

use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;
use wire::{RefusedReason, RejectedReason, Reply};

use crate::fake::{Behaviour, Fake};
use crate::program::{
    CommandOutput, command_at, run_at, run_reading, run_resume, run_resume_reading,
};

/// The input of the loads. Some keys occur twice, so that a delayed write could overwrite a later
/// value. The first line of each key is in one batch, for which the others wait.
const INPUT: &[u8] = b"a\t1\nb\t1\nc\t1\na\t2\nb\t2\nd\t1\n";
const LOADED: &[u8] = b"a\t2\nb\t2\nc\t1\nd\t1\n";

fn dump(node: &Fake) -> String {
    String::from_utf8(run_at(&[node], ["dump"]).expect(0).stdout).unwrap()
}

fn loaded() -> String {
    String::from_utf8_lossy(LOADED).into_owned()
}

/// Runs a load that times out because the node holds back its first batch. Returns the node,
/// which now serves, and the load's output.
fn held_back() -> (Fake, CommandOutput) {
    let node = Fake::new(Behaviour::HoldsBack);
    let ran = run_reading(&[&node], INPUT, ["--timeout", "300ms", "load"]).expect(4);
    assert_eq!(node.asked().iter().filter(|asked| *asked == "held").count(), 1);
    node.set_behaviour(Behaviour::Serves);
    (node, ran)
}

fn rejected_delayed_writes(node: &Fake) -> usize {
    node.delayed_replies()
        .iter()
        .filter(|reply| **reply == Reply::Rejected { reason: RejectedReason::Sequence })
        .count()
}

#[test]
fn delayed_writes_never_take_effect_after_the_first_line_of_the_resumed_load() {
    for writes in 0..=3 {
        let (node, ran) = held_back();
        node.let_through_after(writes);
        run_resume_reading(&node, &ran.finish(), INPUT).expect(0);
        assert_eq!(node.delayed_replies().len(), 1, "it came through, or this test shows nothing");
        assert_eq!(
            rejected_delayed_writes(&node),
            if writes == 0 { 0 } else { 1 },
            "behind {writes} writes: {:?}",
            node.delayed_replies()
        );
        assert_eq!(dump(&node), loaded(), "it came behind {writes} writes");
    }
}

#[test]
fn a_load_repeated_without_its_resume_token_can_be_overwritten_by_delayed_writes() {
    let (node, _) = held_back();
    run_reading(&[&node], INPUT, ["load", "--from-line", "1"]).expect(0);
    node.let_through_after(0);
    assert_ne!(dump(&node), loaded(), "or the fake node is kinder than a real one");
}

#[test]
fn the_resume_command_names_the_file_and_the_endpoints_and_can_be_repeated() {
    let node = Fake::new(Behaviour::HoldsBack);
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("it's a file");
    std::fs::write(&path, INPUT).unwrap();
    let endpoints = format!("--endpoints={}", node.address);
    let path = path.to_str().unwrap();
    let ran = run_at(&[], [endpoints.as_str(), "--timeout", "300ms", "load", path]).expect(4);
    let finish = ran.finish();
    assert!(
        finish.contains(&format!(" --endpoints {} load '", node.address))
            && finish.ends_with("' --from-line 1"),
        "{finish}"
    );
    assert!(ran.stderr.contains("\n0 lines done\n"), "{ran:?}");
    node.set_behaviour(Behaviour::Serves);
    for _ in 0..2 {
        run_resume(&Fake::new(Behaviour::Silent), &finish).expect(0);
        assert_eq!(dump(&node), loaded());
    }
    node.let_through_after(0);
    assert_eq!((dump(&node), rejected_delayed_writes(&node)), (loaded(), 1));
}

#[test]
fn the_resume_command_accepts_a_file_name_that_looks_like_an_option() {
    let node = Fake::new(Behaviour::Mute);
    let dir = tempfile::tempdir().unwrap();
    std::fs::write(dir.path().join("-lines"), INPUT).unwrap();
    let mut command = command_at(&[&node]);
    let ran: CommandOutput = command
        .current_dir(&dir)
        .args(["--timeout", "300ms", "load", "--", "-lines"])
        .output()
        .unwrap()
        .into();
    assert!(ran.finish().ends_with(" load ./-lines --from-line 1"), "{ran:?}");
}

#[test]
fn a_resumed_load_waits_for_the_reply_to_its_first_line() {
    let (node, ran) = held_back();
    let sent = |node: &Fake| node.asked().iter().filter(|asked| *asked == "held").count();
    node.set_behaviour(Behaviour::HoldsBack);
    let before = sent(&node);
    let again =
        run_resume_reading(&node, &format!("--timeout 300ms {}", ran.finish()), INPUT).expect(4);
    assert_eq!(sent(&node) - before, 1);
    assert_eq!(again.finish(), ran.finish(), "nothing has changed: the same command is still good");
    node.set_behaviour(Behaviour::Serves);
    node.let_through_after(1);
    run_resume_reading(&node, &again.finish(), INPUT).expect(0);
    // The held batch of the first load has no effect. The held line of the second is the same write
    // as the resumed line, and gets the same reply.
    assert_eq!(
        (dump(&node), rejected_delayed_writes(&node), node.delayed_replies().len()),
        (loaded(), 1, 2)
    );
}

#[test]
fn an_interrupt_before_the_first_reply_prints_the_same_resume_command() {
    let (node, ran) = held_back();
    let finish = ran.finish();
    node.set_behaviour(Behaviour::Mute);
    let mut command = command_at(&[&node]);
    command.args(["load", "--from-line", "1", "--resume", finish.split(' ').nth(1).unwrap()]);
    let mut child =
        command.stdin(Stdio::piped()).stderr(Stdio::piped()).stdout(Stdio::null()).spawn().unwrap();
    child.stdin.take().unwrap().write_all(INPUT).unwrap();
    while !node.asked().contains(&"unheard".to_string()) {
        // sleeps because what another thread was asked can only be polled
        thread::sleep(Duration::from_millis(1));
    }
    kill(Pid::from_raw(i32::try_from(child.id()).unwrap()), Signal::SIGINT).unwrap();
    let again: CommandOutput = CommandOutput::from(child.wait_with_output().unwrap()).expect(130);
    assert_eq!(again.finish(), finish);
    node.set_behaviour(Behaviour::Serves);
    run_resume_reading(&node, &finish, INPUT).expect(0);
    node.let_through_after(0);
    assert_eq!((dump(&node), rejected_delayed_writes(&node)), (loaded(), 1));
}

#[test]
fn a_resumed_load_that_is_interrupted_prints_a_new_token() {
    let (node, ran) = held_back();
    node.become_full_after(1);
    let again = run_resume_reading(&node, &ran.finish(), INPUT).expect(3);
    assert!(
        again.stderr.ends_with("\n1 lines done, resume with --from-line 2\n"),
        "nothing is on its way: {again:?}"
    );
    node.become_full_after(usize::MAX);

    let (node, ran) = held_back();
    node.hold_back_after(1);
    let again =
        run_resume_reading(&node, &format!("--timeout 300ms {}", ran.finish()), INPUT).expect(4);
    let first = ran.finish();
    let second = again.finish();
    assert!(
        first.split(' ').nth(1) != second.split(' ').nth(1)
            && second.ends_with(" load --from-line 2"),
        "{second}"
    );
    node.set_behaviour(Behaviour::Serves);
    run_resume_reading(&node, &second, INPUT).expect(0);
    node.let_through_after(0);
    assert_eq!(dump(&node), loaded());
    assert_eq!(
        rejected_delayed_writes(&node),
        node.delayed_replies().len(),
        "of both loads: {:?}",
        node.delayed_replies()
    );
}

#[test]
fn a_load_can_be_resumed_after_its_session_was_evicted() {
    let (node, ran) = held_back();
    node.forget_sessions();
    let done = run_resume_reading(&node, &ran.finish(), INPUT).expect(0);
    assert!(done.stderr.starts_with("6 lines in "), "{done:?}");
    node.let_through_after(0);
    assert_eq!(node.delayed_replies(), [Reply::SessionExpired]);
    assert_eq!(dump(&node), loaded());
}

#[test]
fn the_resume_token_of_a_load_is_valid_only_for_its_line_input_and_cluster() {
    let (node, ran) = held_back();
    let finish = ran.finish();
    for (finish, input) in [
        (finish.as_str(), &b"a\t9\nb\t1\n"[..]),
        (&finish.replace("--from-line 1", "--from-line 2"), INPUT),
    ] {
        let ran = run_resume_reading(&node, finish, input).expect(2);
        assert!(
            ran.stderr.contains("is not the one that the token was made for")
                && !ran.stderr.contains("lines done"),
            "{ran:?}"
        );
    }
    let token = finish.split(' ').nth(1).unwrap();
    let ran = run_at(&[&node], ["--resume", token, "put", "a", "1"]).expect(2);
    assert!(ran.stderr.contains("continues a load"), "{ran:?}");
    assert_eq!(dump(&node), "", "nothing was done");
    node.set_behaviour(Behaviour::Refuses(RefusedReason::WrongCluster));
    let refused = run_resume_reading(&node, &finish, INPUT).expect(5);
    assert_eq!(refused.finish(), finish, "the token is still valid");
    node.set_behaviour(Behaviour::Mute);
    let of_a_put = run_at(&[&node], ["--timeout", "300ms", "put", "a", "1"]).expect(4).finish();
    let of_a_put = of_a_put.split(' ').nth(1).unwrap().to_string();
    let ran = run_reading(&[&node], INPUT, ["--resume", &of_a_put, "load"]).expect(2);
    assert!(ran.stderr.contains("settles one write"), "{ran:?}");
    node.set_behaviour(Behaviour::Serves);
    run_resume_reading(&node, &finish, INPUT).expect(0);
    assert_eq!(dump(&node), loaded());
}

#[test]
fn the_json_error_of_a_timed_out_load_has_a_working_resume_token() {
    let node = Fake::new(Behaviour::Mute);
    let ran = run_reading(&[&node], INPUT, ["--timeout", "300ms", "-o", "json", "load"]).expect(4);
    let error = ran.error();
    let message = error["message"].as_str().unwrap();
    let token = error["resume"].as_str().unwrap();
    assert!(
        message.ends_with(&format!(
            "0 lines done, finish safely with: kvcli --resume {token} load --from-line 1"
        )),
        "{message}"
    );
    assert_eq!(error["outcome"], "unknown");
    node.set_behaviour(Behaviour::Serves);
    run_reading(&[&node], INPUT, ["load", "--resume", token, "--from-line", "1"]).expect(0);
    assert_eq!(dump(&node), loaded());
}
