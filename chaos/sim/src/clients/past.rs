//! Draws reads of the past, watches, lists, compactions and leases with chosen ids.

use std::num::NonZeroU64;

use clerk::Range;
use clerk::internal::Request;
use fastrand::Rng;
use raft::Index;
use wire::snapshot::Dated;
use wire::{At, EventsRead, HistoryOp, LeaseId, LeaseOp, Op, Query, RangeRead};

/// The only key under a rarely written prefix, whose history must outlast that of busy keys. No
/// other key begins with its first letter.
pub(crate) const QUIET: &[u8] = b"quiet/key";
pub(crate) const QUIET_PREFIX: &[u8] = b"qu";
/// The number of writes of [`QUIET`] in a run.
pub(crate) const QUIET_WRITES: u32 = 2;
/// The smallest size limit of the key history, in bytes, at which the changes of the rarely written
/// key [`QUIET`] must never be dropped.
pub(crate) const QUIET_HISTORY_BYTES: usize = 40_000;

/// Draws one of two client-chosen lease ids, so that requests often collide on them.
pub(crate) fn chosen_lease(rng: &mut Rng) -> LeaseId {
    LeaseId(NonZeroU64::new(u64::MAX - rng.u64(..2)).expect("far above 0"))
}

/// Draws a read of the past, a watch, a list, a change of the history's limits, or a lease grant.
/// `last` is the last entry that any node has applied. Requests that need an admin are drawn only
/// if `may_be_denied` is set.
pub(crate) fn draw(range: Range, last: Dated, may_be_denied: bool, rng: &mut Rng) -> Request {
    let Range { mut from, mut to, limit, keys_only, .. } = range;
    let mut position = recent(last.position, rng);
    match rng.u32(..8) {
        0 | 1 => {
            RangeRead { from, to, .. } = RangeRead::prefix(QUIET_PREFIX);
            position = rng.u64(..=position);
        }
        2 => RangeRead { from, to, .. } = RangeRead::key(format!("h{}", rng.u32(..4))),
        _ => {}
    }
    match rng.u32(u32::from(!may_be_denied)..22) {
        0 if rng.u32(..4) == 0 => Op::History(HistoryOp::SetBudget {
            bytes: rng.u64(..2) * wire::limits::HISTORY_BYTES_MIN,
        })
        .into(),
        0 if rng.bool() => Op::History(HistoryOp::SetAge { age_ms: rng.u64(..3_000) }).into(),
        0 => Op::History(HistoryOp::Compact { position, keep_changes: rng.bool() }).into(),
        1..4 => {
            Op::Lease(LeaseOp::GrantAs { lease: chosen_lease(rng), ttl_ms: rng.u64(300..3_000) })
                .into()
        }
        4 => Request::Read(Query::LeaseKeys { lease: chosen_lease(rng), from: Some(Vec::new()) }),
        5 => Request::Read(match rng.u32(..3) {
            0 if may_be_denied => Query::Backup { part: 0 },
            1 => Query::Leases { after: position },
            _ => Query::Locks { from: b"lock".to_vec(), after: Index(position) },
        }),
        6..10 => {
            let since = (rng.u32(..4) > 0).then_some(Index(position));
            let wait_ms = rng.bool().then_some(1_000);
            let read = EventsRead {
                from,
                to,
                since,
                cursor: None,
                keys_only,
                previous_values: rng.bool(),
                brief: rng.u32(..4) == 0,
                wait_ms,
                bytes_max: (rng.u32(..4) == 0).then(|| rng.u32(..2_000)),
            };
            let user = position.is_multiple_of(4).then(|| super::hostile::OTHERS.to_owned());
            Request::Read(Query::events(read, user))
        }
        _ => {
            let age_ms = rng.u64(..2_000);
            let time = At::WallMs(last.wall_ms.saturating_sub(rng.u64(..2_000)));
            let at = [At::Now, At::AgeMs(age_ms), time, time]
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
            Request::Read(Query::Range { read, stale: rng.bool(), view: rng.u32(..8) == 0 })
        }
    }
}

pub(super) fn recent(last: Index, rng: &mut Rng) -> u64 {
    let most = 2 << rng.u32(..6);
    last.0.saturating_sub(rng.u64(..most))
}
