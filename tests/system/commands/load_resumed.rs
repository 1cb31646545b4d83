//! A load that ended with lines of unknown outcome is resumed with the command that it printed. Its
//! earlier writes may arrive at any time, and the keys must still end as in the file.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::thread;

use tests::lossy::Proxies;
use tests::status::Status;
use tests::wait::WAIT_MAX;
use tests::{Cluster, CommandOutput, host, wait_until};

use crate::clients::resumed::{resume_command, run_in_shell};

/// The number of keys, which is enough for two batches in flight.
const KEYS: usize = 150;
const LINES: usize = 60_000;

/// Writes a file that sets every key 400 times. Returns its path, and the expected dump after
/// loading it.
fn file(cluster: &Cluster) -> (PathBuf, Vec<u8>) {
    let mut lines = String::new();
    let mut last = BTreeMap::new();
    for number in 0..LINES {
        let key = format!("key {:03}", number * 7 % KEYS);
        let value = format!("value of line {}", number + 1);
        lines += &format!("{key}\t{value}\n");
        last.insert(key, value);
    }
    let path = cluster.path().join("it's many lines");
    std::fs::write(&path, lines).expect("a file");
    (path, last.iter().flat_map(|(key, value)| format!("{key}\t{value}\n").into_bytes()).collect())
}

/// Tells a test's callback whether to inject its fault or to heal it.
#[derive(PartialEq)]
enum Fault {
    Inject,
    Heal,
}

/// Runs `kvcli load` and disrupts it with `stop`, so that it exits without knowing whether some
/// input lines were written. If no line was in flight, the disruption is undone and the load is run
/// again.
fn unfinished(
    cluster: &mut Cluster,
    endpoints: &str,
    path: &Path,
    timeout: &str,
    mut stop: impl FnMut(&mut Cluster, Fault),
) -> CommandOutput {
    for _ in 0..20 {
        let applied = |status: &Status| {
            cluster.nodes.iter().filter_map(|node| status.number(&node.name, "applied_index")).max()
        };
        let enough = applied(&cluster.status()).map(|before| before + 10);
        let mut command = cluster.kvcli_command(endpoints, ["load", "--timeout", timeout]);
        command.arg(path);
        let load = thread::spawn(|| CommandOutput::run(command, b""));
        wait_until("every key was written, or the load has ended", WAIT_MAX, || {
            load.is_finished()
                || cluster.try_status().is_ok_and(|status| applied(&status) >= enough)
        });
        if load.is_finished() {
            continue; // the machine was too busy for its timeout, or has done it all
        }
        stop(cluster, Fault::Inject);
        let ran = load.join().expect("it ends").expect_one_of(&[0, 3, 4]);
        if ran.code == 4 {
            let done: usize = ran
                .stderr
                .lines()
                .find_map(|line| line.strip_suffix(" lines done")?.parse().ok())
                .expect("an account");
            assert!(done < LINES, "{ran}");
            host::report(format!("{done} lines done"));
            return ran;
        }
        stop(cluster, Fault::Heal);
        cluster.wait_healthy();
    }
    panic!("twenty times the load had no line under way when it was stopped");
}

#[test]
#[ignore = "full tier"]
fn delayed_packets_change_nothing_after_a_load_was_resumed() {
    let mut cluster = Cluster::prepare(3);
    let proxies = Proxies::to(&mut cluster);
    cluster.start_all();
    CommandOutput::kvcli(["--endpoints", &proxies.endpoints, "wait", "--all"]).expect_code(0);
    let (path, loaded) = file(&cluster);
    let ran = unfinished(&mut cluster, &proxies.endpoints, &path, "1s", |_, fault| {
        proxies.hold_requests(fault == Fault::Inject)
    });
    proxies.hold_requests(false);
    let line = resume_command(&ran);
    run_in_shell(&line).expect_code(0);
    let dump = || cluster.kvcli(["dump"]).expect_code(0).stdout;
    assert!(dump() == loaded, "what is dumped is not what was loaded");
    let late = proxies.let_requests_arrive();
    assert!(late > 0, "the network held nothing, so that this test shows nothing");
    host::report(format!("{late} requests were late"));
    assert!(dump() == loaded, "what came late took effect");
    // The same command again changes nothing.
    run_in_shell(&line).expect_code(0);
    assert!(dump() == loaded);
    cluster.wait_equal();
}

/// The moment at which the leader that was paused during a load is resumed.
#[derive(Clone, Copy, PartialEq)]
enum ResumeTime {
    BeforeTheNextLoad,
    AfterTheNextLoad,
}

fn under_a_stopped_leader(wakes: ResumeTime) {
    let mut cluster = Cluster::start(3);
    let (path, loaded) = file(&cluster);
    let endpoints = cluster.endpoints();
    let mut leader = 0;
    let ran = unfinished(&mut cluster, &endpoints, &path, "400ms", |cluster, fault| {
        if fault == Fault::Inject {
            leader = cluster.leader();
            cluster.pause(leader);
        } else {
            cluster.resume(leader);
        }
    });
    if wakes == ResumeTime::BeforeTheNextLoad {
        cluster.resume(leader);
    }
    run_in_shell(&resume_command(&ran)).expect_code(0);
    if wakes == ResumeTime::AfterTheNextLoad {
        assert_ne!(cluster.leader(), leader, "it was asleep");
        cluster.resume(leader);
    }
    cluster.wait_healthy();
    cluster.wait_equal();
    let dumped = cluster.kvcli(["dump"]).expect_code(0).stdout;
    assert!(dumped == loaded, "what is dumped is not what was loaded");
}

#[test]
fn a_load_is_resumed_after_its_paused_leader_was_resumed() {
    under_a_stopped_leader(ResumeTime::BeforeTheNextLoad);
}

#[test]
#[ignore = "full tier"]
fn a_load_is_resumed_with_another_leader_before_the_paused_one_returns() {
    under_a_stopped_leader(ResumeTime::AfterTheNextLoad);
}
