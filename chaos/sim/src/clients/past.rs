//! Draws old reads, events, compactions and full transactions.

use std::num::NonZeroU64;

use clerk::{Range, Request};
use fastrand::Rng;
use raft::Index;
use wire::{
    At, Compare, EventsRead, HistoryOp, KeyWrite, LeaseId, LeaseOp, Op, Operand, RangeRead,
    Relation, Step, Txn,
};

/// Full transactions write only these keys, which the ledger judges. The last one only ends ranges.
const KEYS: [&[u8]; 5] = [b"leased0", b"leased1", b"leased2", b"leased3", b"leased4"];

/// One of a few ids, so that they are in use or used again.
pub(crate) fn chosen_lease(rng: &mut Rng) -> LeaseId {
    LeaseId(NonZeroU64::new(u64::MAX - rng.u64(..2)).expect("far above 0"))
}

/// `last` is the last position that any node has applied. Requests that need an admin are drawn
/// only if calls `may_be_denied`.
pub(crate) fn draw(range: Range, last: Index, may_be_denied: bool, rng: &mut Rng) -> Request {
    let (Range { from, to, limit, keys_only, .. }, position) = (range, recent(last, rng));
    match rng.u32(u32::from(!may_be_denied)..40) {
        0 if rng.u32(..4) == 0 => Op::History(HistoryOp::SetBudget {
            bytes: rng.u64(..2) * wire::limits::HISTORY_BYTES_MIN,
        })
        .into(),
        0 => Op::History(HistoryOp::Compact { position, keep_changes: rng.bool() }).into(),
        1..4 => {
            Op::Lease(LeaseOp::GrantAs { lease: chosen_lease(rng), ttl_ms: rng.u64(300..3_000) })
                .into()
        }
        4 => Request::LeaseKeys { lease: chosen_lease(rng), from: Some(Vec::new()) },
        5..10 => {
            let (since, wait_ms) =
                ((rng.u32(..4) > 0).then_some(Index(position)), rng.u32(..2) * 1_000);
            Request::Events(EventsRead {
                from,
                to,
                since,
                cursor: None,
                keys_only,
                previous_values: rng.bool(),
                wait_ms,
            })
        }
        10..22 => {
            let at = [At::Now, At::AgeMs(rng.u64(..2_000))]
                .get(rng.usize(..8))
                .copied()
                .unwrap_or(At::Position(position));
            let read = RangeRead {
                from,
                to,
                at,
                limit,
                keys_only,
                descending: rng.bool(),
                count: rng.bool(),
            };
            Request::Range { read, stale: rng.bool() }
        }
        _ => Request::Write((&txn(&KEYS, last, 2, rng)).into()),
    }
}

fn recent(last: Index, rng: &mut Rng) -> u64 {
    let most = 2 << rng.u32(..6);
    last.0.saturating_sub(rng.u64(..most))
}

/// A transaction on these sorted keys, except the last, with up to `depth` levels inside it.
pub(crate) fn txn<'a>(keys: &[&'a [u8]], last: Index, depth: u32, rng: &mut Rng) -> Txn<'a> {
    let mut steps = || (0..rng.u32(..5)).map(|_| step(keys, last, depth, rng)).collect();
    let (then, otherwise) = (steps(), steps());
    Txn { compares: (0..rng.u32(..3)).map(|_| compare(keys, last, rng)).collect(), then, otherwise }
}

fn range<'a>(keys: &[&'a [u8]], rng: &mut Rng) -> (&'a [u8], Option<&'a [u8]>) {
    let first = rng.usize(..keys.len() - 1);
    (keys[first], Some(keys[rng.usize(first + 1..keys.len())]))
}

fn compare<'a>(keys: &[&'a [u8]], last: Index, rng: &mut Rng) -> Compare<'a> {
    let ((from, to), position) = (range(keys, rng), recent(last, rng));
    let relation =
        [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual][rng.usize(..4)];
    let operands = [
        Operand::Writes(rng.u64(..3)),
        Operand::Created(position),
        Operand::Modified(position),
        Operand::Value(b"b"),
        Operand::Lease(0),
    ];
    Compare::Range { from, to, relation, operand: operands[rng.usize(..operands.len())] }
}

fn step<'a>(keys: &[&'a [u8]], last: Index, depth: u32, rng: &mut Rng) -> Step<'a> {
    let ((key, to), value) = (range(keys, rng), [b"a", b"b", b"c"][rng.usize(..3)]);
    match rng.u32(..16) {
        0 | 1 => Step::Write(KeyWrite::Put { key, value }),
        2 | 3 => Step::Write(KeyWrite::Append { key, value }),
        4 => Step::Write(KeyWrite::PutLeased { key, value, lease: chosen_lease(rng).into() }),
        5 => Step::Write(KeyWrite::Delete { key }),
        6 => Step::Update {
            key,
            value: rng.bool().then_some(value),
            lease: rng.bool().then_some(None),
        },
        7 => Step::DeleteRange { from: key, to },
        8 | 9 if depth > 0 => Step::Nested(txn(keys, last, depth - 1, rng)),
        _ => Step::Read(RangeRead {
            from: key.to_vec(),
            to: to.map(<[u8]>::to_vec),
            at: if rng.u32(..8) == 0 { At::Position(recent(last, rng)) } else { At::Now },
            limit: rng.bool().then(|| rng.u64(..3)),
            keys_only: rng.u32(..8) == 0,
            descending: rng.bool(),
            count: rng.bool(),
        }),
    }
}
