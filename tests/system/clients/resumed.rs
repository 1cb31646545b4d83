//! A write of unknown outcome is settled by the printed command: afterwards it has happened once,
//! whatever the outcome of the first attempt, and whatever has happened to the cluster since.

use tests::cli::LONG_TIMEOUT;
use tests::lossy::Proxies;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, programs, wait_until};

/// Returns the resume command that `kvcli` printed after "finish safely with: ".
pub(crate) fn resume_command(ran: &CommandOutput) -> String {
    let line = ran.stderr.lines().find_map(|line| line.strip_prefix("finish safely with: "));
    let line = line.unwrap_or_else(|| panic!("no way to settle it\n{ran}"));
    assert!(line.starts_with("kvcli --resume kv"), "{line}");
    line.to_owned()
}

/// Runs a command line in a shell that has the `kvcli` under test in its `PATH`.
pub(crate) fn run_in_shell(line: &str) -> CommandOutput {
    let kvcli = programs::kvcli();
    let path = format!(
        "{}:{}",
        kvcli.parent().expect("a directory").display(),
        std::env::var("PATH").unwrap_or_default()
    );
    let mut command = programs::command("sh");
    command.args(["-c", line]).env("PATH", path).env("KVCLI_TIMEOUT", LONG_TIMEOUT);
    CommandOutput::run(command, b"")
}

/// What happens to the cluster between a write of unknown outcome and its resume command.
#[derive(Clone, Copy, PartialEq, Debug)]
enum Interruption {
    Nothing,
    LeaderChange,
    RestartOfAll,
}

/// Runs the resume command `line` twice, and checks each time that the append has happened once.
fn settle_twice(line: &str, value: impl Fn() -> Vec<u8>) {
    for _ in 0..2 {
        run_in_shell(line).expect_code(0);
        assert_eq!(String::from_utf8_lossy(&value()), "before,once,", "{line}");
    }
}

fn value(cluster: &Cluster) -> Vec<u8> {
    cluster.kvcli(["get", "k"]).expect_code(0).stdout
}

/// Sends an append that the leader accepts but cannot commit, because both other nodes are paused;
/// they still are when this returns. Returns the command that `kvcli` printed for resuming the
/// append, and the leader's number.
fn append_with_two_of_three_stopped(cluster: &mut Cluster) -> (String, usize) {
    for _ in 0..20 {
        let leader = cluster.leader();
        let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
        for number in &others {
            cluster.pause(*number);
        }
        let endpoints = cluster.endpoints_of([leader].into_iter().chain(others.clone()));
        let append = ["append", "k", "once,", "--timeout", "1s"];
        let ran = CommandOutput::run(cluster.kvcli_command(&endpoints, append), b"")
            .expect_one_of(&[4, 3]);
        if ran.code == 4 {
            return (resume_command(&ran), leader);
        }
        // The leader had stepped down before the request: the append is definitely not done, and
        // there is nothing to settle.
        for number in &others {
            cluster.resume(*number);
        }
        cluster.wait_healthy();
    }
    panic!("twenty times the leader knew that it was alone before it was asked");
}

fn resume_after_paused_majority(meanwhile: Interruption) {
    let mut cluster = Cluster::start(3);
    cluster.kvcli(["append", "k", "before,"]).expect_code(0);
    let (line, leader) = append_with_two_of_three_stopped(&mut cluster);
    let others: Vec<usize> = (0..3).filter(|number| *number != leader).collect();
    match meanwhile {
        Interruption::Nothing => {
            for &number in &others {
                cluster.resume(number);
            }
        }
        Interruption::LeaderChange => {
            cluster.kill(leader);
            for number in &others {
                cluster.resume(*number);
            }
        }
        Interruption::RestartOfAll => {
            cluster.kill_all();
            cluster.start_all();
        }
    }
    settle_twice(&line, || value(&cluster));
    if meanwhile == Interruption::LeaderChange {
        assert_ne!(cluster.leader(), leader);
        // The old leader still has the append in its log, perhaps at an index that was reused.
        cluster.start_node(leader);
    }
    cluster.wait_healthy();
    cluster.wait_equal();
    settle_twice(&line, || value(&cluster));
}

#[test]
fn an_append_that_timed_out_without_a_majority_applies_once_when_resumed() {
    resume_after_paused_majority(Interruption::Nothing);
}

#[test]
fn an_append_that_timed_out_without_a_majority_applies_once_if_resumed_at_a_new_leader() {
    resume_after_paused_majority(Interruption::LeaderChange);
}

#[test]
fn an_append_that_timed_out_without_a_majority_applies_once_if_resumed_after_a_full_restart() {
    resume_after_paused_majority(Interruption::RestartOfAll);
}

/// Loses the reply to a committed append, causes `meanwhile`, and checks that resuming the append
/// does not repeat it.
fn resume_after_lost_reply(meanwhile: Interruption) {
    let mut cluster = Cluster::prepare(3);
    let proxies = Proxies::to(&mut cluster);
    cluster.start_all();
    let endpoints = &proxies.endpoints;
    let kvcli = |args: &[&str]| CommandOutput::kvcli([&["--endpoints", endpoints], args].concat());
    let value = || kvcli(&["get", "k"]).expect_code(0).stdout;
    kvcli(&["wait", "--all"]).expect_code(0);
    kvcli(&["append", "k", "before,"]).expect_code(0);

    let line = resume_command(
        &proxies.with_lost_reply(|| kvcli(&["append", "k", "once,", "--timeout", "1s"])),
    );
    wait_until("it takes effect, or this test shows nothing", WAIT_MAX, || {
        value() == b"before,once,"
    });
    let position = || kvcli(&["-o", "json", "get", "k"]).expect_code(0).stdout;
    let modified = |document: Vec<u8>| {
        serde_json::from_slice::<serde_json::Value>(&document).expect("a document")["modified"]
            .clone()
    };
    let before = modified(position());
    match meanwhile {
        Interruption::Nothing => {}
        Interruption::LeaderChange => {
            let leader = cluster.leader();
            cluster.kill(leader);
            settle_twice(&line, value);
            assert_ne!(cluster.leader(), leader);
            cluster.start_node(leader);
        }
        Interruption::RestartOfAll => {
            cluster.kill_all();
            cluster.start_all();
        }
    }
    settle_twice(&line, value);
    assert_eq!(modified(position()), before, "the value was not even written again");
    cluster.wait_equal();
}

#[test]
fn an_append_whose_reply_was_lost_is_not_repeated_by_the_printed_resume_command() {
    resume_after_lost_reply(Interruption::Nothing);
}

#[test]
fn an_append_whose_reply_was_lost_is_not_repeated_after_a_leader_change() {
    resume_after_lost_reply(Interruption::LeaderChange);
}

#[test]
fn an_append_whose_reply_was_lost_is_not_repeated_after_a_restart_of_all() {
    resume_after_lost_reply(Interruption::RestartOfAll);
}
