//! Tests how slow disks and skewed clocks affect nodes and clients.

use tests::host;
use tests::wait::{WAIT_MAX, wait_until};

use crate::up::{Up, counter, lacks};

#[test]
fn a_write_waits_for_a_slow_disk_until_it_is_healed() {
    let name = "a_write_waits_for_a_slow_disk_until_it_is_healed";
    if lacks(name) {
        return;
    }
    let up = Up::start(1);
    up.inject("slow-disk n1 1h");
    wait_until("a sync is held", WAIT_MAX, || {
        up.kvcli(&["--timeout=500ms", "put", "a", "1"]).expect_one_of(&[3, 4]);
        counter(&up.effect(), "syncs_delayed") > 0
    });
    up.heal();
    up.kvcli(&["put", "a", "2"]).expect_code(0);
}

#[test]
fn a_key_with_a_ttl_survives_a_clock_jump_but_expires_on_a_fast_clock() {
    let name = "a_key_with_a_ttl_survives_a_clock_jump_but_expires_on_a_fast_clock";
    if lacks(name) || host::lacks("faketime", name) {
        return;
    }
    let up = Up::start(1);
    let log = || std::fs::read_to_string(up.file("n1.log")).expect("a log");
    let year = |line: Option<&str>| line.and_then(|line| line.get(..4)?.parse::<u32>().ok());
    // The first fault restarts the node, which logs that with the wrong date.
    up.inject("-- clock-skew n1 -5y");
    up.kvcli(&["put", "--ttl=150s", "a", "1"]).expect_code(0);
    wait_until("the log goes back in time", WAIT_MAX, || {
        year(log().lines().last()) < year(log().lines().next())
    });
    let pid = up.pid("n1");
    assert!(counter(&up.heal(), "skewed_ms") > 4 * 365 * 24 * 3_600_000);
    assert_eq!(up.pid("n1"), pid, "the clock has jumped under the running process");
    up.kvcli(&["get", "a"]).expect_code(0);

    up.inject("clock-skew n1 x100");
    wait_until("the key has expired", WAIT_MAX, || up.kvcli(&["get", "a"]).code == 1);
    assert!(counter(&up.heal(), "skewed_ms") > 0);
}
