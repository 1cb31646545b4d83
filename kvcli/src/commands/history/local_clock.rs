//! Checks a question by time against this machine's clock. A cluster whose clocks have always been
//! wrong cannot notice that by itself, and a single node has nothing to compare its clock with.

use std::cmp::Ordering;
use std::time::UNIX_EPOCH;

use clerk::internal::{Page, TypedRequest, requests};
use clerk::{At, ClerkError, Index, RangeRead};
use wire::{Query, RejectedReason};

use super::reads::ask;
use crate::command_line::settings::Settings;
use crate::failure::Failure;

/// How far each of the two clocks may be moved to reach the other's answer. Clocks that differ by
/// more than twice as much never agree on a time that they answer differently.
const TOLERANCE_MS: u64 = 1_000;

/// Fails if `request` reads keys as of a time, and they were different at that time by this
/// machine's clock than by the cluster's.
///
/// The cluster counts an age back from its own clock. So the time's age by this machine's clock
/// names the moment that the user means.
pub(crate) fn check(request: &TypedRequest<Page>, settings: &Settings) -> Result<(), Failure> {
    let Some(Query::Range {
        stale, read: read @ RangeRead { at: At::WallMs(wall_ms), .. }, ..
    }) = request.untyped().query()
    else {
        return Ok(());
    };
    let position = |at| {
        let read = RangeRead { at, limit: Some(0), count: false, ..read.clone() };
        ask(requests::range(read, *stale), settings).map(|Page { page, .. }| page.position)
    };
    let began_ms = now_ms();
    let by_cluster = Some(position(At::WallMs(*wall_ms))?);
    // Times before the history and in the future are ordered before and after all positions.
    let bound = |at: At| -> Result<Option<Index>, Failure> {
        match position(at) {
            Err(Failure::Clerk { error: ClerkError::PositionGone { .. }, .. }) => Ok(None),
            Err(Failure::Clerk {
                error: ClerkError::Rejected { reason: RejectedReason::NoSuchPosition },
                ..
            }) => Ok(Some(Index(u64::MAX))),
            found => found.map(Some),
        }
    };
    let by_age = |wall_ms: u64| bound(At::AgeMs(now_ms().saturating_sub(wall_ms)));
    let local = by_age(*wall_ms)?;
    // The age in a slow request names a later moment, so allow for the delays so far.
    let slack_ms = TOLERANCE_MS + now_ms().saturating_sub(began_ms);
    let earlier_ms = wall_ms.saturating_sub(slack_ms);
    let later_ms = wall_ms.saturating_add(slack_ms);
    // Each clock must reach the other's answer within the slack. One of them does so whenever the
    // time is close to a change, however far the clocks are apart.
    let agrees = match by_cluster.cmp(&local) {
        Ordering::Equal => true,
        Ordering::Less => {
            by_age(earlier_ms)? <= by_cluster && local <= bound(At::WallMs(later_ms))?
        }
        Ordering::Greater => {
            by_cluster <= by_age(later_ms)? && bound(At::WallMs(earlier_ms))? <= local
        }
    };
    if agrees {
        return Ok(());
    }
    Err(Failure::Clerk {
        error: ClerkError::Rejected { reason: RejectedReason::UnreliableTime },
        finish: None,
        hint: Some("this machine's clock differs from the cluster's: give an age".into()),
    })
}

fn now_ms() -> u64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_millis().try_into().unwrap_or(u64::MAX)
}
