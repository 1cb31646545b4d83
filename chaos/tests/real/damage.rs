//! Tests faults of processes and of their files.

use std::collections::BTreeMap;
use std::time::Instant;

use tests::wait::{WAIT_MAX, wait_until};

use crate::up::{Up, counter, lacks, target};

#[test]
fn a_kill_fault_keeps_a_node_down_until_healed_but_a_restart_fault_does_not() {
    if lacks("a_kill_fault_keeps_a_node_down_until_healed_but_a_restart_fault_does_not") {
        return;
    }
    let up = Up::start(3);
    let pids = BTreeMap::from(["n1", "n2", "n3"].map(|name| (name.to_owned(), up.pid(name))));
    for (name, pid) in &pids {
        assert_eq!(
            std::fs::read_to_string(up.file(&format!("{name}.pid"))).expect("a pid file").trim(),
            pid.to_string()
        );
    }
    let leader = target(&up.inject("kill leader"));
    let pid = pids[&leader];
    let pid_file = up.file(&format!("{leader}.pid"));
    assert!(!std::path::Path::new(&format!("/proc/{pid}")).exists() && !pid_file.exists());
    assert_eq!(up.node(&leader)["process"], "down");
    wait_until("the others elect another", WAIT_MAX, || up.leader() != leader);
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    let effect = up.heal();
    assert_eq!(counter(&effect, "killed"), 1);
    assert!(counter(&effect, "down_ms") > 0, "{effect}");
    up.wait_healthy();

    let before = ["n1", "n2", "n3"].map(|name| up.pid(name));
    let injected = up.inject("restart all");
    assert_eq!(counter(&injected["over"], "killed"), 3, "{injected}");
    let after = ["n1", "n2", "n3"].map(|name| up.pid(name));
    assert!(before.iter().all(|pid| !after.contains(pid)), "{before:?} {after:?}");
    up.wait_healthy();
    assert_eq!(up.kvcli(&["get", "city"]).expect_code(0).stdout, b"Turin");
}

#[test]
fn a_minority_in_a_crash_loop_does_not_stop_the_rest() {
    if lacks("a_minority_in_a_crash_loop_does_not_stop_the_rest") {
        return;
    }
    let up = Up::start(5);
    up.inject("crash-loop minority");
    let mut count = 0;
    // Two nodes: six crashes are three of each, or more of one.
    wait_until("they have crashed a few times, under ten calls at least", 4 * WAIT_MAX, || {
        up.kvcli(&["append", "k", "x"]).expect_code(0);
        count += 1;
        count >= 10 && counter(&up.effect(), "killed") >= 6
    });
    let effect = up.heal();
    assert!(counter(&effect, "killed") >= 6 && counter(&effect, "down_ms") > 0, "{effect}");
    up.wait_healthy();
    assert_eq!(up.kvcli(&["get", "k"]).expect_code(0).stdout.len(), count);
}

#[test]
fn a_paused_leader_is_replaced_and_returns_as_a_follower() {
    if lacks("a_paused_leader_is_replaced_and_returns_as_a_follower") {
        return;
    }
    let up = Up::start(3);
    let leader = target(&up.inject("pause leader"));
    let paused = Instant::now();
    let pid = up.pid(&leader);
    let state = || {
        std::fs::read_to_string(format!("/proc/{pid}/stat"))
            .expect("a process")
            .split(' ')
            .nth(2)
            .map(str::to_owned)
    };
    assert_eq!(state().as_deref(), Some("T"));
    assert_eq!(up.node(&leader)["process"], "paused");
    wait_until("the others elect another", WAIT_MAX, || up.leader() != leader);
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    let at_least = paused.elapsed();
    let effect = up.heal();
    assert!(
        u128::from(counter(&effect, "stopped_ms")) >= at_least.as_millis(),
        "all that time: {effect}"
    );
    assert_ne!(state().as_deref(), Some("T"));
    up.wait_healthy();
    assert_eq!(up.pid(&leader), pid);
}

#[test]
fn a_node_repairs_flipped_and_truncated_files() {
    if lacks("a_node_repairs_flipped_and_truncated_files") {
        return;
    }
    let up = Up::start(3);
    for number in 0..20 {
        up.kvcli(&["put", "k", &number.to_string()]).expect_code(0);
    }
    for (name, words) in [("n2", "flip n2"), ("n3", "truncate n3 20000")] {
        // Damage to unused bytes needs no repair.
        wait_until("it has repaired something", 4 * WAIT_MAX, || {
            let injected = up.inject(words);
            up.chaos(&["heal"]).expect_code(0);
            up.wait_healthy();
            let log = std::fs::read_to_string(up.file(&format!("{name}.log"))).expect("a log");
            injected["over"].is_object() && log.contains("the damage is repaired")
        });
    }
    assert_eq!(up.kvcli(&["get", "k"]).expect_code(0).stdout, b"19");
}

#[test]
fn a_wiped_node_does_not_vote_until_it_has_its_disk_again() {
    if lacks("a_wiped_node_does_not_vote_until_it_has_its_disk_again") {
        return;
    }
    let up = Up::start(3);
    up.kvcli(&["put", "city", "Turin"]).expect_code(0);
    up.inject("wipe n2");
    wait_until("it is refused", WAIT_MAX, || {
        std::fs::read_to_string(up.file("n2.log"))
            .is_ok_and(|log| log.to_lowercase().contains("disk"))
    });
    assert_ne!(up.status()["verdict"], "healthy");
    let leader = up.leader();
    // One of the two remaining voters is cut off: the wiped node does not count.
    let other = if leader == "n1" { "n3" } else { "n1" };
    up.inject(&format!("kill {other}"));
    up.kvcli(&["--timeout", "2s", "put", "city", "Rome"]).expect_one_of(&[3, 4]);
    up.chaos(&["heal"]).expect_code(0);
    up.wait_healthy();
    assert!(counter(&up.record().last().expect("a line")["effect"], "bytes_lost") > 0);
}

#[test]
fn a_node_with_a_full_disk_does_not_stop_the_others_and_recovers() {
    if lacks("a_node_with_a_full_disk_does_not_stop_the_others_and_recovers") {
        return;
    }
    let up = Up::start(3);
    up.inject("disk-full n1");
    // More than the spare segment that a node has prepared.
    let value = "v".repeat(100 << 10);
    for number in 0..120 {
        up.kvcli(&["put", &format!("k{}", number % 7), &value]).expect_code(0);
    }
    let effect = up.heal();
    assert!(counter(&effect, "bytes_filled") > 1 << 20, "{effect}");
    up.wait_healthy();
    let mounts = std::fs::read_to_string("/proc/mounts").expect("mounts");
    assert!(
        !mounts.contains(up.path().to_str().expect("text")),
        "nothing is mounted for others to see"
    );
    assert_eq!(up.kvcli(&["get", "k0"]).expect_code(0).stdout.len(), value.len());
}
