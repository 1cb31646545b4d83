//! Tests of scans and stale reads.

use super::*;
use crate::answer::Cursor;

fn scan(stale: bool) -> Request {
    Request::Read(Query::scan(RangeRead::prefix("a"), stale))
}

fn cursor(answer: Result<Answer, ClerkError>) -> Cursor {
    match answer {
        Ok(Answer { reply: Reply::Range(_), next: Some(Request::Next(cursor)), .. }) => cursor,
        other => panic!("{other:?}"),
    }
}

/// Starts a scan, replies with its first page, and returns the cursor for the next.
fn begun(script: &mut Script) -> Cursor {
    let number = script.submit(scan(false));
    let seen = script.take();
    assert_eq!(seen.what, RequestKind::Read(Query::scan(RangeRead::prefix("a"), false)));
    script.reply(&seen, &page("a1", false));
    cursor(script.outcome(number))
}

#[test]
fn a_scan_stays_on_its_node_until_the_last_page() {
    let (mut script, n1) = with_leader();
    let cursor = begun(&mut script);
    let number = script.submit(Request::Next(cursor));
    let seen = script.take();
    assert_eq!(
        (seen.connection, &seen.what),
        (n1, &RequestKind::Read(Query::ScanNext { scan: 7 }))
    );
    script.reply(&seen, &page("a2", true));
    match script.outcome(number) {
        Ok(Answer {
            reply: Reply::Range(wire::RangePage { records, position, .. }),
            next: None,
        }) => {
            assert_eq!((records[0].key.as_slice(), position), (&b"a2"[..], Index(20)))
        }
        other => panic!("{other:?}"),
    }
}

#[test]
fn the_later_pages_of_a_list_come_from_the_node_that_has_sent_its_first() {
    for (stale, address) in [(true, "n1:1"), (false, "n2:1")] {
        let mut script = Script::new(&["n1:1", "n2:1"]);
        for address in ["n1:1", "n2:1"] {
            let write = script.submit(put("a"));
            script.welcome(address, Some(2));
            let seen = script.take();
            script.reply(&seen, &written(20));
            script.outcome(write).unwrap();
        }

        let mut first_page = wire::RangePage::default();
        first_page.position = Index(20);
        first_page.rest = Some(b"a2".to_vec());
        let first = script.submit(Request::Read(Query::range(RangeRead::prefix("a"), stale)));
        let seen = script.take();
        assert_eq!(seen.address, address);
        script.reply(&seen, &Reply::Range(first_page));
        let next = script.outcome(first).unwrap().next.unwrap();

        // Meanwhile another list ends, whose first page is not known.
        let other = Query::later_page(RangeRead::prefix("b").at(Index(20)));
        script.submit(Request::Read(other));
        let seen = script.take();
        assert_eq!(seen.address, "n2:1");
        script.reply(&seen, &Reply::Range(wire::RangePage::default()));

        script.submit(next);
        assert_eq!(script.take().address, address);
    }
}

#[test]
fn a_missing_first_page_is_requested_from_another_node() {
    let (mut script, n1) = with_leader();
    let number = script.submit(scan(false));
    script.take();
    script.end(n1);
    script.welcome("n2:1", None);
    let seen = script.take();
    script.reply(&seen, &Reply::ScanLost);
    script.welcome("n3:1", None);
    let seen = script.take();
    script.reply(&seen, &page("a1", true));
    assert!(matches!(
        script.outcome(number),
        Ok(Answer { reply: Reply::Range(_), next: None, .. })
    ));
}

#[test]
fn the_loss_of_a_later_page_ends_the_scan() {
    #[derive(PartialEq)]
    enum Loss {
        DroppedByNode,
        ClosedDuringRequest,
        ClosedBeforeRequest,
    }
    for how in [Loss::DroppedByNode, Loss::ClosedDuringRequest, Loss::ClosedBeforeRequest] {
        let (mut script, n1) = with_leader();
        let cursor = begun(&mut script);
        if how == Loss::ClosedBeforeRequest {
            script.end(n1);
        }
        let number = script.submit(Request::Next(cursor));
        match how {
            Loss::DroppedByNode => {
                let seen = script.take();
                script.reply(&seen, &Reply::ScanLost);
            }
            Loss::ClosedDuringRequest => script.end(n1),
            Loss::ClosedBeforeRequest => {}
        }
        match script.outcome(number) {
            Err(ClerkError::ScanLost { endpoints }) => {
                let was_sent = how != Loss::ClosedBeforeRequest;
                assert_eq!(endpoints.len(), usize::from(was_sent), "{endpoints:?}")
            }
            other => panic!("{other:?}"),
        }
        assert!(script.dialled().is_empty(), "nobody else is asked");
    }
}

#[test]
fn a_scan_waits_its_whole_timeout_for_the_next_page_without_trying_other_nodes() {
    let (mut script, n1) = with_leader();
    let cursor = begun(&mut script);
    let number = script.submit(Request::Next(cursor.clone()));
    let seen = script.take();
    script.pass(4_900 * MS);
    assert!(script.dialled().is_empty() && script.open.contains_key(&n1));
    script.reply(&seen, &page("a2", true));
    assert!(script.outcome(number).is_ok());
    let late = script.submit(Request::Next(cursor));
    script.pass(5_000 * MS);
    assert!(matches!(
        script.outcome(late),
        Err(ClerkError::ScanLost { endpoints }) if endpoints[0].reason == Reason::NoReply
    ));
}

#[test]
fn a_scan_does_not_survive_a_new_connection() {
    let (mut script, n1) = with_leader();
    let cursor = begun(&mut script);
    script.end(n1);
    script.submit(get("k"));
    script.welcome("n2:1", Some(1));
    script.take();
    script.pass(20 * MS);
    script.submit(Request::Status { address: "n1:1".into() });
    let again = script.welcome("n1:1", Some(1));
    assert_eq!(script.take().connection, again, "n1 is back");
    let number = script.submit(Request::Next(cursor));
    assert!(matches!(script.outcome(number), Err(ClerkError::ScanLost { .. })));
    assert!(script.asked.is_empty());
}

#[test]
fn a_stale_read_is_sent_to_any_connected_node_and_needs_no_leader() {
    let (mut script, _) = with_leader();
    let number = script.submit(Request::Read(Query::get_stale(b"k")));
    let seen = script.take();
    assert_eq!(
        (seen.address.as_str(), &seen.what),
        ("n1:1", &RequestKind::Read(Query::get_stale("k")))
    );
    script
        .reply(&seen, &Reply::Records { records: Vec::new(), position: Index(9), age_ms: Some(3) });
    let answer = script.outcome(number).unwrap();
    assert_eq!(
        answer,
        Reply::Records { records: Vec::new(), position: Index(9), age_ms: Some(3) }.into()
    );

    let mut script = Script::new(&["n2:1", "n1:1"]);
    let number = script.submit(scan(true));
    script.welcome("n2:1", Some(1));
    let seen = script.take();
    assert_eq!(seen.address, "n2:1", "the leader is known, and not asked");
    script.reply(&seen, &page("a1", true));
    assert!(script.outcome(number).is_ok());
}
