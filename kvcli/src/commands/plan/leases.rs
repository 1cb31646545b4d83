//! Chooses the lease with which a key comes back, and grants the new leases that a revert needs.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::num::NonZeroU64;
use std::time::Duration;

use clerk::internal::FromAnswer as _;
use clerk::{ClerkError, KeyRecord, LeaseId, NewLease};
use wire::limits::{SESSION_WINDOW, TTL_MS_MAX, TTL_MS_MIN};
use wire::{LeaseOp, LeaseStatus, Op, Written};

use super::step::Step;
use crate::command_line::settings::{Settings, clerk};
use crate::commands::history::diff::Difference;
use crate::failure::{Failure, request_failure};

/// The shortest TTL of a lease that is granted before its keys are written. It must last until
/// then.
const GRANTED_TTL_MIN: Duration = Duration::from_secs(1);

/// A new lease for keys whose old one has ended. Keys with equal replacements share one.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Replacement {
    pub(super) ttl: Duration,
    /// The lease that has ended, or `None` if the user has chosen the TTL for all keys.
    pub(super) of: Option<NonZeroU64>,
}

/// What a revert does about the lease that a key had.
pub(crate) enum Choice {
    /// The key had no lease, or gets the same one again.
    Same,
    Replace(Replacement),
    /// The key has its old value, and a lease that stands for the old one.
    AlreadyBack,
    /// The key's lease has run out, so no time is left to give to it.
    NoTimeLeft,
    /// The key was changed below level 7, so the history does not know the time that it had left.
    TimeUnknown,
}

/// The leases that exist and that the user may see. They are read when they are first needed.
pub(crate) struct LiveLeases<'a> {
    settings: &'a Settings,
    listed: Option<BTreeMap<LeaseId, LeaseStatus>>,
}

impl<'a> LiveLeases<'a> {
    pub(crate) fn new(settings: &'a Settings) -> LiveLeases<'a> {
        LiveLeases { settings, listed: None }
    }

    /// Chooses the lease for the earlier record of a key. `ttl` is the value of `--ttl`.
    pub(crate) fn choose(
        &mut self,
        difference: &Difference,
        ttl: Option<Duration>,
    ) -> Result<Choice, Failure> {
        let Some(earlier @ KeyRecord { lease: Some(lease), .. }) = &difference.after else {
            return Ok(Choice::Same);
        };
        if self.status(*lease)?.is_some_and(|status| status.remaining_ms > 0) {
            return Ok(Choice::Same);
        }
        let same_value = difference.before.as_ref().filter(|now| now.value == earlier.value);
        let newer_lease = same_value.and_then(|now| now.lease);
        let replacement = match (ttl, earlier.remaining_ms) {
            // The key has expired, and its owner has written it again.
            (_, Some(0)) if newer_lease.is_some() => return Ok(Choice::AlreadyBack),
            (Some(ttl), _) => Replacement { ttl, of: None },
            (None, Some(0)) => return Ok(Choice::NoTimeLeft),
            (None, None) => return Ok(Choice::TimeUnknown),
            (None, Some(left_ms)) => {
                let ttl = Duration::from_millis(left_ms.clamp(TTL_MS_MIN, TTL_MS_MAX));
                Replacement { ttl, of: Some(lease.0) }
            }
        };
        let is_back = self.is_granted_for(newer_lease, replacement)?;
        Ok(if is_back { Choice::AlreadyBack } else { Choice::Replace(replacement) })
    }

    /// Returns whether `lease` has the TTL that a revert gives to this replacement.
    pub(super) fn is_granted_for(
        &mut self,
        lease: Option<LeaseId>,
        Replacement { ttl, .. }: Replacement,
    ) -> Result<bool, Failure> {
        let Some(lease) = lease else { return Ok(false) };
        let ttls = [ttl, ttl.max(GRANTED_TTL_MIN)].map(|ttl| ttl.as_millis());
        Ok(self.status(lease)?.is_some_and(|status| ttls.contains(&status.ttl_ms.into())))
    }

    fn status(&mut self, lease: LeaseId) -> Result<Option<LeaseStatus>, Failure> {
        let listed = match &mut self.listed {
            Some(listed) => listed,
            unread @ None => {
                let listed = clerk(self.settings)?.leases().map_err(request_failure)?;
                unread.insert(listed.iter().map(|listed| (listed.lease, listed.item)).collect())
            }
        };
        Ok(listed.get(&lease).copied())
    }
}

/// The new leases of one transaction. A transaction can grant only one itself, so that is the one
/// with the shortest TTL, and the others are granted before it.
pub(super) struct NewLeases(BTreeMap<Replacement, LeaseId>);

impl NewLeases {
    /// Grants the leases for these steps, the longest first. After a failure, it revokes those that
    /// it has granted.
    pub(super) fn grant(steps: &[&Step], settings: &Settings) -> Result<NewLeases, Failure> {
        let mut wanted: BTreeSet<_> =
            steps.iter().filter_map(|step| step.replacement().map(Reverse)).collect();
        wanted.pop_last();
        let grants = wanted.iter().map(|Reverse(Replacement { ttl, .. })| {
            let ttl_ms = ttl.max(&GRANTED_TTL_MIN).as_millis().try_into().unwrap_or(u64::MAX);
            LeaseOp::Grant { ttl_ms }
        });
        let mut granted = Vec::new();
        let outcome = change_leases(&Vec::from_iter(grants), &mut granted, settings);
        let ids = granted.iter().map(|written| LeaseId::granted_at(written.position));
        let leases = NewLeases(wanted.iter().map(|wanted| wanted.0).zip(ids).collect());
        match outcome {
            Ok(()) => Ok(leases),
            Err(failure) => {
                leases.revoke(settings);
                Err(failure)
            }
        }
    }

    /// Returns the lease that a step's put names.
    pub(super) fn of(&self, step: &Step) -> Option<NewLease> {
        let Some(replacement) = step.replacement() else { return step.lease().map(NewLease::from) };
        Some(self.0.get(&replacement).map_or(replacement.ttl.into(), |&granted| granted.into()))
    }

    /// Revokes the leases of a transaction that is known to have written nothing. It ignores
    /// failures, because a lease without keys does no harm, and expires by itself.
    pub(super) fn revoke(self, settings: &Settings) {
        let revokes = self.0.into_values().map(|lease| LeaseOp::Revoke { lease });
        let _ = change_leases(&Vec::from_iter(revokes), &mut Vec::new(), settings);
    }
}

/// Runs these operations, as many at a time as a session allows, and appends their results to
/// `done` until one fails.
fn change_leases(
    ops: &[LeaseOp],
    done: &mut Vec<Written>,
    settings: &Settings,
) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    for some in ops.chunks(usize::try_from(SESSION_WINDOW).expect("a small number")) {
        let mut submit =
            |op: &LeaseOp| clerk.submit(Op::Lease(*op).into(), settings.request_timeout());
        let numbers: Vec<_> = some.iter().map(&mut submit).collect();
        let results: Vec<Result<Written, ClerkError>> = numbers
            .into_iter()
            .map(|number| clerk.wait(number).and_then(Written::from_answer))
            .collect();
        for result in results {
            done.push(result.map_err(request_failure)?);
        }
    }
    Ok(())
}
