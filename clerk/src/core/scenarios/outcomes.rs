//! Tests of whether a request is reported as done, not done or unknown.

use wire::{Op, Written};

use super::*;

#[test]
fn unreachable_endpoints_give_a_not_done_error_that_lists_them_all() {
    let mut script = Script::new(&["n1:1", "n2:1"]);
    let number = script.submit_for(put("k"), 1_000 * MS);
    while !script.finished.contains_key(&number) {
        if script.dialled().contains(&"n1:1") {
            script.refuse("n1:1");
        }
        script.pass(MS);
    }
    assert_eq!(script.now_us, 1_000 * MS);
    match script.outcome(number) {
        Err(ClerkError::NotDone { endpoints }) => {
            let said: Vec<String> = endpoints.iter().map(ToString::to_string).collect();
            assert_eq!(said, ["n1:1: connection refused", "n2:1: no connection in time"]);
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_reply_after_the_attempt_timed_out_still_completes_the_write() {
    let (mut script, _) = with_leader();
    let number = script.submit(put("k"));
    let seen = script.take();
    script.pass(500 * MS);
    script.accept("n2:1");
    script.reply(&seen, &written(12));
    assert_eq!(script.outcome(number).unwrap().reply, written(12));
}

#[test]
fn a_write_whose_connection_is_lost_is_retried_with_its_id_and_times_out_as_unknown() {
    let (mut script, n1) = with_leader();
    let number = script.submit_for(put("k"), 250 * MS);
    let seen = script.take();
    script.end(n1);
    script.welcome("n2:1", None);
    let retry = script.take();
    assert_eq!(write_id_of(&retry), write_id_of(&seen));
    script.reply(&retry, &not_leader(None));
    script.pass(250 * MS);
    match script.outcome(number) {
        Err(ClerkError::Unknown { resume: Some(token), endpoints }) => {
            assert_eq!((token.cluster_id, token.session, token.seq), (CLUSTER, SESSION, 2));
            assert!(token.is_of(&put("k")) && !token.is_of(&put("other")));
            assert_eq!(endpoints[0].to_string(), "n1:1: connection lost: reset");
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_refused_write_is_not_resent_just_before_its_timeout_so_its_outcome_stays_known() {
    let (mut script, _) = with_leader();
    let number = script.submit_for(put("k"), 400 * MS);
    while script.now_us < 395 * MS {
        if !script.asked.is_empty() {
            let seen = script.take();
            script.reply(&seen, &Reply::Busy { reason: BusyReason::Uncommitted });
        }
        script.pass(MS);
    }
    script.pass(5 * MS); // a node that no longer answers
    assert!(matches!(script.outcome(number), Err(ClerkError::NotDone { .. })));
}

#[test]
fn a_write_that_every_node_refused_fails_with_a_not_done_error() {
    for no in [
        not_leader(None),
        Reply::Busy { reason: BusyReason::Uncommitted },
        Reply::Forming { missing: vec!["n3".into()] },
        Reply::Replaced,
    ] {
        let mut script = Script::new(&["n1:1"]);
        let number = script.submit_for(put("k"), 400 * MS);
        script.welcome("n1:1", Some(1));
        while !script.finished.contains_key(&number) {
            if !script.asked.is_empty() {
                let seen = script.take();
                script.reply(&seen, &no);
            }
            for address in ["n2:1", "n3:1"] {
                if script.dialled() == [address] {
                    script.refuse(address);
                }
            }
            script.pass(MS);
        }
        assert!(matches!(script.outcome(number), Err(ClerkError::NotDone { .. })), "{no:?}");
    }
}

#[test]
fn a_write_that_is_not_allowed_is_denied_unless_an_earlier_attempt_may_have_happened() {
    let refused = Reply::Refused { message: "no permission".into(), denied: true };
    let (mut script, _) = with_leader();
    let number = script.submit_for(put("k"), 50 * MS);
    let seen = script.take();
    script.reply(&seen, &refused);
    assert!(matches!(
        script.outcome(number), Err(ClerkError::Denied { message }) if message == "no permission"
    ));

    let number = script.submit_for(put("k"), 600 * MS);
    script.take();
    script.pass(500 * MS);
    script.welcome("n2:1", None);
    let second = script.take();
    script.reply(&second, &refused);
    assert!(matches!(script.outcome(number), Err(ClerkError::Unknown { resume: Some(_), .. })));
}

#[test]
fn a_write_is_unknown_after_the_leader_lost_its_leadership() {
    let (mut script, _) = with_leader();
    let number = script.submit_for(put("k"), 50 * MS);
    let seen = script.take();
    script.reply(&seen, &Reply::LeadershipLost);
    script.pass(50 * MS);
    assert!(matches!(script.outcome(number), Err(ClerkError::Unknown { resume: Some(_), .. })));
}

#[test]
fn a_write_is_unknown_if_an_earlier_attempt_was_not_answered() {
    let (mut script, _) = with_leader();
    let number = script.submit_for(put("k"), 600 * MS);
    let first = script.take();
    script.pass(500 * MS);
    script.welcome("n2:1", None);
    let second = script.take();
    script.reply(&second, &not_leader(None));
    let mut answered = script;
    let mut silent = number;
    answered.reply(&first, &not_leader(None));
    for _ in 0..100 {
        answered.pass(MS);
        while let Some(again) = answered.asked.pop() {
            answered.reply(&again, &not_leader(None));
        }
    }
    assert!(
        matches!(answered.outcome(silent), Err(ClerkError::NotDone { .. })),
        "the silent one said no in time"
    );

    let (mut script, _) = with_leader();
    silent = script.submit_for(put("k"), 600 * MS);
    script.take();
    script.pass(500 * MS);
    script.welcome("n2:1", None);
    let second = script.take();
    script.reply(&second, &not_leader(None));
    script.pass(100 * MS);
    assert!(matches!(script.outcome(silent), Err(ClerkError::Unknown { .. })), "it never did");
}

#[test]
fn an_unanswered_read_fails_as_not_done_instead_of_unknown() {
    let (mut script, n1) = with_leader();
    let number = script.submit_for(get("k"), 700 * MS);
    script.take();
    script.pass(600 * MS);
    script.end(n1);
    script.pass(100 * MS);
    assert!(matches!(script.outcome(number), Err(ClerkError::NotDone { .. })));
}

#[test]
fn a_write_fails_without_retries_if_memory_or_disk_is_full() {
    for (reason, words) in
        [(BusyReason::Full, "--max-data-bytes"), (BusyReason::NoSpace, "disk full")]
    {
        let (mut script, _) = with_leader();
        let number = script.submit(put("k"));
        let seen = script.take();
        script.reply(&seen, &Reply::Busy { reason });
        assert!(matches!(
            script.outcome(number),
            Err(ClerkError::NotDone { endpoints }) if endpoints[0].to_string().contains(words)
        ));
    }
}

#[test]
fn a_rejection_is_final_unless_an_earlier_attempt_may_have_taken_effect() {
    let (mut script, _) = with_leader();
    let number = script.submit(put("k"));
    let seen = script.take();
    script.reply(&seen, &Reply::Rejected { reason: RejectedReason::Version });
    assert!(matches!(
        script.outcome(number),
        Err(ClerkError::Rejected { reason: RejectedReason::Version })
    ));

    let (mut script, n1) = with_leader();
    let number = script.submit(put("k"));
    script.take();
    script.end(n1);
    script.welcome("n2:1", Some(2));
    let retry = script.take();
    script.reply(&retry, &Reply::Rejected { reason: RejectedReason::Version });
    assert!(matches!(script.outcome(number), Err(ClerkError::Unknown { resume: Some(_), .. })));
}

#[test]
fn an_append_that_would_grow_too_long_is_rejected() {
    let (mut script, _) = with_leader();
    let number = script.submit(Op::append(b"k", b"v").into());
    let seen = script.take();
    let too_long = Written { outcome: wire::WriteError::ValueTooLong.into(), position: Index(12) };
    script.reply(&seen, &Reply::Written(too_long));
    assert!(matches!(
        script.outcome(number),
        Err(ClerkError::Rejected { reason: RejectedReason::ValueTooLong })
    ));
}

#[test]
fn invalid_requests_are_never_sent() {
    let mut script = Script::new(&["n1:1"]);
    let big = |len| Op::put(b"k", &vec![0; len]).into();
    let long = |len| Request::Read(Query::get(vec![0; len]));
    let cases = [
        (put(""), RejectedReason::KeyEmpty),
        (get(""), RejectedReason::KeyEmpty),
        (long(wire::limits::KEY_LEN_MAX + 1), RejectedReason::KeyTooLong),
        (big(wire::limits::VALUE_LEN_MAX + 1), RejectedReason::ValueTooLong),
    ];
    for (request, expected) in cases {
        let number = script.submit(request);
        assert!(
            matches!(
                script.outcome(number), Err(ClerkError::Rejected { reason }) if reason == expected
            ),
            "{expected:?}"
        );
    }
    assert!(script.dialling.is_empty());
    script.submit(long(wire::limits::KEY_LEN_MAX));
    script.submit(big(wire::limits::VALUE_LEN_MAX));
    assert_eq!(script.dialled(), ["n1:1"]);
}

#[test]
fn a_refusal_by_another_cluster_fails_the_request_at_once() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(put("k"));
    refuse_with(&mut script, "n1:1", RefusedReason::WrongCluster);
    match script.outcome(number) {
        Err(ClerkError::Refused { message, resume: None, .. }) => {
            assert_eq!(message, "this is cluster 9")
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_protocol_version_mismatch_fails_at_once_but_too_many_connections_is_retried() {
    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(put("k"));
    refuse_with(&mut script, "n1:1", RefusedReason::WrongVersion);
    assert!(matches!(
        script.outcome(number),
        Err(ClerkError::Rejected { reason: RejectedReason::Version })
    ));

    let mut script = Script::new(&["n1:1"]);
    script.submit(put("k"));
    refuse_with(&mut script, "n1:1", RefusedReason::TooManyConnections);
    script.pass(100 * MS);
    assert_eq!(script.dialled(), ["n1:1"]);
}

#[test]
fn a_reply_of_the_wrong_type_closes_the_connection_and_leaves_the_write_unknown() {
    let (mut script, _) = with_leader();
    let number = script.submit_for(put("k"), 100 * MS);
    let seen = script.take();
    script.reply(&seen, &no_such_key(9));
    assert_eq!(script.closed_count, 1);
    script.pass(100 * MS);
    assert!(matches!(script.outcome(number), Err(ClerkError::Unknown { .. })));
}

#[test]
fn replies_may_be_reordered_duplicated_and_split() {
    let (mut script, _) = with_leader();
    let requests = [script.submit(put("a")), script.submit(get("b"))];
    let seen = std::mem::take(&mut script.asked);
    let mut bytes = Vec::new();
    wire::encode_reply(seen[1].id, &no_such_key(11), &mut bytes);
    wire::encode_reply(seen[0].id, &written(12), &mut bytes);
    wire::encode_reply(seen[0].id, &written(12), &mut bytes);
    wire::encode_reply(999, &written(99), &mut bytes);
    for byte in bytes {
        script.bytes(seen[0].connection, &[byte]);
    }
    for number in requests {
        script.outcome(number).unwrap();
    }
    assert!(script.finished.is_empty());
}

#[test]
fn a_cancelled_write_is_unknown_if_it_was_sent_and_otherwise_not_done() {
    let (mut script, _) = with_leader();
    let number = script.submit(put("k"));
    script.core.cancel(script.now_us, number);
    script.pump();
    assert!(matches!(script.outcome(number), Err(ClerkError::Unknown { resume: Some(_), .. })));
    script.core.cancel(script.now_us, number);
    script.pump();
    assert!(script.finished.is_empty(), "it is over already");

    let mut script = Script::new(&["n1:1"]);
    let number = script.submit(put("k"));
    script.core.cancel(script.now_us, number);
    script.pump();
    assert!(matches!(script.outcome(number), Err(ClerkError::NotDone { .. })));
}

#[test]
fn a_membership_change_refused_as_too_old_is_retried_with_the_index_in_the_refusal() {
    let (mut script, _) = with_leader();
    let known = raft::Index(900);
    let remove = wire::MemberChange::Remove { name: "n2".into(), force: false };
    script.submit(Request::ChangeMembers(remove));
    let seen = script.take();
    script.reply(&seen, &Reply::PositionGone { oldest: known, everywhere: true });
    script.pass(100 * MS);
    assert_eq!(script.take().what, RequestKind::ChangeMembers { known });
}
