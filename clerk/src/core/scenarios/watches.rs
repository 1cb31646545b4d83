//! Tests of how a watch moves between nodes, and when it reports that changes are gone.

use wire::{EventsPage, EventsRead};

use super::*;

const SINCE: Index = Index(9);

fn watch() -> Request {
    Request::Read(Query::Events(EventsRead::watch(RangeRead::prefix("a"), SINCE, 5_000)))
}

/// Returns the watch request that a node should receive, with a wait of `wait_ms`.
fn waiting(wait_ms: u32) -> RequestKind {
    RequestKind::Read(Query::Events(EventsRead::watch(RangeRead::prefix("a"), SINCE, wait_ms)))
}

fn nothing_up_to(position: u64) -> Reply {
    let mut page = EventsPage::default();
    page.position = Index(position);
    Reply::Events(page)
}

#[test]
fn a_watch_moves_to_another_node_only_after_its_long_poll_times_out() {
    let (mut script, n1) = with_leader();
    let number = script.submit_for(watch(), u64::MAX);
    let seen = script.take();
    assert_eq!((seen.connection, &seen.what), (n1, &waiting(5_000)));
    script.pass(5_100 * MS);
    assert!(script.dialled().is_empty(), "it still may answer");
    script.pass(500 * MS);
    script.welcome("n2:1", None);
    let seen = script.take();
    assert_eq!(seen.what, waiting(0), "it shows at once that it is alive");
    script.reply(&seen, &nothing_up_to(12));
    assert_eq!(script.outcome(number).unwrap(), nothing_up_to(12).into());
    // The next watch stays there, although n1 comes first.
    script.pass(10_000 * MS);
    script.submit(watch());
    let seen = script.take();
    assert_eq!((seen.address.as_str(), seen.what), ("n2:1", waiting(5_000)));
}

#[test]
fn a_watch_fails_with_position_gone_only_if_no_node_has_the_changes() {
    let (mut script, _) = with_leader();
    let gone = |oldest| Reply::PositionGone { everywhere: false, oldest: Index(oldest) };
    for last_has_them in [true, false] {
        let number = script.submit(watch());
        let mut asked = Vec::new();
        for oldest in [30, 20, 40] {
            if let Some(address) = script.dialled().first().map(ToString::to_string) {
                script.welcome(&address, None);
            }
            let seen = script.take();
            asked.push(seen.address.clone());
            script.reply(
                &seen,
                &if last_has_them && asked.len() == 3 { nothing_up_to(12) } else { gone(oldest) },
            );
        }
        asked.sort();
        assert_eq!(asked, ["n1:1", "n2:1", "n3:1"]);
        match script.outcome(number) {
            Ok(Answer { reply: Reply::Events(_), .. }) => assert!(last_has_them),
            Err(ClerkError::PositionGone { oldest: Index(20) }) => assert!(!last_has_them),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn a_watch_skips_nodes_that_are_busy_or_have_no_leader() {
    let (mut script, _) = with_leader();
    let number = script.submit(watch());
    let seen = script.take();
    script.reply(&seen, &Reply::Busy { reason: BusyReason::Waiting });
    script.welcome("n2:1", None);
    let seen = script.take();
    script.reply(&seen, &not_leader(None));
    script.welcome("n3:1", None);
    let seen = script.take();
    script.reply(&seen, &nothing_up_to(12));
    assert!(script.outcome(number).is_ok());
}

#[test]
fn a_watch_fails_if_a_majority_has_dropped_its_changes_and_the_last_member_is_down() {
    let gone = Reply::PositionGone { everywhere: false, oldest: Index(30) };
    for death in ["refuses", "cut off", "paused"] {
        let (mut script, _) = with_leader();
        let number = script.submit(watch());
        let seen = script.take();
        script.reply(&seen, &gone);
        script.welcome("n2:1", None);
        let seen = script.take();
        script.reply(&seen, &gone);
        match death {
            "refuses" => script.refuse("n3:1"),
            "paused" => drop(script.accept("n3:1")),
            _ => {}
        }
        script.pass(300 * MS);
        assert!(matches!(script.outcome(number), Err(ClerkError::PositionGone { .. })), "{death}");
    }
}

#[test]
fn a_watch_keeps_retrying_if_only_a_minority_reports_its_position_gone() {
    let (mut script, _) = with_leader();
    let number = script.submit(watch());
    let seen = script.take();
    script.reply(&seen, &Reply::PositionGone { everywhere: false, oldest: Index(30) });
    script.refuse("n2:1");
    script.refuse("n3:1");
    until_dialled(&mut script, "n3:1");
    script.asked.clear();
    script.welcome("n3:1", None);
    let seen = script.take();
    script.reply(&seen, &nothing_up_to(12));
    assert!(script.outcome(number).is_ok());
}
