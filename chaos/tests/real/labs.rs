//! The teaching labs' cases on real processes, with packet loss, delays, partitions and restarts: a
//! selection, with one round each. `cargo xtask labs` runs all of them at full length.

use tests::{CommandOutput, host};

use crate::up::{chaos, lacks};

/// Runs one case, if this host can.
fn lab(case: &str, name: &str) {
    if lacks(name) {
        return;
    }
    let seed = format!("--seed={}", host::seed());
    let ran = CommandOutput::run(chaos(&["lab", case, "--short", &seed]), b"").expect_code(0);
    let said = String::from_utf8_lossy(&ran.stdout).into_owned();
    host::report(said.lines().last().unwrap_or_default());
    assert!(said.contains(&format!("{case} passed in ")), "{said}");
}

#[test]
fn k_a6_one_partition_real() {
    lab("K-A6", "k_a6_one_partition_real");
}

#[test]
fn k_b9_everything_random_keys_seven_servers_real() {
    lab("K-B9", "k_b9_everything_random_keys_seven_servers_real");
}

#[test]
fn m_r3_leader_failure_real() {
    lab("M-R3", "m_r3_leader_failure_real");
}

#[test]
fn m_r4_leader_partition_real() {
    lab("M-R4", "m_r4_leader_partition_real");
}

#[test]
fn m_l4_ten_clients_lock_and_unlock_on_a_bad_network_real() {
    lab("M-L4", "m_l4_ten_clients_lock_and_unlock_on_a_bad_network_real");
}

#[test]
fn an_unknown_case_is_named() {
    let ran = CommandOutput::run(chaos(&["lab", "K-Z9"]), b"").expect_code(64);
    assert!(ran.stderr.contains("no case K-Z9: `chaos lab list` prints them"), "{ran}");
}
