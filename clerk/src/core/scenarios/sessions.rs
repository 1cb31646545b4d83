//! Tests of sequence numbers, the window of a session, and resume tokens.

use super::*;

#[test]
fn the_first_write_starts_a_session_at_the_applied_index_from_the_greeting() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(put("k"));
    script.welcome("n1:1", Some(1));
    let seen = script.take();
    let id = write_id_of(&seen);
    assert_eq!(
        (id.session, id.birth_index, id.seq, id.first_unanswered),
        (SESSION, Index(10), 1, 1)
    );
    script.reply(&seen, &written(11));
    assert_eq!(script.outcome(number).unwrap().reply, written(11));
    assert!(script.asked.is_empty(), "one put is one request");
}

#[test]
fn an_unused_session_that_was_evicted_is_replaced_silently() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(put("k"));
    script.welcome("n1:1", Some(1));
    let seen = script.take();
    script.reply(&seen, &Reply::SessionExpired);
    let news = script.take();
    assert_eq!(news.what, RequestKind::Status);
    script.reply(&news, &status_at(500));
    script.pass(10 * MS);
    let retry = script.take();
    let id = write_id_of(&retry);
    assert_eq!((id.session, id.birth_index, id.seq), (SessionId(SESSION.0 + 1), Index(500), 1));
    script.reply(&retry, &written(501));
    script.outcome(number).unwrap();
}

#[test]
fn a_session_evicted_after_an_unanswered_attempt_leaves_the_write_unknown() {
    let (mut script, n1) = with_leader();
    let number = script.submit(put("k"));
    script.take();
    script.end(n1);
    script.welcome("n2:1", Some(2));
    let retry = script.take();
    script.reply(&retry, &Reply::SessionExpired);
    assert!(matches!(script.outcome(number), Err(ClerkError::Unknown { resume: None, .. })));
    assert!(script.asked.is_empty());
}

#[test]
fn a_thousand_queued_writes_are_sent_in_order_and_all_answered() {
    let (mut script, _) = with_leader();
    let requests: Vec<RequestNumber> =
        (0..1000).map(|i| script.submit(put(&i.to_string()))).collect();
    let mut last_seq = 1; // of the write that found the leader
    while !script.asked.is_empty() {
        let seen = script.asked.remove(0);
        assert_eq!(write_id_of(&seen).seq, last_seq + 1);
        last_seq += 1;
        script.reply(&seen, &written(100 + last_seq));
    }
    for number in requests {
        script.outcome(number).unwrap();
    }
}

#[test]
fn when_queued_writes_time_out_the_write_queued_behind_them_is_still_sent() {
    let (mut script, n1) = with_leader();
    let first = script.submit_for(put("first"), 50 * MS);
    for i in 0..63 {
        script.submit(put(&i.to_string()));
    }
    let woken: Vec<RequestNumber> =
        (0..64).map(|i| script.submit_for(put(&format!("woken {i}")), 100 * MS)).collect();
    script.submit(put("last"));
    script.asked.clear();
    // The leader is gone, and no other answers yet. The first write times out, and its number wakes
    // as many as the window has capacity for.
    script.end(n1);
    script.pass(50 * MS);
    assert!(matches!(script.outcome(first), Err(ClerkError::Unknown { .. })));
    script.pass(50 * MS);
    for number in woken {
        assert!(matches!(script.outcome(number), Err(ClerkError::NotDone { .. })));
    }
    script.welcome("n2:1", Some(2));
    let is_last =
        |seen: &Seen| matches!(&seen.what, RequestKind::Write { key, .. } if key == b"last");
    assert!(script.asked.iter().any(is_last), "it sleeps behind those that have given up");
}

#[test]
fn a_session_has_64_writes_in_flight_and_the_next_waits_for_the_oldest() {
    let (mut script, _) = with_leader();
    let requests: Vec<RequestNumber> =
        (0..66).map(|i| script.submit(put(&i.to_string()))).collect();
    let seen = std::mem::take(&mut script.asked);
    let seqs: Vec<u64> = seen.iter().map(|seen| write_id_of(seen).seq).collect();
    assert_eq!(seqs, (2..66).collect::<Vec<_>>());
    script.reply(&seen[63], &written(100));
    script.outcome(requests[63]).unwrap();
    assert!(script.asked.is_empty(), "the oldest is still out");
    script.reply(&seen[0], &written(101));
    let next = script.take();
    assert_eq!((write_id_of(&next).seq, write_id_of(&next).first_unanswered), (66, 3));
    script.outcome(requests[0]).unwrap();
    assert!(script.finished.is_empty());
}

#[test]
fn a_write_of_unknown_outcome_stays_resumable_and_later_writes_use_a_new_session() {
    let (mut script, _) = with_leader();
    let short = script.submit_for(put("a"), 100 * MS);
    let long = script.submit(put("b"));
    let seen = std::mem::take(&mut script.asked);
    script.pass(100 * MS);
    assert!(matches!(script.outcome(short), Err(ClerkError::Unknown { resume: Some(_), .. })));
    script.submit(put("c"));
    let third = script.take();
    assert_eq!(
        (write_id_of(&third).session, write_id_of(&third).seq),
        (SessionId(SESSION.0 + 1), 1)
    );
    script.reply(&seen[1], &not_leader(None));
    script.welcome("n2:1", Some(2));
    let retry = script
        .asked
        .iter()
        .find(|seen| write_id_of(seen).session == SESSION)
        .cloned()
        .expect("b again");
    assert_eq!(
        (write_id_of(&retry).seq, write_id_of(&retry).first_unanswered),
        (3, 2),
        "a's reply is kept"
    );
    script.reply(&retry, &written(20));
    script.outcome(long).unwrap();
}

#[test]
fn a_resume_token_lets_another_client_repeat_a_write_under_its_original_id() {
    let (mut script, n1) = with_leader();
    let number = script.submit_for(put("k"), 100 * MS);
    let seen = script.take();
    script.end(n1);
    script.pass(100 * MS);
    let Err(ClerkError::Unknown { resume: Some(token), .. }) = script.outcome(number) else {
        panic!("unknown")
    };

    let mut other = Script::new(&["n2:1"]);
    let number = other.resume(put("k"), *token);
    other.welcome("n2:1", Some(2));
    assert_eq!(other.hellos, [Some(CLUSTER)], "only its own cluster may answer");
    let again = other.take();
    let first = write_id_of(&seen);
    let second = write_id_of(&again);
    assert_eq!(
        (first.session, first.birth_index, first.seq),
        (second.session, second.birth_index, second.seq)
    );
    assert_eq!(second.first_unanswered, 1);
    other.reply(&again, &written(12));
    other.outcome(number).unwrap();
}

#[test]
fn a_resumed_write_is_never_reported_as_not_done() {
    for token in [Purpose::Write, Purpose::Load].map(|purpose| token_of(CLUSTER, purpose)) {
        let mut script = Script::new(&["n1:1"]);
        let number = script.resume(put("k"), token);
        script.pass(5_000 * MS);
        assert!(matches!(
            script.outcome(number),
            Err(ClerkError::Unknown { resume: Some(again), .. }) if *again == token
        ));

        for (reply, resume) in [
            (Reply::SessionExpired, None),
            (Reply::Rejected { reason: RejectedReason::Sequence }, None),
        ] {
            let mut script = Script::new(&["n1:1"]);
            let number = script.resume(put("k"), token);
            script.welcome("n1:1", Some(1));
            let seen = script.take();
            script.reply(&seen, &reply);
            match script.outcome(number) {
                Err(ClerkError::Unknown { resume: found, .. }) => {
                    assert_eq!(found, resume, "{reply:?}")
                }
                other => panic!("{reply:?}: {other:?}"),
            }
        }
    }
}

fn token_of(cluster_id: ClusterId, purpose: Purpose) -> ResumeToken {
    let op_digest = ResumeToken::digest_of(&put("k")).expect("a write");
    ResumeToken {
        purpose,
        cluster_id,
        origin: None,
        session: SESSION,
        birth_index: Index(3),
        seq: 7,
        op_digest,
    }
}

#[test]
fn resuming_a_bulk_load_fences_off_all_earlier_writes_of_its_session() {
    let (mut script, n1) = with_leader();
    script.core.hold_session();
    let short = script.submit_for(put("a"), 100 * MS);
    let long = script.submit_for(put("b"), 200 * MS);
    script.pass(100 * MS);
    assert!(matches!(script.outcome(short), Err(ClerkError::Unknown { .. })));
    let third = script.submit_for(put("c"), 50 * MS);
    let seqs: Vec<(SessionId, u64)> = script
        .asked
        .iter()
        .map(|seen| (write_id_of(seen).session, write_id_of(seen).seq))
        .collect();
    assert_eq!(seqs, [(SESSION, 2), (SESSION, 3), (SESSION, 4)], "one session");
    script.end(n1);
    script.pass(100 * MS);
    script.outcome(long).unwrap_err();
    script.outcome(third).unwrap_err();
    let token = script
        .core
        .leave_session(ResumeToken::digest_of(&put("a")).expect("a write"))
        .expect("three writes are unknown");
    assert_eq!(token.purpose, Purpose::Load);

    for _ in 0..2 {
        let mut other = Script::new(&["n2:1"]);
        let number = other.resume(put("a"), token);
        other.welcome("n2:1", Some(2));
        let first = other.take();
        let id = write_id_of(&first);
        assert_eq!(
            (id.session, id.birth_index, id.seq, id.first_unanswered),
            (SESSION, Index(10), 5, 5),
            "all before are answered"
        );
        // Its outcome is unknown, so it is tried again under the same number.
        other.pass(5_000 * MS);
        assert!(matches!(
            other.outcome(number),
            Err(ClerkError::Unknown { resume: Some(again), .. }) if *again == token
        ));
    }
}

#[test]
fn leaving_a_session_whose_writes_are_all_answered_gives_no_resume_token() {
    let (mut script, _) = with_leader();
    script.core.hold_session();
    let number = script.submit(put("a"));
    let seen = script.take();
    script.reply(&seen, &written(12));
    script.outcome(number).unwrap();
    assert_eq!(script.core.leave_session(7), None);
    script.submit(put("b"));
    assert_eq!(
        (write_id_of(&script.take()).session, script.core.requests_in_flight()),
        (SESSION, 1)
    );
}

#[test]
fn a_resume_token_is_returned_in_the_error_if_another_cluster_refuses_it() {
    let token = token_of(ClusterId(9), Purpose::Write);
    let mut script = Script::new(&["n1:1"]);
    let number = script.resume(put("k"), token);
    refuse_with(&mut script, "n1:1", RefusedReason::WrongCluster);
    assert!(matches!(
        script.outcome(number),
        Err(ClerkError::Refused { resume: Some(kept), .. }) if *kept == token
    ));

    let (mut script, _) = with_leader();
    let number = script.resume(put("k"), token);
    assert!(matches!(
        script.outcome(number),
        Err(ClerkError::Refused { resume: Some(kept), .. }) if *kept == token
    ));
}
