//! Tests that `kvcli revert` brings back keys with leases, and exits 0 only if it is complete
//! and has gone back to the right time.

use std::time::Duration;

use clerk::LeaseId;
use serde_json::{Value, json};
use tests::wait::WAIT_MAX;
use tests::{Cluster, host, programs, wait_until};

use crate::keys::history::{add_users, after, document, fill, run, text};

const HOUR_MS: u64 = 3_600_000;

/// Returns the time that a key has left in hours, rounded up, or `None` if it has no lease.
fn hours_left(cluster: &Cluster, key: &str) -> Option<u64> {
    document(cluster, &format!("get {key}"))["remaining_ms"].as_u64().map(|ms| ms.div_ceil(HOUR_MS))
}

fn lease_of(cluster: &Cluster, key: &str) -> Value {
    document(cluster, &format!("get {key}"))["lease"].take()
}

fn grant(cluster: &Cluster, ttl: &str) -> Value {
    document(cluster, &format!("lease grant {ttl}"))["lease"].take()
}

/// Writes a key with the shortest TTL, and returns the position of that write once the key has
/// expired.
fn put_and_let_expire(cluster: &Cluster, key: &str) -> u64 {
    let written = document(cluster, &format!("put --ttl 100ms {key} v"));
    wait_until("the key expires", WAIT_MAX, || text(cluster, &format!("scan {key}")).is_empty());
    written["position"].as_u64().expect("a position")
}

#[test]
fn a_revert_gives_each_key_the_time_that_it_had_left_and_can_be_undone() {
    let mut cluster = Cluster::start(1);
    let keys = ["deleted", "overwritten", "shortened", "persisted", "plain"];
    let then = after(
        &cluster,
        &[
            "put --ttl 48h deleted v",
            "put --ttl 5h overwritten v",
            "put --ttl 7h shortened v",
            "put --ttl 9h persisted v",
            "put plain v",
        ],
    );
    let wrong = after(
        &cluster,
        &[
            "delete deleted",
            "put overwritten oops",
            "put --ttl 1h shortened v",
            "put persisted v",
            "put --ttl 2h plain v",
        ],
    );
    cluster.kill_all();
    cluster.start_all();
    let revert = format!("revert --all --to {then}");
    let plan = document(&cluster, &format!("revert deleted --to {then} --dry-run"));
    assert_eq!(plan["ttl_ms"].as_u64().map(|ms| ms.div_ceil(HOUR_MS)), Some(48), "{plan}");
    let outcome = document(&cluster, &format!("{revert} --yes"));
    assert_eq!(json!([outcome["reverted"], outcome["expired"]]), json!([5, 0]));
    let left = keys.map(|key| hours_left(&cluster, key));
    assert_eq!(left, [Some(48), Some(5), Some(7), Some(9), None]);
    let modified = keys.map(|key| document(&cluster, &format!("get {key}"))["modified"].take());
    assert!(modified.iter().all(|position| *position == outcome["position"]), "it is atomic");
    assert_eq!(text(&cluster, &format!("{revert} --dry-run")), "", "nothing is left to do");

    assert_eq!(text(&cluster, &format!("revert --all --to {wrong} --yes")), "5\n");
    run(&cluster, 1, "get deleted");
    let left: Vec<_> = keys[1..].iter().map(|key| hours_left(&cluster, key)).collect();
    assert_eq!(left, [None, Some(1), None, Some(2)]);
}

#[test]
fn a_revert_attaches_keys_to_a_living_lease_and_replaces_a_revoked_one() {
    let cluster = Cluster::start(1);
    let living = grant(&cluster, "3h");
    let revoked = grant(&cluster, "3h");
    let puts = [("a", &living), ("b", &revoked), ("c", &revoked)]
        .map(|(key, lease)| format!("put --lease {lease} {key} v"));
    let then = after(&cluster, &puts.each_ref().map(String::as_str));
    after(&cluster, &["delete a", &format!("lease revoke {revoked}")]);
    assert_eq!(text(&cluster, &format!("revert --all --to {then} --yes")), "3\n");
    assert_eq!(lease_of(&cluster, "a"), living);
    assert_eq!(lease_of(&cluster, "b"), lease_of(&cluster, "c"));
    assert_eq!(hours_left(&cluster, "b"), Some(3));
}

#[test]
fn a_revert_that_leaves_out_an_expired_key_fails_although_it_reverts_the_others() {
    let cluster = Cluster::start(1);
    text(&cluster, "put kept good");
    let then = put_and_let_expire(&cluster, "gone");
    text(&cluster, "put kept oops");
    let revert = format!("revert --all --to {then}");
    run(&cluster, 1, &format!("{revert} --dry-run")).expect_output(&["left out: gone"]);
    let ran = run(&cluster, 1, &format!("-ojson {revert} --yes"));
    ran.expect_stdout(&[r#""reverted":1"#, r#""expired":1"#]).expect_output(&["--ttl"]);
    assert_eq!(text(&cluster, "dump"), "kept\tgood\n");
    assert_eq!(text(&cluster, &format!("{revert} --yes --ttl 1h")), "1\n");
    assert_eq!(hours_left(&cluster, "gone"), Some(1));
    assert_eq!(text(&cluster, &format!("{revert} --yes")), "0\n");
}

#[test]
fn a_continued_revert_fails_if_its_plan_has_left_out_a_key() {
    let mut cluster = Cluster::start(1);
    fill(&cluster, "a/", 1024, 0);
    let app = add_users(&mut cluster);
    after(&cluster, &["user grant app read --all", "user grant app write a/"]);
    text(&cluster, "put --ttl 2h b/leased v");
    let then = put_and_let_expire(&cluster, "gone");
    text(&cluster, "delete --all");
    let said = run(&cluster, 5, &format!("revert --all --to {then} -y --token-file {app}")).stderr;
    let finish = said[said.rfind("revert --continue").expect("a command")..].trim_end();
    run(&cluster, 1, finish).expect_output(&["1 key whose lease has ended"]);
    assert_eq!(hours_left(&cluster, "b/leased"), Some(2));
}

#[test]
fn a_refused_revert_leaves_no_new_lease_behind() {
    let mut cluster = Cluster::start(1);
    let then = after(&cluster, &["put --ttl 1h a/1 v", "put --ttl 2h a/2 v", "put --ttl 3h b v"]);
    let app = add_users(&mut cluster);
    after(&cluster, &["user grant app read --all", "user grant app write a/", "delete --all"]);
    let revert = format!("revert --to {then} -y --token-file {app}");
    run(&cluster, 5, &format!("{revert} --all"));
    assert_eq!(text(&cluster, "-ojsonl lease list"), "");
    assert_eq!(text(&cluster, &format!("{revert} --prefix a/")), "2\n");
}

#[test]
fn a_revert_restores_many_keys_with_leases_of_their_own() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    for hours in 1..=100 {
        let ttl = Duration::from_millis(hours * HOUR_MS);
        clerk.put_leased(format!("k/{hours}"), "v", ttl).expect("a put");
    }
    let then = after(&cluster, &[]);
    text(&cluster, "delete --all");
    assert_eq!(text(&cluster, &format!("revert --all --to {then} --yes")), "100\n");
    let mut leases = std::collections::BTreeSet::<LeaseId>::new();
    for hours in 1..=100 {
        let record = clerk.get(format!("k/{hours}")).expect("a get").record.expect("it is back");
        assert_eq!(record.remaining_ms.map(|ms| ms.div_ceil(HOUR_MS)), Some(hours));
        leases.extend(record.lease);
    }
    assert_eq!(leases.len(), 100);
}

#[test]
fn a_dump_of_the_past_keeps_the_time_that_keys_had_left() {
    let cluster = Cluster::start(1);
    let then = after(&cluster, &["put --ttl 2h k v"]);
    text(&cluster, "delete k");
    let line = document(&cluster, &format!("dump --at {then}"));
    assert_eq!(line["remaining_ms"].as_u64().map(|ms| ms.div_ceil(HOUR_MS)), Some(2), "{line}");
}

/// Returns the words that run a program with its wall clock an hour ahead.
fn an_hour_ahead() -> Vec<String> {
    // `faketime` itself would stay between the test and the node.
    let mut faketime = programs::command("faketime");
    let library = faketime.args(["-f", "+1", "printenv", "LD_PRELOAD"]).output().expect("it runs");
    let preload = format!("LD_PRELOAD={}", String::from_utf8_lossy(&library.stdout).trim());
    ["env", &preload, "FAKETIME=+1h", "FAKETIME_DONT_FAKE_MONOTONIC=1"].map(String::from).into()
}

/// By the node's clock, the time is before the key was created, so a revert would delete it.
#[test]
fn a_revert_to_a_time_is_refused_if_the_only_node_has_always_had_a_wrong_clock() {
    if host::lacks("faketime", "a_revert_to_a_time_is_refused_if_the_only_node") {
        return;
    }
    let mut cluster = Cluster::prepare(1);
    cluster.nodes[0].wrapper = an_hour_ahead();
    cluster.start_all();
    cluster.wait_healthy();
    text(&cluster, "put k good");
    // Both times are after the write, the first by less than the tolerance for clocks.
    for offset in ["1 second", "5 minutes"] {
        let mut date = programs::command("date");
        let then = date.args(["-ud", offset, "+%FT%TZ"]).output().expect("it runs").stdout;
        let then = String::from_utf8_lossy(&then).trim().to_owned();
        for line in ["revert k --yes --to", "get k --at", "scan --at", "dump --at", "diff --at"] {
            run(&cluster, 6, &format!("{line} {then}")).expect_output(&["this machine's clock"]);
        }
    }
    assert_eq!(text(&cluster, "dump"), "k\tgood\n");
}
