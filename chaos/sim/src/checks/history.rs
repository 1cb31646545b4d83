//! Compares the results of calls with the applied writes: at once where that is possible, and as a
//! history at the end.

use std::collections::BTreeMap;

use checker::{Answer as RecordedAnswer, Call as RecordedCall, History, Op};
use clerk::{Answer, ClerkError, Range, Reason, Request};
use raft::Index;
use wire::client::{WriteOutcome, Written};
use wire::command::Command;
use wire::limits::{LEN_MAX_BELOW_LEVEL_5, VALUES_LEN_MAX};
use wire::{
    ClaimState, Condition, Expect, KeyWrite, LeaseId, LeaseOp, LockOp, Op as Write, RejectedReason,
    Transaction,
};

use crate::checks::ledger::{Identity, Ledger, own_ttl_ms, timeless};
use crate::checks::pages::{expected, first_difference};
use crate::checks::past;
use crate::checks::watches;
use crate::clients::bank;
use crate::clients::clerks::Call;
use crate::clients::contents::{STROKE, as_read, shorten};
use crate::clients::operator::is_impossible;
use crate::clients::workload::LEASED;
use crate::faults::effects::Effect;
use crate::report::failure::must;
use crate::report::words::{Named, ShowWritten, instead, tried};
use crate::world::World;
use crate::world::event::{Due, Event};

/// The delay before the last write is repeated, if it has failed.
const LAST_WRITE_AGAIN_US: u64 = 100_000;

/// No client writes this value: a compare-and-swap that expects it always fails.
const NEVER_WRITTEN: &[u8] = b"never written";

/// A request has reached a node.
pub(crate) fn note_request(world: &mut World, request: &wire::Request<'_>) {
    if let wire::Request::Write { command } = request
        && let Ok(Command::Write { call, .. }) = Command::decode(command)
    {
        let is_first = world.clerks.asked.insert((call.session, call.seq));
        world.report.retries += u64::from(!is_first);
    }
}

/// A call has ended. It may still be resumed.
pub(crate) fn note_outcome(world: &mut World, place: usize) {
    let call = &mut world.clerks.calls[place];
    call.fenced_at = match &call.outcome {
        Some(Ok(Answer::Written(written))) => Some(written.position),
        Some(Ok(Answer::Transacted(done))) => Some(done.position),
        // Its session has been evicted, so no earlier call of the session can take effect any more.
        Some(Err(ClerkError::Unknown { resume: None, .. })) => {
            Some(world.clerks.ledger.last_index())
        }
        _ => None,
    };
    if call.resumed() {
        world.report.settled += u64::from(matches!(call.outcome, Some(Ok(_))));
        world.report.expired +=
            u64::from(matches!(call.outcome, Some(Err(ClerkError::Unknown { resume: None, .. }))));
    }
    check_forgotten(world, place);
    let call = &world.clerks.calls[place];
    let (ledger, report) = (&world.clerks.ledger, &mut world.report);
    let workload = &world.plan.workload;
    let may_be_cut = ledger.is_history_cut
        || workload.bounds.history_bytes_max < node::limits::HISTORY_BYTES_DEFAULT
        || workload.long_value_len_max.is_some();
    report.calls += 1;
    match call.outcome.as_ref().expect("it is over") {
        Ok(Answer::Written(written)) => {
            report.acknowledged += 1;
            check_write(call, written, ledger);
            report.committed += u64::from(written.outcome == WriteOutcome::Committed);
            report.checks_failed +=
                u64::from(matches!(written.outcome, WriteOutcome::CheckFailed(_)));
            if granted_ttl_ms(&call.request).is_some()
                && matches!(
                    written.outcome,
                    WriteOutcome::Done
                        | WriteOutcome::Waiting
                        | WriteOutcome::Swapped
                        | WriteOutcome::Committed
                )
            {
                world.clerks.asks.granted(LeaseId::granted_at(written.position));
            }
            if let Some(Write::Lease(LeaseOp::GrantAs { lease, .. })) = call.request.op() {
                world.clerks.asks.granted(lease);
            }
            if matches!(call.request.op(), Some(Write::Lock(LockOp::Claim { .. }))) {
                world.clerks.asks.claimed(written.position);
            }
            for key in call.request.op().map(|op| op.keys()).unwrap_or_default() {
                report.longest_key = report.longest_key.max(key.len());
                let value = ledger
                    .value_at(key, written.position)
                    .map(|value| (&value.value[..], value.version));
                report.longest_value =
                    report.longest_value.max(value.map_or(0, |(value, _)| value.len()));
                world.clerks.asks.saw(key, value);
            }
        }
        Ok(Answer::Value { value, position } | Answer::StaleValue { value, position, .. }) => {
            report.reads += 1;
            let (Request::Get { key } | Request::GetStale { key }) = &call.request else {
                panic!("a value answers a get: {:?}", call.request)
            };
            let known = ledger.value_at(key, *position);
            must!(
                value.clone().map(timeless).as_ref() == known,
                "a read shows the state at its position",
                "{call}, found at {position} {}",
                instead(value.as_ref(), known)
            );
            report.longest_value =
                report.longest_value.max(value.as_ref().map_or(0, |value| value.value.len()));
            world
                .clerks
                .asks
                .saw(key, value.as_ref().map(|value| (&value.value[..], value.version)));
        }
        Ok(Answer::Page { page, .. }) => {
            report.scans += 1;
            let shown =
                page.items.iter().map(|item| (&item.key[..], &item.value[..], item.version));
            let differs = match &call.request {
                Request::Scan(range) => {
                    first_difference(shown, expected(range, page.position, ledger))
                }
                Request::GetMany { keys, .. } => {
                    let value = |key: &'_ Vec<u8>| {
                        ledger
                            .value_at(key, page.position)
                            .map(|value| (value.value.clone(), value.version))
                    };
                    let known: Vec<_> =
                        keys.iter().filter_map(|key| Some((key, value(key)?))).collect();
                    first_difference(
                        shown,
                        known
                            .iter()
                            .map(|(key, (value, version))| (&key[..], &value[..], *version)),
                    )
                }
                other => panic!("a page answers a scan: {other:?}"),
            };
            must!(
                differs.is_none(),
                "a scan shows the state at its position",
                "{call}, at {}: {}",
                page.position,
                differs.unwrap_or_default()
            );
            if let Request::GetMany { keys, .. } = &call.request {
                for key in keys {
                    world.clerks.asks.saw(
                        key,
                        ledger
                            .value_at(key, page.position)
                            .map(|value| (&value.value[..], value.version)),
                    );
                }
                let has_all_accounts = bank::accounts().eq(keys.iter().cloned());
                let wrong = has_all_accounts
                    .then(|| bank::wrong_total(page.items.iter().map(|item| &item.value[..])))
                    .flatten();
                must!(
                    wrong.is_none(),
                    "transfers keep the total",
                    "{call}, at {}: {}",
                    page.position,
                    wrong.unwrap_or_default()
                );
            }
        }
        Ok(Answer::Transacted(done)) => {
            report.acknowledged += 1;
            report.full_transactions += 1;
            check_write(call, &done.written(), ledger);
            past::check_transacted(call, done, ledger);
            must!(
                done.reads.is_some() || may_be_cut,
                "the history keeps what fits its budget",
                "{call}: its reads are gone"
            );
        }
        Ok(Answer::Range(page)) => {
            report.old_reads += 1;
            past::check_range(call, page, ledger);
        }
        Ok(Answer::Events(page)) => past::check_events(call, page, ledger),
        Ok(Answer::LeaseKeys(page)) => {
            let lease = page.status.as_ref().map(|status| status.lease);
            let records = ledger
                .records_at(page.revision)
                .into_values()
                .filter(|record| lease.is_some() && record.lease == lease);
            let keys = records
                .map(|record| record.key)
                .filter(|key| past::is_within(key, b"", page.rest.as_deref()));
            must!(keys.eq(page.keys.iter().cloned()), "a lease lists its keys", "{call}: {page:?}");
        }
        Err(ClerkError::Denied { .. }) if matches!(call.request.op(), Some(Write::History(_))) => {}
        Ok(Answer::Transferred { .. }) => report.effects[Effect::LeaderTransferred] += 1,
        Ok(Answer::Changed { .. }) if matches!(call.request, Request::PinLevel { .. }) => {
            report.effects[Effect::LevelPinned] += 1
        }
        Ok(Answer::Changed { .. }) => must!(
            !is_impossible(&call.request),
            "an impossible change of the members is refused",
            "{call}"
        ),
        Err(ClerkError::Declined { .. }) => {
            report.effects[Effect::ChangeRefused] += u64::from(is_impossible(&call.request))
        }
        Ok(Answer::Changes { position, changes }) => {
            report.changes += changes.len() as u64;
            watches::check(call, *position, changes, ledger);
        }
        Err(ClerkError::PositionGone { oldest }) => {
            report.positions_gone += 1;
            let is_early = ledger.history_from.is_none_or(|from| *oldest <= from)
                || ledger.renumbered_at.contains(oldest);
            must!(
                is_early || may_be_cut,
                "the history keeps what fits its budget",
                "{call}: it begins at {oldest}"
            );
        }
        Ok(Answer::Claim(state)) => {
            let Request::WaitLock { name, token, .. } = &call.request else {
                panic!("it answers who waits for a lock: {:?}", call.request)
            };
            let holds = ledger.leases().and_then(|leases| leases.holds(name, *token));
            // Once it holds the lock, it does so until it ends.
            let is_true = match state {
                ClaimState::Held => holds != Some(false),
                ClaimState::Ended => holds.is_none(),
                ClaimState::Waiting | ClaimState::Unwanted => true,
            };
            must!(
                is_true,
                "a lock has the holder that is named",
                "{call}: {state:?}, and it is {holds:?}"
            );
        }
        Ok(
            Answer::Status(_)
            | Answer::Leases { .. }
            | Answer::Locks { .. }
            | Answer::Users(_)
            | Answer::Caller { .. }
            | Answer::Backup { .. },
        ) => {}
        Err(ClerkError::Unknown { .. }) => {
            report.unknown += 1;
            // The operator may switch off a removed node that has just taken the write. A session
            // that began at its old state may have expired.
            if world.last_write == Some(place) && world.member_change.is_some() {
                report.last_writes_lost += 1;
                world.after(LAST_WRITE_AGAIN_US, Event::Clerks(Due::LastWrite));
            }
        }
        Err(
            ClerkError::NotDone { .. }
            | ClerkError::ScanLost { .. }
            | ClerkError::Conflict { .. }
            | ClerkError::BufferLost { .. },
        ) => {
            report.not_done += 1;
            if world.last_write == Some(place) {
                world.after(LAST_WRITE_AGAIN_US, Event::Clerks(Due::LastWrite));
            }
        }
        Err(ClerkError::Rejected { reason: RejectedReason::ValueTooLong }) => {
            report.too_long += 1;
            let Some(Write::Append { key, value }) = call.request.op() else {
                panic!("it was not too long when it was sent: {call}")
            };
            let longest = ledger.longest(key);
            must!(
                LEN_MAX_BELOW_LEVEL_5 < longest + value.len(),
                "only values that would be too long are refused as too long",
                "{call}: {longest} bytes were there"
            );
        }
        Err(ClerkError::Rejected { reason: RejectedReason::TooLarge }) => {
            let Request::GetMany { keys, .. } = &call.request else {
                panic!("it was not too large when it was sent: {call}")
            };
            let longest: usize = keys.iter().map(|key| ledger.longest(key)).sum();
            must!(
                VALUES_LEN_MAX < longest,
                "only values that are too large together are refused",
                "{call}: at most {longest} bytes"
            );
        }
        Err(ClerkError::Rejected { reason: RejectedReason::Level }) => {
            let is_new = call.request.op().is_some_and(|op| op.level() > 1)
                || matches!(call.request, Request::Range { .. } | Request::Events(_));
            must!(is_new, "only an operation above the level is refused because of it", "{call}");
        }
        Err(error) => {
            panic!("nothing that is asked here should end so: {error}")
        }
    }
}

/// A lease has ended by itself: its whole time must have passed since the last renewal that
/// succeeded was requested.
pub(crate) fn check_timed_out(world: &World, lease: LeaseId) {
    let fastest_permille =
        world.plan.clocks.iter().map(|clock| clock.rate_permille).max().unwrap_or(1_000);
    for call in &world.clerks.calls {
        let Some(Ok(Answer::Written(written))) = &call.outcome else { continue };
        let grants = LeaseId::granted_at(written.position) == lease;
        let ttl_ms = match call.request.op() {
            _ if grants => granted_ttl_ms(&call.request),
            Some(Write::Lease(LeaseOp::Keep { lease: kept }))
                if kept == lease && written.outcome == WriteOutcome::Done =>
            {
                ttl_ms(world, lease)
            }
            _ => None,
        };
        let is_lost = call
            .identities
            .iter()
            .all(|identity| world.clerks.ledger.possible_effect(identity).is_none());
        let Some(ttl_ms) = ttl_ms.filter(|_| !is_lost) else { continue };
        let passed_us = world.now_us - call.called_us;
        must!(
            ttl_ms * 1_000_000 <= passed_us * fastest_permille,
            "a lease never ends early",
            "lease {lease} of {ttl_ms} ms has ended {passed_us} us after {call}"
        );
    }
}

/// The time of a lease that a clerk has got.
fn ttl_ms(world: &World, lease: LeaseId) -> Option<u64> {
    world.clerks.calls.iter().find_map(|call| match &call.outcome {
        Some(Ok(Answer::Written(written))) if LeaseId::granted_at(written.position) == lease => {
            granted_ttl_ms(&call.request)
        }
        _ => None,
    })
}

/// A client may be told that a call can never be settled only if its session has been evicted, or
/// if a fence follows the call.
fn check_forgotten(world: &World, place: usize) {
    let call = &world.clerks.calls[place];
    let Some(Err(ClerkError::Unknown { resume: None, endpoints })) = &call.outcome else { return };
    if call.request.op().is_none() {
        return; // a request of an operator has no session
    }
    let is_forgotten = endpoints.iter().any(|tried| tried.reason == Reason::SessionExpired);
    let is_of =
        |(session, _): Identity| call.identities.iter().any(|identity| identity.0 == session);
    let is_fenced = || world.clerks.calls.iter().filter_map(|other| other.fence).any(is_of);
    must!(
        is_forgotten || is_fenced(),
        "a call can be settled until its session is evicted",
        "{call}: {}",
        tried(endpoints)
    );
}

/// The time of the lease that this call grants.
fn granted_ttl_ms(request: &Request) -> Option<u64> {
    match request.op()? {
        Write::Lease(LeaseOp::Grant { ttl_ms }) => Some(ttl_ms),
        op => own_ttl_ms(&op),
    }
}

fn is_leased(key: &[u8]) -> bool {
    key.starts_with(LEASED)
}

/// A result "done" must match the client's own write, as it was applied.
fn check_write(call: &Call, written: &Written, ledger: &Ledger) {
    let at = written.position;
    let identity = ledger.identity_at(at);
    let is_own = identity.is_some_and(|identity| call.identities.contains(&identity));
    must!(
        is_own,
        "a reply belongs to its call",
        "{call} was answered with the result of the entry at {at}, {}",
        identity.map_or("which is no write".into(), |identity| Named(identity).to_string())
    );
    let Some(op) = call.request.op() else {
        panic!("a read was answered as a write: {:?}", call.request)
    };
    let expected = ledger.txns.get(&at).filter(|_| matches!(op, Write::Txn { .. }));
    if let (Some(Ok(effect)), WriteOutcome::WriteFailed { error, .. }) = (expected, written.outcome)
    {
        must!(
            error == wire::client::WriteError::PositionGone,
            "a possible transaction is not refused",
            "{call}: {error:?} instead of {effect:?}"
        );
    }
    let changed = if let (Some(Ok(effect)), WriteOutcome::Decided { .. }) =
        (expected, written.outcome)
    {
        !effect.changes.is_empty()
    } else if let Write::History(_) = op {
        false
    } else {
        use WriteOutcome::{Committed, Deleted, DeletedMany, Done, Incremented, Swapped, Waiting};
        matches!(
            written.outcome,
            Done | Waiting | Deleted | Swapped | Incremented(_) | Committed | DeletedMany(1..)
        )
    };
    let effect = identity.and_then(|identity| ledger.possible_effect(&identity));
    must!(
        effect.is_some() == changed,
        "a reply reports what happened",
        "{call}: {}, and it took effect {}",
        ShowWritten(written),
        effect.map_or("never".into(), |at| format!("at {at}"))
    );
    // The checker does not support compare-and-swap by version, so a wrong refusal is found here.
    if let Write::Cas { key, expect: Expect::Version(version), .. } = op {
        let found = ledger.value_at(key, Index(at.0 - 1)).map_or(0, |value| value.version);
        must!(
            changed == (found == version),
            "a reply reports what happened",
            "{call}: {}, and found version {found}",
            ShowWritten(written)
        );
        must!(
            !changed || written.version == version + 1,
            "a reply reports what happened",
            "{call}: {}",
            ShowWritten(written)
        );
    }
    let Some(key) = op.key() else { return };
    if let WriteOutcome::Incremented(sum) = written.outcome {
        let is_told =
            ledger.value_at(key, at).is_some_and(|value| value.value == sum.to_string().as_bytes());
        must!(
            is_told,
            "a reply reports what happened",
            "{call}: {}, and not the sum",
            ShowWritten(written)
        );
    }
    let version = ledger.value_at(key, at).map_or(0, |value| value.version);
    must!(
        version == written.version,
        "a reply reports what happened",
        "{call}: {}, and left version {version}",
        ShowWritten(written)
    );
}

/// All calls as operations. With a ledger, a write of unknown outcome gets the position at which it
/// was applied, or is left out if it was not. Without one the history holds only what the clients
/// know.
pub(crate) fn history(calls: &[Call], ledger: Option<&Ledger>) -> History {
    let mut history = History::new();
    // The end of a lease deletes keys, and new keys begin above the versions of deleted ones. The
    // checker cannot know that; the ledger does.
    let has_leases = calls
        .iter()
        .any(|call| call.request.op().is_some_and(|op| op.keys().into_iter().any(is_leased)));
    let is_renumbered = ledger.is_some_and(|ledger| !ledger.renumbered_at.is_empty());
    for mut operation in calls.iter().filter_map(|call| operation(call, ledger)) {
        operation.version = operation.version.filter(|_| !has_leases && !is_renumbered);
        history.push(operation).expect("an operation that can be");
    }
    history
}

fn operation(call: &Call, ledger: Option<&Ledger>) -> Option<Op> {
    let effect =
        call.identities.iter().find_map(|identity| Some((*identity, ledger?.effect(identity)?)));
    let returned_ns = call.returned_us.map(|at_us| at_us * 1_000);
    let op =
        |asked| Op::new(1_000 * call.clerk + call.unknown_count, asked, call.called_us * 1_000);
    let write = call.request.op();
    match write {
        Some(
            Write::PutLeased { .. }
            | Write::DeletePrefix { .. }
            | Write::Lease(_)
            | Write::Lock(_)
            | Write::User(_)
            | Write::Txn { .. }
            | Write::History(_),
        ) => return None,
        Some(Write::Transaction(transaction))
            if transaction.writes().all(|write| is_leased(write.key())) =>
        {
            return None;
        }
        _ => {}
    }
    let mut op = match (&call.request, call.outcome.as_ref()) {
        (
            Request::GetStale { .. }
            | Request::GetMany { stale: true, .. }
            | Request::Scan(Range { stale: true, .. } | Range { keys_only: true, .. })
            | Request::ScanNext { .. }
            | Request::Watch { .. }
            | Request::Status { .. }
            | Request::ChangeMembers(_)
            | Request::TransferLeader { .. }
            | Request::PinLevel { .. }
            | Request::Leases { .. }
            | Request::WaitLock { .. }
            | Request::Locks { .. }
            | Request::Range { .. }
            | Request::Events(_)
            | Request::LeaseKeys { .. }
            | Request::Users
            | Request::Backup { .. }
            | Request::WhoAmI,
            _,
        ) => return None,
        (Request::Get { key }, _) if is_leased(key) => return None,
        (Request::Scan(_), Some(Ok(Answer::Page { page, .. })))
            if page.items.iter().any(|item| {
                is_leased(&item.key) || item.key.starts_with(crate::clients::hostile::PREFIX)
            }) =>
        {
            return None;
        }
        (Request::Get { key }, Some(Ok(Answer::Value { value, position }))) => {
            let answer =
                RecordedAnswer::Value(value.as_ref().map(|value| as_read(key, &value.value)));
            let version = value.as_ref().map_or(0, |value| value.version);
            Op {
                version: Some(version),
                ..op(RecordedCall::Get { key: shorten(key) })
                    .ok(returned_ns?, answer)
                    .at(position.0)
            }
        }
        (Request::Scan(range), Some(Ok(Answer::Page { page, .. }))) => {
            let asked = RecordedCall::Scan {
                from: Some(shorten(&range.from)),
                to: range.to.as_deref().map(shorten),
                limit: range.limit,
            };
            let items = page
                .items
                .iter()
                .map(|item| (shorten(&item.key), as_read(&item.key, &item.value)))
                .collect();
            op(asked).ok(returned_ns?, RecordedAnswer::List(items)).at(page.position.0)
        }
        (Request::GetMany { keys, .. }, Some(Ok(Answer::Page { page, .. }))) => {
            let items: BTreeMap<_, _> = page
                .items
                .iter()
                .map(|item| (shorten(&item.key), as_read(&item.key, &item.value)))
                .collect();
            let asked =
                RecordedCall::GetMany { keys: keys.iter().map(|key| shorten(key)).collect() };
            op(asked)
                .ok(returned_ns?, RecordedAnswer::List(items.into_iter().collect()))
                .at(page.position.0)
        }
        (Request::Get { .. } | Request::GetMany { .. } | Request::Scan(_), _) => return None,
        (_, Some(Ok(Answer::Written(written))))
            if let Some(Write::Transaction(transaction)) = write =>
        {
            let failed = if let WriteOutcome::CheckFailed(check) = written.outcome {
                Some(usize::from(check))
            } else {
                None
            };
            let asked = transaction_asked(transaction, failed, ledger);
            match (&asked, written.outcome) {
                (_, WriteOutcome::Committed) => {
                    op(asked).ok(returned_ns?, RecordedAnswer::Done).at(written.position.0)
                }
                (RecordedCall::Transaction { checks, .. }, WriteOutcome::CheckFailed(_)) => {
                    let last = checks.len() - 1;
                    op(asked)
                        .ok(returned_ns?, RecordedAnswer::CheckFailed(last))
                        .at(written.position.0)
                }
                // a value would have been too long, or a lease has ended
                _ => op(asked).fail(returned_ns?),
            }
        }
        (request, Some(Ok(Answer::Written(written)))) => {
            let done = written.outcome;
            let answer = match write? {
                Write::Delete { .. } => RecordedAnswer::Flag(done == WriteOutcome::Deleted),
                Write::Cas { expect: Expect::Version(_), .. } if done == WriteOutcome::Swapped => {
                    RecordedAnswer::Done
                }
                Write::Cas { .. } => RecordedAnswer::Flag(done == WriteOutcome::Swapped),
                _ => RecordedAnswer::Done,
            };
            let asked = asked(request, done == WriteOutcome::Swapped, ledger);
            Op {
                version: Some(written.version),
                ..op(asked).ok(returned_ns?, answer).at(written.position.0)
            }
        }
        (request, Some(Err(ClerkError::NotDone { .. } | ClerkError::Rejected { .. }))) => {
            op(asked(request, false, ledger)).fail(returned_ns?)
        }
        (request, _) => match effect {
            Some((_, index)) => op(asked(request, true, ledger)).at(index.0),
            None if ledger.is_none() => op(asked(request, true, ledger)),
            None => op(asked(request, false, ledger)).fail(call.called_us * 1_000),
        },
    };
    let identity = effect.map(|(identity, _)| identity).or(call.identities.last().copied());
    op.session = identity.map(|(session, _)| format!("{:032x}", session.0).as_str().into());
    op.seq = identity.map(|(_, seq)| seq);
    op.node = call.node.map(|node| (node as u64 + 1).into());
    Some(op)
}

/// A write as an operation of the checker, which does not support compare-and-swap by version. A
/// successful one becomes a put with a checked version; a failed one becomes a compare-and-swap
/// that expects a value which no client writes.
fn asked(request: &Request, swapped: bool, ledger: Option<&Ledger>) -> RecordedCall {
    let write = request.op().unwrap_or_else(|| panic!("no valid write: {request:?}"));
    if let Write::Transaction(transaction) = write {
        return transaction_asked(transaction, None, ledger);
    }
    let key = shorten(write.key().expect("it writes one key"));
    match write {
        Write::Append { value, .. } => RecordedCall::Append { key, value: shorten(value) },
        Write::Delete { .. } => RecordedCall::Delete { key },
        Write::Incr { .. } => RecordedCall::Append { key, value: STROKE.to_vec() },
        Write::Cas { expect: Expect::Absent, value, .. } => {
            RecordedCall::Cas { key, expect: None, value: shorten(value) }
        }
        Write::Cas { expect: Expect::Value(expect), value, .. } => {
            RecordedCall::Cas { key, expect: Some(shorten(expect)), value: shorten(value) }
        }
        Write::Cas { expect: Expect::Version(_), value, .. } if !swapped => {
            RecordedCall::Cas { key, expect: Some(NEVER_WRITTEN.to_vec()), value: shorten(value) }
        }
        Write::Put { value, .. } | Write::Cas { value, .. } => {
            RecordedCall::Put { key, value: shorten(value) }
        }
        other => panic!("the checker does not know {other:?}"),
    }
}

/// A transaction as an operation of the checker, which only compares values, and does not see keys
/// with leases. The ledger knows the value of a version; other conditions are left out. `failed`:
/// the check that did not hold; it becomes the last one.
fn transaction_asked(
    transaction: Transaction<'_>,
    failed: Option<usize>,
    ledger: Option<&Ledger>,
) -> RecordedCall {
    let expected = |key: &[u8], condition: Condition<'_>| match condition {
        Condition::Absent => Some(None),
        Condition::Value(value) => Some(Some(as_read(key, value))),
        Condition::Version(version) => {
            ledger?.with_version(key, version).map(|value| Some(as_read(key, value)))
        }
        Condition::AbsentSince(_)
        | Condition::Present
        | Condition::UnchangedSince(_)
        | Condition::Locked(_) => None,
    };
    let mut checks = Vec::new();
    for (number, check) in
        transaction.checks().enumerate().take(failed.map_or(usize::MAX, |failed| failed + 1))
    {
        let expected = expected(check.key, check.condition)
            .or_else(|| (failed == Some(number)).then(|| Some(NEVER_WRITTEN.to_vec())));
        checks.extend(expected.map(|value| (shorten(check.key), value)));
    }
    let write = |write: KeyWrite<'_>| {
        let key = shorten(write.key());
        match write {
            KeyWrite::Put { value, .. } | KeyWrite::PutLeased { value, .. } => {
                RecordedCall::Put { key, value: shorten(value) }
            }
            KeyWrite::Append { value, .. } => RecordedCall::Append { key, value: shorten(value) },
            KeyWrite::Delete { .. } => RecordedCall::Delete { key },
            KeyWrite::Incr { .. } => RecordedCall::Append { key, value: STROKE.to_vec() },
        }
    };
    RecordedCall::Transaction {
        checks,
        writes: transaction.writes().filter(|write| !is_leased(write.key())).map(write).collect(),
    }
}
