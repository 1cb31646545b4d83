//! Tests of which server a request tries, and when.

use super::*;

#[test]
fn nothing_is_dialled_before_the_first_request() {
    let mut script = Script::new(&["n1:1"]);
    script.pass(10_000 * MS);
    assert!(script.dialling.is_empty());
    script.submit(put("k"));
    assert_eq!(script.dialled(), ["n1:1"]);
}

#[test]
fn several_writes_go_straight_to_the_leader_named_in_the_greeting() {
    let mut script = Script::new(&["n1:1"]);
    script.submit(put("a"));
    script.submit(put("b"));
    script.welcome("n1:1", Some(3));
    assert!(script.asked.is_empty(), "n1 would only forward them");
    assert_eq!(script.dialled(), ["n3:1"]);
    script.welcome("n3:1", Some(3));
    assert_eq!(Vec::from_iter(script.asked.iter().map(|seen| &seen.address)), ["n3:1"; 2]);
}

#[test]
fn a_lone_first_write_is_sent_to_the_follower_that_has_greeted_and_the_next_to_the_leader() {
    let mut script = Script::new(&["n1:1"]);
    script.submit(put("a"));
    script.welcome("n1:1", Some(3));
    let seen = script.take();
    assert_eq!((seen.address.as_str(), script.dialled()), ("n1:1", vec![]));
    script.reply(&seen, &written(11));
    script.submit(put("b"));
    script.welcome("n3:1", Some(3));
    assert_eq!(script.take().address, "n3:1");
}

#[test]
fn a_request_takes_the_first_of_the_endpoints_that_greets_it() {
    for (request, first) in [(put("k"), "n2:1"), (get("k"), "n2:1"), (put("k"), "n1:1")] {
        let mut script = Script::new(&["n1:1", "n2:1", "n3:1"]);
        script.submit(request);
        let n1 = script.accept("n1:1"); // a stopped process also accepts connections
        script.pass(25 * MS);
        let n2 = script.accept("n2:1");
        script.greet(if first == "n1:1" { n1 } else { n2 }, Some(3), 10);
        assert_eq!((script.take().address.as_str(), script.dialled()), (first, vec![]));
    }
}

#[test]
fn a_refusal_counts_although_the_request_has_dialled_the_next_endpoint_meanwhile() {
    let mut script = Script::new(&["n1:1", "n2:1"]);
    let number = script.submit(put("k"));
    for (ms, address) in [(30, "n1:1"), (25, "n2:1")] {
        script.pass(ms * MS);
        refuse_with(&mut script, address, RefusedReason::WrongCluster);
    }
    assert!(matches!(script.outcome(number), Err(ClerkError::Refused { .. })));
}

#[test]
fn a_read_is_sent_to_any_connected_node() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(get("k"));
    script.welcome("n1:1", Some(3));
    let seen = script.take();
    assert_eq!(
        (seen.address.as_str(), seen.what.clone()),
        ("n1:1", RequestKind::Read(Query::get("k")))
    );
    script.reply(&seen, &no_such_key(9));
    assert_eq!(
        script.outcome(number).unwrap(),
        Reply::Records { position: Index(9), age_ms: None, records: Vec::new() }.into()
    );
}

#[test]
fn a_leader_hint_redirects_the_retry_and_later_writes() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(put("k"));
    script.welcome("n1:1", None);
    let seen = script.take();
    script.reply(&seen, &not_leader(Some(2)));
    script.welcome("n2:1", Some(2));
    let retry = script.take();
    assert_eq!(retry.address, "n2:1");
    assert_eq!(write_id_of(&retry), write_id_of(&seen), "the same write on every server");
    script.reply(&retry, &written(12));
    script.outcome(number).unwrap();
    script.submit(put("next"));
    assert_eq!(script.take().address, "n2:1");
}

#[test]
fn a_refusing_endpoint_is_skipped_at_once_and_a_silent_one_after_a_timeout() {
    let mut script = Script::new(&["n1:1", "n2:1", "n3:1"]);
    let number = script.submit(put("k"));
    script.refuse("n1:1");
    assert_eq!(script.dialled(), ["n2:1"]);
    script.pass(24 * MS);
    assert_eq!(script.dialled(), ["n2:1"]);
    script.pass(MS);
    assert_eq!(script.dialled(), ["n2:1", "n3:1"], "n2 may only be far away");
    script.accept("n3:1"); // then it is silent: a stopped process also accepts connections
    script.pass(300 * MS);
    assert_eq!(script.core.tried(number).last().unwrap().reason, Reason::NoGreeting);
    script.pass(10 * MS);
    assert_eq!(
        script.dialled(),
        ["n2:1", "n1:1"],
        "the next sweep begins with the one that at least refused"
    );
}

#[test]
fn a_put_is_retried_with_backoff_until_the_nodes_have_started() {
    let mut script = Script::new(&["n1:1", "n2:1"]);
    let number = script.submit(put("k"));
    let mut dials = 0;
    while script.now_us < 1_000 * MS {
        for address in ["n1:1", "n2:1"] {
            if script.dialled() == [address] {
                script.refuse(address);
                dials += 1;
            }
        }
        script.pass(MS);
    }
    assert!((40..200).contains(&dials), "it retries, with a back-off: {dials} dials in a second");
    while script.dialling.is_empty() {
        script.pass(MS);
    }
    let address = script.dialled()[0].to_string();
    script.welcome(&address, None);
    let seen = script.take();
    script.reply(&seen, &written(11));
    script.outcome(number).unwrap();
}

#[test]
fn a_write_unanswered_for_500_ms_is_retried_elsewhere_with_the_same_sequence_number() {
    let (mut script, _) = with_leader();
    let number = script.submit(put("k"));
    let seen = script.take();
    script.pass(499 * MS);
    assert!(script.dialling.is_empty());
    script.pass(MS);
    script.welcome("n2:1", Some(3));
    script.welcome("n3:1", Some(3));
    let retry = script.take();
    assert_eq!((retry.address.as_str(), write_id_of(&retry)), ("n3:1", write_id_of(&seen)));
    script.reply(&retry, &written(13));
    assert_eq!(script.outcome(number).unwrap().reply, written(13));
    script.reply(&seen, &written(13)); // the old leader continues
    assert!(script.finished.is_empty());
}

#[test]
fn a_silent_leader_is_not_tried_again_while_others_answer() {
    let (mut script, n1) = with_leader();
    script.submit(put("k"));
    script.take();
    script.pass(500 * MS);
    script.welcome("n2:1", None);
    let seen = script.take();
    script.reply(&seen, &not_leader(Some(1))); // n2 has not noticed yet
    script.welcome("n3:1", None);
    let seen = script.take();
    script.reply(&seen, &not_leader(Some(1)));
    assert!(script.dialling.is_empty() && script.asked.is_empty(), "a pause, not n1");
    assert!(script.open.contains_key(&n1), "its late answer would still count");
    script.pass(9 * MS);
    assert_eq!(script.take().address, "n2:1");
}

#[test]
fn a_dead_connection_is_eventually_replaced() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(put("k"));
    let old = script.welcome("n1:1", Some(1));
    let seen = script.take();
    // n2 and n3 refuse. The machine of n1 was restarted: it does not know the old connection and
    // will never answer on it.
    while script.dialled() != ["n1:1"] {
        for address in ["n2:1", "n3:1"] {
            if script.dialled() == [address] {
                script.refuse(address);
            }
        }
        script.pass(MS);
        assert!(script.now_us < 4_100 * MS, "n1 is dialled again after eight timeouts");
    }
    assert!(!script.open.contains_key(&old));
    script.welcome("n1:1", Some(1));
    let retry = script.take();
    assert_eq!(write_id_of(&retry), write_id_of(&seen));
    script.reply(&retry, &written(12));
    script.outcome(number).unwrap();
}

#[test]
fn a_busy_leader_is_tried_again_after_a_delay() {
    let (mut script, _) = with_leader();
    let number = script.submit(put("k"));
    let seen = script.take();
    script.reply(&seen, &Reply::Busy { reason: BusyReason::Waiting });
    assert!(script.asked.is_empty() && script.dialling.is_empty());
    script.pass(10 * MS);
    let retry = script.take();
    assert_eq!((retry.address.as_str(), write_id_of(&retry)), ("n1:1", write_id_of(&seen)));
    script.reply(&retry, &written(12));
    script.outcome(number).unwrap();
}

#[test]
fn an_endpoint_that_refuses_the_client_with_wrong_cluster_is_skipped() {
    let mut script = Script::new(&["n9:1", "n1:1"]);
    let number = script.submit(put("k"));
    refuse_with(&mut script, "n9:1", RefusedReason::WrongCluster);
    script.welcome("n1:1", Some(1));
    let seen = script.take();
    script.reply(&seen, &written(12));
    script.outcome(number).unwrap();
}

#[test]
fn a_status_request_is_sent_once_to_one_node() {
    let mut script = Script::new(&["n1:1", "n2:1"]);
    let silent = script.submit_for(Request::Status { address: "n1:1".into() }, 3_000 * MS);
    let refusing = script.submit(Request::Status { address: "n2:1".into() });
    script.refuse("n2:1");
    assert!(matches!(
        script.outcome(refusing), Err(ClerkError::NotDone { endpoints }) if endpoints.len() == 1
    ));
    script.welcome("n1:1", Some(1));
    script.take();
    script.pass(2_999 * MS);
    assert!(script.finished.is_empty() && script.asked.is_empty(), "it may only be slow");
    script.pass(MS);
    assert!(matches!(
        script.outcome(silent),
        Err(ClerkError::NotDone { endpoints }) if endpoints[0].reason == Reason::NoReply
    ));
}

#[test]
fn a_server_with_another_protocol_is_skipped() {
    let mut script = Script::new(&["n1:1", "n2:1"]);
    script.submit(put("k"));
    let n1 = script.accept("n1:1");
    script.bytes(n1, b"HTTP/1.1 400 Bad Request\r\n\r\n");
    assert_eq!((script.closed_count, script.dialled()), (1, vec!["n2:1"]));
    let n2 = script.welcome("n2:1", Some(2));
    script.take();
    script.bytes(n2, &[0xff; 64]);
    assert_eq!(script.closed_count, 2);
}

#[test]
fn a_connected_node_is_not_dialled_again_at_its_advertised_address() {
    let mut script = Script::new(&["localhost:7117"]);
    let number = script.submit(put("k"));
    let connection = script.accept("localhost:7117");
    script.open.insert(connection, "n1:1".into()); // n1 answers at that address
    script.greet(connection, Some(1), 10);
    let seen = script.take();
    assert_eq!(seen.connection, connection);
    script.reply(&seen, &not_leader(Some(1)));
    assert!(!script.dialled().contains(&"n1:1"), "the same node");
    script.core.cancel(script.now_us, number);
}

/// A connection attempt, greeting or request that is on its way over a slow link.
enum Delayed {
    Dial(ConnectionId, String),
    Hello(ConnectionId),
    Question(Seen),
}

/// Lets time pass until the request has finished. Each request is answered a round trip later. n1
/// leads. Returns the time it took.
fn answer_after(script: &mut Script, round_trip_us: u64, number: RequestNumber) -> u64 {
    let begun_us = script.now_us;
    let mut travelling: Vec<(u64, Delayed)> = Vec::new();
    while !script.finished.contains_key(&number) {
        let at_us = script.now_us + round_trip_us;
        for (connection, address) in &script.dialling {
            if !travelling
                .iter()
                .any(|(_, sent)| matches!(sent, Delayed::Dial(known, _) if known == connection))
            {
                travelling.push((at_us, Delayed::Dial(*connection, address.clone())));
            }
        }
        travelling.extend(script.asked.drain(..).map(|seen| (at_us, Delayed::Question(seen))));
        script.pass(MS);
        let (arrived, rest): (Vec<_>, Vec<_>) =
            travelling.into_iter().partition(|(at_us, _)| *at_us <= script.now_us);
        travelling = rest;
        for (_, sent) in arrived {
            match sent {
                Delayed::Dial(connection, address)
                    if script.dialling.contains(&(connection, address.clone())) =>
                {
                    script.accept(&address);
                    travelling.push((script.now_us + round_trip_us, Delayed::Hello(connection)));
                }
                Delayed::Hello(connection) if script.open.contains_key(&connection) => {
                    script.greet(connection, Some(1), 10)
                }
                Delayed::Question(seen) if script.open.contains_key(&seen.connection) => {
                    let reply =
                        if seen.address == "n1:1" { written(12) } else { not_leader(Some(1)) };
                    script.reply(&seen, &reply);
                }
                _ => {} // its connection was closed meanwhile
            }
        }
    }
    script.now_us - begun_us
}

#[test]
fn requests_succeed_with_a_round_trip_of_2_s() {
    for endpoints in [&["n1:1"][..], &["n1:1", "n2:1", "n3:1"]] {
        let mut script = Script::new(endpoints);
        let number = script.submit_for(put("k"), 20_000 * MS);
        answer_after(&mut script, 2_000 * MS, number);
        script.outcome(number).unwrap();
        // The connection was kept, so the next request takes only one round trip.
        let number = script.submit(put("k"));
        assert_eq!(answer_after(&mut script, 2_000 * MS, number), 2_000 * MS);
        script.outcome(number).unwrap();
    }
}

#[test]
fn the_default_timeout_is_enough_for_a_round_trip_of_400_ms() {
    let mut script = Script::new(&["n1:1", "n2:1", "n3:1"]);
    let number = script.submit(put("k"));
    answer_after(&mut script, 400 * MS, number);
    script.outcome(number).unwrap();
}

#[test]
fn a_request_that_takes_10_s_to_send_is_answered() {
    let (mut script, _) = with_leader();
    let number = script.submit_for(put("k"), 60_000 * MS);
    let mut copies = BTreeMap::new();
    while !script.finished.contains_key(&number) {
        for address in ["n1:1", "n2:1", "n3:1"] {
            if script.dialled().contains(&address) {
                script.welcome(address, None);
            }
        }
        let now_us = script.now_us;
        copies.extend(script.asked.drain(..).map(|seen| (seen.id, (now_us, seen))));
        script.pass(MS);
        copies.retain(|_, (_, seen)| script.open.contains_key(&seen.connection));
        // It has one connection to each; any of them will do.
        if let Some((_, seen)) =
            copies.values().find(|(sent_us, _)| sent_us + 10_000 * MS <= script.now_us)
        {
            let seen = seen.clone();
            script.reply(&seen, &written(12));
        }
    }
    script.outcome(number).unwrap();
}

#[test]
fn a_dead_endpoint_delays_no_retry_for_long() {
    let mut script = Script::new(&["n1:1", "n2:1", "n3:1"]);
    let number = script.submit_for(put("k"), 60_000 * MS);
    let mut asked_us = 0;
    let mut longest_us = 0;
    let mut dials = BTreeSet::new();
    while script.now_us < 30_000 * MS {
        dials.extend(
            script
                .dialling
                .iter()
                .filter(|(_, address)| address == "n1:1")
                .map(|(connection, _)| *connection),
        );
        for address in ["n2:1", "n3:1"] {
            if script.dialled().contains(&address) {
                script.welcome(address, None);
            }
        }
        while let Some(seen) = script.asked.pop() {
            longest_us = longest_us.max(script.now_us - asked_us);
            asked_us = script.now_us;
            script.reply(&seen, &not_leader(None)); // an election that does not end
        }
        script.pass(MS);
    }
    assert!(dials.len() >= 10, "it may be back: {} dials", dials.len());
    assert!(longest_us <= 60 * MS, "{longest_us} us without a question to those that live");
    script.core.cancel(script.now_us, number);
}

#[test]
fn a_prompt_reply_resets_the_backoff_of_the_connect_timeout() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit_for(put("k"), 60_000 * MS);
    script.pass(5_000 * MS);
    script.refuse("n1:1"); // the first attempt
    let n1 = script.welcome("n1:1", Some(1));
    script.pass(50 * MS); // it was skipped, and is found again with the next sweep
    let seen = script.take();
    script.reply(&seen, &written(11));
    script.outcome(number).unwrap();
    script.end(n1);
    script.pass(2_000 * MS);
    script.submit(Request::Status { address: "n1:1".into() });
    script.pass(299 * MS);
    assert_eq!(script.dialled(), ["n1:1"]);
    script.pass(10 * MS);
    assert_eq!(script.dialled(), ["n1:1"; 2]);
}
