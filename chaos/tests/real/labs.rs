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
fn counters_survive_restarts_of_real_nodes() {
    for case in ["M-R1", "M-R2", "M-R5", "M-R6", "M-R7", "M-R8"] {
        lab(case, "counters_survive_restarts_of_real_nodes");
    }
}

#[test]
fn real_nodes_take_a_thousand_writes_in_sequence() {
    for case in ["K-A2", "K-B3", "M-K2", "M-K16"] {
        lab(case, "real_nodes_take_a_thousand_writes_in_sequence");
    }
}

#[test]
fn real_nodes_send_snapshots_and_keep_them_small() {
    for case in ["K-B1", "K-B2", "M-K14", "M-K15"] {
        lab(case, "real_nodes_send_snapshots_and_keep_them_small");
    }
}

#[test]
fn twenty_clients_outlive_restarts_from_real_snapshots() {
    for case in ["K-B5", "M-K18"] {
        lab(case, "twenty_clients_outlive_restarts_from_real_snapshots");
    }
}

#[test]
fn a_lock_of_conditional_puts_has_one_holder() {
    for case in ["M-L1", "M-L2"] {
        lab(case, "a_lock_of_conditional_puts_has_one_holder");
    }
}

#[test]
fn an_unknown_case_is_named() {
    let ran = CommandOutput::run(chaos(&["lab", "K-Z9"]), b"").expect_code(64);
    assert!(ran.stderr.contains("no case K-Z9: `chaos lab list` prints them"), "{ran}");
}
