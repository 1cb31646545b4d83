//! Tests of requests that wait while others are handled, or while their leader is lost.

use raft::Index;
use wire::{Condition, Op, Reply, Request, SessionId, WriteId, WriteOutcome};

use crate::{cluster, get, is_append, lose_nothing};

#[test]
fn of_two_concurrent_swaps_of_the_same_version_one_succeeds() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    // Both are in the log before either is applied: a swap compares with the value at the time when
    // it is applied.
    let swaps = [b"one", b"two"]
        .map(|value| cluster.write(leader, &Op::cas(b"k", Condition::Absent, value)));
    cluster.run_for_ms(100);
    let outcomes = swaps.map(|swap| match cluster.reply(swap) {
        Some(Reply::Written(written)) => written.outcome,
        other => panic!("{other:?}"),
    });
    assert_eq!(
        outcomes,
        [WriteOutcome::Swapped { version: 1 }, WriteOutcome::NotSwapped { version: 1 }]
    );
}

/// Retries of a write that is still uncommitted add no further entries. On a slow link a long write
/// takes longer than the retry interval of a client.
#[test]
fn a_pending_write_that_is_repeated_is_appended_once() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.lose(|_, _, frame| is_append(frame));
    let write_id =
        WriteId { session: SessionId(9), birth_index: Index(1), seq: 1, first_unanswered: 1 };
    let mut command = Vec::new();
    wire::encode_write(&write_id, &Op::put(b"k", &[1; 100_000]), &mut command);
    let before = cluster.status(leader).last_log_index;
    let writes = [(); 3].map(|()| cluster.request(leader, Request::Write { command: &command }));
    assert_eq!(cluster.status(leader).last_log_index, before.next());
    lose_nothing(&mut cluster);
    cluster.run_for_ms(200);
    let replies = writes.map(|write| cluster.reply(write));
    assert!(
        matches!(
            replies,
            [Some(Reply::Written(_)), two, three] if two == replies[0] && three == replies[0]
        ),
        "{replies:?}"
    );
}

#[test]
fn a_waiting_follower_read_fails_when_the_follower_loses_its_leader() {
    let mut cluster = cluster();
    let follower = (cluster.one_leader() + 1) % 3;
    cluster.lose(move |_, to, frame| to == follower && is_append(frame));
    cluster.agree(b"x", 2);
    let read = cluster.request(follower, get());
    cluster.run_for_ms(100);
    assert_eq!(
        cluster.reply(read),
        None,
        "it lacks the entries up to the index that the leader has confirmed"
    );
    cluster.lose(move |_, to, _| to == follower);
    cluster.run_for_ms(1_000);
    assert!(
        matches!(cluster.reply(read), Some(Reply::NotLeader { .. })),
        "{:?}",
        cluster.reply(read)
    );
}

#[test]
#[ignore = "full tier"]
fn applying_a_backlog_for_a_whole_second_causes_no_election() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.agree(b"x", 3);
    let term = cluster.term(leader);
    let began_ms = cluster.now_ms();
    cluster.lose(|_, _, frame| is_append(frame));
    cluster.write(leader, &Op::put(b"k", &vec![1; 1 << 20]));
    // Each must read the whole value to find that it is no number.
    let writes = [(); 1_000].map(|()| cluster.write(leader, &Op::incr(b"k", 1)));
    cluster.run_for_ms(20);
    lose_nothing(&mut cluster);
    assert!(cluster.run_until(5_000, |cluster| cluster.reply(writes[999]).is_some()));
    let took_ms = cluster.now_ms() - began_ms;
    cluster.run_for_ms(2_000);
    assert_eq!(cluster.term(leader), term);
    assert!(writes.iter().all(|write| matches!(cluster.reply(*write), Some(Reply::Written(_)))));
    assert!(took_ms >= 1_000, "work takes virtual time");
}
