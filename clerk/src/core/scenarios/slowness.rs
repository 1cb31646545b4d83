//! Tests with slow or overloaded clusters, and with dead members.

use super::*;

const SECOND: u64 = 1_000 * MS;

/// How long all nodes take to accept a connection, to greet and to reply. n1 leads, and the others
/// forward.
#[derive(Clone, Copy, Debug)]
struct Delays {
    connect_us: u64,
    greet_us: u64,
    reply_us: u64,
}

const HEALTHY: Delays = Delays { connect_us: 0, greet_us: 0, reply_us: 0 };
const SLOW_DISKS: Delays = Delays { connect_us: 0, greet_us: 4 * SECOND, reply_us: 4 * SECOND };
const FAR_WITH_TLS: Delays =
    Delays { connect_us: SECOND, greet_us: 2 * SECOND, reply_us: 3 * SECOND };

/// Makes a write with the default timeout, which must succeed. Returns how often it was sent.
fn write(script: &mut Script, delays: Delays) -> usize {
    let number = script.submit_with(put("k"), Timeout::Adaptive);
    let mut dials = BTreeMap::new();
    let mut hellos = Vec::new();
    let mut requests = Vec::new();
    while !script.finished.contains_key(&number) {
        let now_us = script.now_us;
        for (connection, address) in script.dialling.clone() {
            if *dials.entry(connection).or_insert(now_us + delays.connect_us) == now_us {
                hellos.push((now_us + delays.greet_us, script.accept(&address)));
            }
        }
        for (at_us, connection) in &hellos {
            if *at_us == now_us && script.open.contains_key(connection) {
                script.greet(*connection, Some(1), 10);
            }
        }
        requests.extend(script.asked.drain(..).map(|seen| (now_us + delays.reply_us, seen)));
        for (_, seen) in requests.iter().filter(|(at_us, _)| *at_us == now_us) {
            script.reply(seen, &written(12));
        }
        script.pass(MS);
    }
    script.outcome(number).unwrap_or_else(|error| panic!("{delays:?}: {error}"));
    requests.len()
}

/// Returns how long a write waits for a server that does not answer.
fn attempt_us(script: &mut Script) -> u64 {
    let number = script.submit_for(put("k"), u64::MAX);
    let began_us = script.now_us;
    while script.core.requests[&number].reasons.is_empty() {
        script.pass(MS);
    }
    script.now_us - began_us
}

fn large_put() -> Request {
    wire::Op::put(b"k", &vec![0; 1 << 20]).into()
}

#[test]
fn a_new_client_of_a_slow_cluster_succeeds_and_then_sends_each_write_once() {
    for delays in [SLOW_DISKS, FAR_WITH_TLS] {
        for endpoints in [&["n1:1"][..], &["n2:1"], &["n3:1", "n2:1", "n1:1"]] {
            let mut script = Script::new(endpoints);
            // The second write connects to the leader, and the third learns how slow that is.
            for _ in 0..3 {
                write(&mut script, delays);
            }
            assert_eq!(write(&mut script, delays), 1, "{delays:?} {endpoints:?}");
        }
    }
}

#[test]
fn a_new_client_extends_its_timeout_if_the_greeting_says_that_the_cluster_is_slow() {
    let mut script = Script { extra_timeout_us: 4_700 * MS, ..Script::new(&["n1:1"]) };
    write(&mut script, Delays { reply_us: 6 * SECOND, ..HEALTHY });
}

#[test]
fn the_timeout_of_an_attempt_has_a_maximum_and_falls_with_time_and_with_fast_writes() {
    let slowed = || {
        let mut script = Script::new(&["n1:1"]);
        write(&mut script, Delays { reply_us: 7 * SECOND, ..SLOW_DISKS });
        script
    };
    assert_eq!(attempt_us(&mut slowed()), ATTEMPT_US_MAX);
    let mut idle = slowed();
    let mut busy = slowed();
    idle.pass(20 * SECOND);
    for _ in 0..11 {
        write(&mut busy, HEALTHY);
    }
    assert_eq!([&mut idle, &mut busy].map(attempt_us), [500 * MS; 2]);
}

#[test]
fn an_adaptive_timeout_grows_on_a_slow_cluster_but_an_exact_timeout_does_not() {
    let exact = |seconds| Timeout::Exact(std::time::Duration::from_secs(seconds));
    for (delays, timeout, lasts_s) in [
        (HEALTHY, Timeout::Adaptive, 5),
        (SLOW_DISKS, Timeout::Adaptive, 30),
        (SLOW_DISKS, exact(5), 5),
        (SLOW_DISKS, exact(6), 6),
    ] {
        let mut script = Script::new(&["n1:1"]);
        write(&mut script, delays);
        let number = script.submit_with(put("k"), timeout);
        script.pass(lasts_s * SECOND - 1);
        assert!(script.finished.is_empty());
        script.pass(1);
        script.outcome(number).unwrap_err();
    }
}

#[test]
fn writes_are_not_repeated_while_their_server_completes_others() {
    let (mut script, _) = with_leader();
    for _ in 0..10 {
        script.submit(put("k"));
    }
    for seen in std::mem::take(&mut script.asked) {
        script.pass(400 * MS);
        assert!(script.dialling.is_empty() && script.asked.is_empty());
        script.reply(&seen, &written(12));
    }
}

#[test]
fn an_unanswered_lease_renewal_tries_another_node_even_while_other_writes_complete() {
    let (mut script, _) = with_leader();
    let lease = wire::LeaseId::granted_at(Index(3));
    script.submit(wire::Op::Lease(wire::LeaseOp::Keep { lease }).into());
    script.take();
    script.pass(400 * MS);
    write(&mut script, HEALTHY);
    script.pass(200 * MS);
    assert!(!script.dialling.is_empty());
}

#[test]
fn a_lease_renewal_overtakes_large_writes_that_are_queued_in_the_client() {
    let (mut script, _) = with_leader();
    for _ in 0..6 {
        script.submit(large_put());
    }
    let sent = std::mem::take(&mut script.asked);
    assert_eq!(sent.len(), 4);
    let lease = wire::LeaseId::granted_at(Index(3));
    script.submit(wire::Op::Lease(wire::LeaseOp::Keep { lease }).into());
    assert_eq!(write_id_of(&script.take()).seq, 6);
    script.reply(&sent[0], &written(12));
    assert_eq!(write_id_of(&script.take()).seq, 7);
}

#[test]
fn a_large_write_is_rarely_repeated_at_a_busy_leader() {
    let (mut script, _) = with_leader();
    script.submit(large_put());
    let mut sent_count = 0;
    while script.now_us < 2 * SECOND {
        if let Some(seen) = script.asked.pop() {
            script.reply(&seen, &Reply::Busy { reason: BusyReason::Uncommitted });
            sent_count += 1;
        }
        script.pass(MS);
    }
    assert!(sent_count <= 7, "{sent_count}");
}

#[test]
fn a_paused_node_delays_only_the_first_read() {
    let (mut script, _) = with_leader();
    script.submit(get("k"));
    script.take();
    script.pass(500 * MS);
    script.welcome("n2:1", Some(1));
    for _ in 0..10 {
        let seen = script.take();
        assert_eq!(seen.address, "n2:1");
        script.reply(&seen, &no_such_key(9));
        script.pass(SECOND);
        script.submit(get("k"));
    }
}

#[test]
fn a_request_that_a_majority_refuses_fails_without_waiting_for_a_dead_member() {
    let mut script = Script::new(&["n1:1", "n2:1", "n3:1"]);
    let number = script.submit(put("k"));
    refuse_with(&mut script, "n1:1", RefusedReason::NoUser);
    refuse_with(&mut script, "n2:1", RefusedReason::NoUser);
    script.pass(300 * MS);
    assert!(matches!(script.outcome(number), Err(ClerkError::Refused { .. })));
}
