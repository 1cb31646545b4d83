//! Compares the results of calls with the applied writes: at once where that is possible, and as a
//! recording at the end.

use std::collections::BTreeMap;

use checker::{Answer as RecordedAnswer, Call as RecordedCall, Op, Recording};
use clerk::internal::Request;
use clerk::{At, ClerkError, KeyRecord, Reason};
use raft::Index;
use wire::client::{WriteOutcome, Written};
use wire::command::Command;
use wire::limits::{VALUE_LEN_MAX, VALUES_LEN_MAX};
use wire::{
    ClaimState, Compare, Condition, LeaseId, LeaseOp, Query, RejectedReason, Reply, Step, Txn,
    Write, WriteError,
};

use crate::checks::ledger::{Ledger, SessionSeq, own_ttl_ms};
use crate::checks::lists;
use crate::checks::pages;
use crate::checks::past;
use crate::checks::watches;
use crate::clients::bank;
use crate::clients::clerks::Call;
use crate::clients::contents::{STROKE, as_read, shorten};
use crate::clients::operator::is_impossible;
use crate::clients::past::{QUIET_HISTORY_BYTES, QUIET_PREFIX};
use crate::clients::workload::{LEASED, RequestGenerator, Workload};
use crate::faults::effects::Effect;
use crate::report::Report;
use crate::report::failure::must;
use crate::report::words::{ShowWriteId, ShowWritten, tried};
use crate::world::World;
use crate::world::event::{Due, Event};

/// The delay before the final write of a run is retried, if it has failed.
const LAST_WRITE_AGAIN_US: u64 = 100_000;

/// A value that no client writes, so that a compare-and-swap that expects it always fails.
const NEVER_WRITTEN: &[u8] = b"never written";

/// Counts a request that reaches a node as a retry, if it is a write that any node has received
/// before.
pub(crate) fn note_request(world: &mut World, request: &wire::Request<'_>) {
    if let wire::Request::Write { command } = request
        && let Ok(Command::Write { write_id, .. }) = Command::decode(command)
    {
        let is_first = world.clerks.received_writes.insert((write_id.session, write_id.seq));
        world.report.retries += u64::from(!is_first);
    }
}

/// Counts the outcome of a finished client request, and checks it against the reference model
/// (`Ledger`). A write of unknown outcome may still be resumed afterwards.
pub(crate) fn note_outcome(world: &mut World, call_index: usize) {
    note_resumed(world, call_index);
    check_forgotten(world, call_index);
    world.report.calls += 1;
    let call = &world.clerks.calls[call_index];
    let mut judge = Judge {
        call,
        ledger: &world.clerks.ledger,
        workload: &world.plan.workload,
        generator: &mut world.clerks.generator,
        report: &mut world.report,
    };
    match call.outcome.as_ref().expect("it is over") {
        Ok(reply) => judge.check_reply(reply),
        // A read by time may be refused if some wall clock is wrong.
        Err(ClerkError::Rejected { reason: RejectedReason::UnreliableTime })
            if world.hosts.iter().any(|host| host.clock.wall_us(world.now_us) != world.now_us) => {}
        // A node that has heard no other clock cannot count an age.
        Err(ClerkError::Rejected { reason: RejectedReason::UnreliableTime })
            if matches!(
                call.request.query(),
                Some(Query::Range { stale: true, read, .. })
                    if matches!(read.at, wire::At::AgeMs(_))
            ) => {}
        // After an outage, the first label of a shortened history looks like that of a wrong clock.
        Err(ClerkError::Rejected { reason: RejectedReason::UnreliableTime })
            if judge.history_may_be_cut() && judge.ledger.has_lost_a_second(world.now_us) => {}
        Err(ClerkError::Unknown { .. }) => note_unknown(world, call_index),
        Err(
            ClerkError::NotDone { .. }
            | ClerkError::ScanLost { .. }
            | ClerkError::Conflict { .. }
            | ClerkError::BufferLost { .. },
        ) => note_not_done(world, call_index),
        Err(error) => judge.check_refusal(error),
    }
}

/// Counts how a resumed write has ended. For any finished write it also sets `fenced_at`, the log
/// position after which a resumed bulk load allows none of its earlier writes.
fn note_resumed(world: &mut World, call_index: usize) {
    let call = &mut world.clerks.calls[call_index];
    call.fenced_at = match &call.outcome {
        Some(Ok(Reply::Written(written))) => Some(written.position),
        Some(Ok(Reply::Transacted { written, .. })) => Some(written.position),
        // Its session has been evicted, so no earlier write of the session can take effect any
        // more.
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
}

/// Counts a client request whose outcome is unknown. If it is the run's final write, schedules a
/// retry.
fn note_unknown(world: &mut World, call_index: usize) {
    world.report.unknown += 1;
    // An attempt can get lost even now: the operator may switch off a removed node that has just
    // taken it, or the leader may hold it during a transfer to an impaired node. Meanwhile the
    // session may expire.
    if world.last_write == Some(call_index) {
        world.report.last_writes_lost += 1;
        world.after(LAST_WRITE_AGAIN_US, Event::Clerks(Due::LastWrite));
    }
}

/// Counts a client request that had no effect. If it is the run's final write, schedules a retry.
fn note_not_done(world: &mut World, call_index: usize) {
    world.report.not_done += 1;
    if world.last_write == Some(call_index) {
        world.after(LAST_WRITE_AGAIN_US, Event::Clerks(Due::LastWrite));
    }
}

/// A finished client request, with the simulation state that is needed to check and count its
/// outcome.
struct Judge<'a> {
    call: &'a Call,
    ledger: &'a Ledger,
    workload: &'a Workload,
    generator: &'a mut RequestGenerator,
    report: &'a mut Report,
}

impl Judge<'_> {
    fn check_reply(&mut self, reply: &Reply) {
        let Judge { call, ledger, .. } = *self;
        match reply {
            Reply::Written(written) => {
                self.check_written(written);
                self.remember_written(written);
            }
            Reply::Transacted { written, reads } => {
                self.check_transacted(written, reads.as_deref())
            }
            Reply::Records { position, records, .. } => self.check_get(*position, records),
            Reply::Range(page) => {
                self.report.scans += 1;
                self.report.old_reads += u64::from(matches!(
                    call.request.query(),
                    Some(Query::Range { view: false, .. })
                ));
                pages::check_range(call, page, ledger);
            }
            Reply::Events(page) => {
                self.report.changes += page.events.len() as u64;
                watches::check(call, page, ledger);
            }
            Reply::LeaseKeys(page) => self.check_lease_keys(page),
            Reply::Claim { state, .. } => self.check_claim(*state),
            Reply::Leases { .. } | Reply::Locks { .. } | Reply::Backup(_) => {
                self.report.lists += 1;
                lists::check(call, reply, ledger);
            }
            Reply::Transferred { .. } => self.report.effects[Effect::LeaderTransferred] += 1,
            Reply::Changed { .. } if matches!(call.request, Request::PinLevel { .. }) => {
                self.report.effects[Effect::LevelPinned] += 1
            }
            Reply::Changed { .. } => must!(
                !is_impossible(&call.request),
                "an impossible membership change must be refused",
                "{call}"
            ),
            // It was checked when the node sent it.
            Reply::Log(_) => {}
            Reply::Status(_) | Reply::Users { .. } | Reply::Caller { .. } => {}
            other => panic!("{call} has finished with {other:?}, which is no result"),
        }
    }

    /// Checks that the cluster had a reason to refuse the request. Panics on any other error.
    fn check_refusal(&mut self, error: &ClerkError) {
        let call = self.call;
        match error {
            // These requests need an admin, which the clerks are not in runs with users.
            ClerkError::Denied { .. }
                if matches!(call.request.op(), Some(wire::Op::History(_)))
                    || matches!(call.request.query(), Some(Query::Backup { .. })) => {}
            ClerkError::Declined { .. } => {
                self.report.effects[Effect::ChangeRefused] +=
                    u64::from(is_impossible(&call.request))
            }
            ClerkError::PositionGone { oldest } => self.check_position_gone(*oldest),
            // Another leader's clock is far behind.
            ClerkError::Rejected { reason: RejectedReason::NoSuchPosition }
                if let Some(Query::Range { read, .. }) = call.request.query()
                    && let At::WallMs(_) = read.at => {}
            ClerkError::Rejected { reason: RejectedReason::ValueTooLong } => {
                self.check_value_too_long()
            }
            // The cluster is pinned, or not upgraded yet.
            ClerkError::Rejected { reason: RejectedReason::Level }
                if call.request.op().is_some_and(|op| op.decoded().level() > wire::LEVEL_MIN)
                    || matches!(call.request.query(), Some(Query::EventsBy { .. })) => {}
            ClerkError::Rejected { reason: RejectedReason::TooLarge } => self.check_get_too_large(),
            _ => panic!("a request failed with an unexpected error: {error}"),
        }
    }

    fn check_written(&mut self, written: &Written) {
        let Judge { call, ledger, .. } = *self;
        self.report.acknowledged += 1;
        check_write(call, written, None, self.history_may_be_cut(), ledger);
        self.report.committed += u64::from(matches!(written.outcome, WriteOutcome::Decided { .. }));
        self.report.checks_failed +=
            u64::from(matches!(written.outcome, WriteOutcome::CheckFailed { .. }));
    }

    /// Tells the request generator about the lease, lock token and values that a write has created,
    /// for use in later requests. Also updates the longest key and value in the report.
    fn remember_written(&mut self, written: &Written) {
        let Judge { call, ledger, .. } = *self;
        if granted_ttl_ms(&call.request).is_some() && clerk::internal::effective(*written).is_ok() {
            self.generator.granted(LeaseId::granted_at(written.position));
        }
        if let Some(wire::Op::Lease(LeaseOp::GrantAs { lease, .. })) = call.request.op() {
            self.generator.granted(lease);
        }
        if matches!(call.request.op(), Some(wire::Op::Lock(op)) if op.as_claim().is_some()) {
            self.generator.claimed(written.position);
        }
        for key in call.request.op().map(|op| op.keys()).unwrap_or_default() {
            self.report.longest_key = self.report.longest_key.max(key.len());
            let value = ledger
                .value_at(key, written.position)
                .map(|value| (&value.value[..], value.version));
            self.report.longest_value =
                self.report.longest_value.max(value.map_or(0, |(value, _)| value.len()));
            self.generator.saw(key, value);
        }
    }

    fn check_transacted(&mut self, written: &Written, reads: Option<&[wire::RangePage]>) {
        let Judge { call, ledger, .. } = *self;
        self.report.acknowledged += 1;
        self.report.full_transactions += 1;
        check_write(call, written, reads, self.history_may_be_cut(), ledger);
        must!(
            reads.is_some() || self.history_may_be_cut(),
            "key history must keep what fits its budget",
            "{call}: its reads are gone"
        );
    }

    /// Checks the records of a get, and the total balance if it has read all accounts.
    fn check_get(&mut self, position: Index, records: &[KeyRecord]) {
        let Judge { call, ledger, .. } = *self;
        self.report.reads += 1;
        pages::check_get(call, position, records, ledger);
        let Some(Query::Get { keys, .. }) = call.request.query() else { panic!("{call}") };
        for key in keys.iter() {
            let found = records.iter().find(|record| record.key == key);
            self.generator.saw(key, found.map(|found| (&found.value[..], found.version)));
        }
        let values = || records.iter().map(|record| &record.value[..]);
        self.report.longest_value =
            values().map(<[u8]>::len).fold(self.report.longest_value, usize::max);
        let wrong = bank::accounts().eq(keys.iter()).then(|| bank::wrong_total(values())).flatten();
        must!(
            wrong.is_none(),
            "transfers must keep the total",
            "{call}, at {position}: {}",
            wrong.unwrap_or_default()
        );
    }

    fn check_lease_keys(&self, page: &wire::LeaseKeys) {
        let Judge { call, ledger, .. } = *self;
        let lease = page.status.as_ref().map(|status| status.lease);
        let records = ledger
            .records_at(page.revision)
            .into_values()
            .filter(|record| lease.is_some() && record.lease == lease);
        let keys = records
            .map(|record| record.key)
            .filter(|key| past::is_within(key, b"", page.rest.as_deref()));
        must!(keys.eq(page.keys.iter().cloned()), "a lease must list its keys", "{call}: {page:?}");
    }

    fn check_claim(&self, state: ClaimState) {
        let Judge { call, ledger, .. } = *self;
        let Request::Read(Query::WaitLock { name, token, .. }) = &call.request else {
            panic!("the state of a lock is no answer to {:?}", call.request)
        };
        let holds = ledger.leases().and_then(|leases| leases.holds(name, *token));
        // Once a claim holds the lock, it does so until the claim ends.
        let is_true = match state {
            ClaimState::Held => holds != Some(false),
            ClaimState::Ended => holds.is_none(),
            ClaimState::Waiting | ClaimState::Unwanted => true,
        };
        must!(
            is_true,
            "a reply must name the true holder of a lock",
            "{call} was told {state:?}, but in the model, holding the lock is {holds:?}"
        );
    }

    /// Checks that the key history was allowed to drop the changes before `oldest`.
    fn check_position_gone(&mut self, oldest: Index) {
        let Judge { call, ledger, workload, .. } = *self;
        let is_quiet = QUIET_HISTORY_BYTES <= workload.bounds.history_bytes_max
            && match call.request.query() {
                Some(Query::Range { read, .. }) => read.from == QUIET_PREFIX,
                Some(Query::Events(read)) => read.from == QUIET_PREFIX,
                _ => false,
            };
        self.report.positions_gone += 1;
        let is_early = oldest == Index(0) || ledger.renumbered_at.contains(&oldest);
        must!(
            is_early || self.history_may_be_cut(),
            "key history must keep what fits its budget",
            "{call}: the history only begins at {oldest}"
        );
        must!(
            is_early || !is_quiet || oldest <= ledger.quiet_lost_until,
            "a quiet prefix must keep its history",
            "{call}: the history only begins at {oldest}"
        );
    }

    fn check_value_too_long(&mut self) {
        let Judge { call, ledger, .. } = *self;
        self.report.too_long += 1;
        let Some(wire::Op::Key { key, write, .. }) = call.request.op() else {
            panic!("refused as too long, but it does not write one key: {call}")
        };
        let longest = ledger.longest(key);
        must!(
            VALUE_LEN_MAX < longest + write.traits().value.map_or(0, <[u8]>::len),
            "a value within the limit must not be refused as too long",
            "{call}: the key never held more than {longest} bytes"
        );
    }

    fn check_get_too_large(&self) {
        let Judge { call, ledger, .. } = *self;
        let Request::Read(Query::Get { keys, .. }) = &call.request else {
            panic!("refused as too large, but it is not a get: {call}")
        };
        let longest: usize = keys.iter().map(|key| ledger.longest(key)).sum();
        must!(
            VALUES_LEN_MAX < longest,
            "a read within the limit must not be refused as too large",
            "{call}: at most {longest} bytes"
        );
    }

    /// Returns whether the nodes may have dropped any key history in this run.
    fn history_may_be_cut(&self) -> bool {
        self.ledger.is_history_cut
            || self.workload.bounds.history_bytes_max < node::limits::HISTORY_BYTES_DEFAULT
            || self.workload.long_value_len_max.is_some()
    }
}

/// Checks that a lease has not expired early: its whole TTL must have passed since its last
/// successful grant or renewal was requested.
pub(crate) fn check_expiry(world: &World, lease: LeaseId) {
    let fastest_permille =
        world.plan.clocks.iter().map(|clock| clock.rate_permille).max().unwrap_or(1_000);
    for call in &world.clerks.calls {
        let Some(Ok(Reply::Written(written))) = &call.outcome else { continue };
        let grants = LeaseId::granted_at(written.position) == lease;
        let ttl_ms = match call.request.op() {
            _ if grants => granted_ttl_ms(&call.request),
            Some(wire::Op::Lease(LeaseOp::Keep { lease: kept }))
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
            "a lease must not expire early",
            "lease {lease} has a TTL of {ttl_ms} ms, but expired {passed_us} us after {call}"
        );
    }
}

/// Returns the TTL with which a lease was granted to a clerk.
fn ttl_ms(world: &World, lease: LeaseId) -> Option<u64> {
    world.clerks.calls.iter().find_map(|call| match &call.outcome {
        Some(Ok(Reply::Written(written))) if LeaseId::granted_at(written.position) == lease => {
            granted_ttl_ms(&call.request)
        }
        _ => None,
    })
}

/// Checks that a write ends as unknown and not resumable only if its session was evicted, or
/// belongs to a bulk load that was interrupted and resumed.
fn check_forgotten(world: &World, call_index: usize) {
    let call = &world.clerks.calls[call_index];
    let Some(Err(ClerkError::Unknown { resume: None, endpoints })) = &call.outcome else { return };
    if call.request.op().is_none() {
        return; // a request of an operator has no session
    }
    let is_forgotten = endpoints.iter().any(|tried| tried.reason == Reason::SessionExpired);
    let is_of = |(session, _): SessionSeq| call.identities.iter().any(|(own, _)| *own == session);
    let is_fenced = || world.clerks.calls.iter().filter_map(|other| other.fence).any(is_of);
    must!(
        is_forgotten || is_fenced(),
        "a session must know its outcomes until it is evicted",
        "{call}: {}",
        tried(endpoints)
    );
}

/// Returns the TTL of the lease that this request grants, if it grants one.
fn granted_ttl_ms(request: &Request) -> Option<u64> {
    match request.op()? {
        wire::Op::Lease(LeaseOp::Grant { ttl_ms }) => Some(ttl_ms),
        op => own_ttl_ms(&op),
    }
}

fn is_leased(key: &[u8]) -> bool {
    key.starts_with(LEASED)
}

/// Checks that the reply to a write refers to the client's own entry, and reports what that entry
/// did.
fn check_write(
    call: &Call,
    written: &Written,
    reads: Option<&[wire::RangePage]>,
    may_be_cut: bool,
    ledger: &Ledger,
) {
    let at = written.position;
    let identity = ledger.identity_at(at);
    let is_own = identity.is_some_and(|identity| call.identities.contains(&identity));
    must!(
        is_own,
        "a reply must belong to its request",
        "{call} was answered with the result of the entry at {at}, {}",
        identity
            .map_or("which is not a write".into(), |identity| ShowWriteId(identity).to_string())
    );
    let Some(op) = call.request.op() else {
        panic!("a read was answered as a write: {:?}", call.request)
    };
    let changed = match (op, written.outcome) {
        (wire::Op::History(_) | wire::Op::Archive(_), _) => false,
        (wire::Op::Import(_), _) => unreachable!("no simulated client imports keys"),
        (wire::Op::Lock(op), WriteOutcome::SlotsDiffer { slots }) => {
            let present = ledger.leases_at(at).and_then(|leases| leases.slots(op.name()));
            let asked = op.as_claim().and_then(|claim| claim.slots);
            must!(
                present == Some(slots) && asked.is_some_and(|asked| asked != slots),
                "a reply must report what happened",
                "{call} was told of {slots} slots, but the semaphore has {present:?}"
            );
            false
        }
        (wire::Op::Lease(_) | wire::Op::Lock(_) | wire::Op::User(_), outcome) => {
            matches!(outcome, WriteOutcome::Done | WriteOutcome::Waiting)
        }
        // The model knows neither what the history has dropped, nor who owns a chosen lease.
        (
            wire::Op::Txn { .. },
            WriteOutcome::Failed { error: WriteError::PositionGone { .. }, .. },
        ) => false,
        (_, WriteOutcome::Failed { step: None, error: WriteError::LeaseNotFound })
            if op.decoded().leases().iter().any(|lease| lease.position().is_none()) =>
        {
            false
        }
        (wire::Op::Key { .. } | wire::Op::Txn { .. }, outcome) => {
            let possible = ledger.expected.get(&at).map_or(&[][..], Vec::as_slice);
            let mut allowed = possible.iter().filter(|one| may_be_cut || !one.needs_cut_history);
            let expected = allowed.find(|one| one.has_outcome(outcome));
            must!(
                expected.is_some(),
                "a reply must report what happened",
                "{call}: {outcome:?} at {at} instead of {possible:?}"
            );
            // Whichever attempt was answered, the reply has the reads of the one that ran.
            must!(
                expected.zip(reads).is_none_or(|(expected, reads)| expected.has_reads(reads)),
                "a retried transaction must return its first reads, or report them as gone",
                "{call}: {reads:?} instead of {expected:?}"
            );
            expected.is_some_and(|expected| expected.changes_keys)
        }
    };
    // A renewal that moves no deadline looks the same whether it ran or not, so it fits any reply.
    let effect_of = if changed { Ledger::possible_effect } else { Ledger::effect };
    let effect = identity.and_then(|identity| effect_of(ledger, &identity));
    must!(
        effect.is_some() == changed,
        "a reply must report what happened",
        "{call} was answered with {}, but took effect {}",
        ShowWritten(written),
        effect.map_or("nowhere".into(), |at| format!("at {at}"))
    );
}

/// Converts all calls to a recording for the linearizability checker. With a reference model
/// (`Ledger`), a write of unknown outcome gets the log position at which it was applied, or counts
/// as failed if it was not. Without one, the recording holds only what the clients know.
pub(crate) fn recording(calls: &[Call], ledger: Option<&Ledger>) -> Recording {
    let mut recording = Recording::new();
    // The expiry of a lease deletes keys, and new keys begin above the versions of deleted ones.
    // The checker cannot know that; the ledger does.
    let has_leases = calls
        .iter()
        .any(|call| call.request.op().is_some_and(|op| op.keys().into_iter().any(is_leased)));
    let is_renumbered = ledger.is_some_and(|ledger| !ledger.renumbered_at.is_empty());
    for mut operation in calls.iter().filter_map(|call| operation(call, ledger)) {
        operation.version = operation.version.filter(|_| !has_leases && !is_renumbered);
        recording.push(operation).expect("an operation that can be");
    }
    recording
}

/// Converts a client request and its outcome to an operation for the linearizability checker.
/// Returns `None` for a request that the checker cannot model, such as a write of leased keys.
fn operation(call: &Call, ledger: Option<&Ledger>) -> Option<Op> {
    let effect =
        call.identities.iter().find_map(|identity| Some((*identity, ledger?.effect(identity)?)));
    let returned_ns = call.returned_us.map(|at_us| at_us * 1_000);
    let op =
        |asked| Op::new(1_000 * call.clerk + call.unknown_count, asked, call.called_us * 1_000);
    let write = call.request.op();
    if write.is_some_and(|write| write.keys().into_iter().all(is_leased)) {
        return None;
    }
    let mut op = match (&call.request, call.outcome.as_ref()) {
        (Request::Read(query), Some(Ok(answer))) => {
            let (asked, found, position) = read(query, answer)?;
            let op = op(asked);
            let mut items: Vec<_> = found
                .iter()
                .map(|item| (shorten(&item.key), as_read(&item.key, &item.value)))
                .collect();
            let (answer, version) = match op.call {
                RecordedCall::Get { .. } => (
                    RecordedAnswer::Value(items.pop().map(|(_, value)| value)),
                    Some(found.first().map_or(0, |record| record.version)),
                ),
                RecordedCall::GetMany { .. } => {
                    (RecordedAnswer::List(BTreeMap::from_iter(items).into_iter().collect()), None)
                }
                _ => (RecordedAnswer::List(items), None),
            };
            Op { version, ..op.ok(returned_ns?, answer).at(position.0) }
        }
        (request, _) if !matches!(request, Request::Write(_)) => return None,
        (_, Some(Ok(Reply::Written(written))))
            if let Some(txn) = write.and_then(|write| write.decode_txn()) =>
        {
            let failed = if let WriteOutcome::CheckFailed { check, .. } = written.outcome {
                Some(usize::from(check))
            } else {
                None
            };
            let asked = transaction_asked(&txn, failed, ledger);
            match (&asked, written.outcome) {
                (_, WriteOutcome::Decided { .. }) => {
                    op(asked).ok(returned_ns?, RecordedAnswer::Done).at(written.position.0)
                }
                (RecordedCall::Transaction { checks, .. }, WriteOutcome::CheckFailed { .. }) => {
                    let last = checks.len() - 1;
                    op(asked)
                        .ok(returned_ns?, RecordedAnswer::CheckFailed(last))
                        .at(written.position.0)
                }
                // A value would have been too long, or a lease has expired.
                _ => op(asked).fail(returned_ns?),
            }
        }
        (request, Some(Ok(Reply::Written(written)))) => {
            let is_by_version =
                matches!(write?, wire::Op::Key { only_if: Some(Condition::Version(_)), .. });
            let swapped = matches!(written.outcome, WriteOutcome::Swapped { .. });
            let answer = match written.outcome {
                WriteOutcome::Swapped { .. } if is_by_version => RecordedAnswer::Done,
                WriteOutcome::Deleted | WriteOutcome::Swapped { .. } => RecordedAnswer::Flag(true),
                WriteOutcome::NotFound | WriteOutcome::NotSwapped { .. } => {
                    RecordedAnswer::Flag(false)
                }
                _ => RecordedAnswer::Done,
            };
            let asked = asked(request, swapped, ledger);
            Op {
                version: written.version(),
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

/// Converts a linearizable read to a call for the linearizability checker, and returns it with the
/// records and the log position of the reply. Returns `None` for a read that the checker cannot
/// model.
fn read<'a>(query: &Query, answer: &'a Reply) -> Option<(RecordedCall, &'a [KeyRecord], Index)> {
    match (query, answer) {
        (Query::Get { stale: false, keys }, Reply::Records { position, records, .. }) => {
            let asked = match keys.single() {
                Some(key) => RecordedCall::Get { key: shorten(key) },
                None => RecordedCall::GetMany { keys: keys.iter().map(shorten).collect() },
            };
            (!keys.iter().any(is_leased)).then_some((asked, records, *position))
        }
        (Query::Range { stale: false, read, .. }, Reply::Range(page))
            if read.at == At::Now && !read.descending && !read.keys_only =>
        {
            let from = Some(shorten(&read.from));
            let to = read.to.as_deref().map(shorten);
            let asked = RecordedCall::Scan { from, to, limit: read.limit };
            let is_known = |KeyRecord { key, .. }: &KeyRecord| {
                !is_leased(key) && !key.starts_with(crate::clients::hostile::PREFIX)
            };
            page.records.iter().all(is_known).then_some((asked, &page.records, page.position))
        }
        _ => None,
    }
}

/// Converts a write to a call of the checker, which does not support compare-and-swap by version. A
/// successful one becomes a put with a checked version; a failed one becomes a compare-and-swap
/// that expects a value which no client writes.
fn asked(request: &Request, swapped: bool, ledger: Option<&Ledger>) -> RecordedCall {
    let op = request.op().unwrap_or_else(|| panic!("not a valid write: {request:?}"));
    let wire::Op::Key { key, only_if, write } = op else {
        return transaction_asked(&op.decode_txn().expect("it writes keys"), None, ledger);
    };
    let expect = match only_if {
        None => return write_asked(key, write),
        Some(Condition::Absent) => None,
        Some(Condition::Value(expect)) => Some(shorten(expect)),
        Some(_) if swapped => return write_asked(key, write),
        Some(_) => Some(NEVER_WRITTEN.to_vec()),
    };
    let Write::Put { value, .. } = write else { panic!("the checker does not know {op:?}") };
    RecordedCall::Cas { key: shorten(key), expect, value: shorten(value) }
}

/// Converts an unconditional write of one key to a call for the linearizability checker. Panics on
/// a kind of write that the checker cannot model; the workload uses those only on keys that are
/// hidden from it.
fn write_asked(key: &[u8], write: Write<'_>) -> RecordedCall {
    let key = shorten(key);
    match write {
        Write::Put { value, lease: None } => RecordedCall::Put { key, value: shorten(value) },
        Write::Append { value } => RecordedCall::Append { key, value: shorten(value) },
        Write::Delete => RecordedCall::Delete { key },
        Write::Incr { amount: 1 } => RecordedCall::Append { key, value: STROKE.to_vec() },
        other => panic!("the checker does not know {other:?}"),
    }
}

/// Converts a transaction to a call for the linearizability checker, which only compares values and
/// does not see leased keys. A condition on a version becomes one on that version's value, looked
/// up in `ledger`; other unsupported conditions are left out. `failed` is the index of the
/// condition that did not hold, after which the list is cut.
fn transaction_asked(
    txn: &Txn<'_>,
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
        | Condition::Versions { .. }
        | Condition::UnchangedSince(_)
        | Condition::Locked(_) => None,
    };
    let mut checks = Vec::new();
    for (number, check) in
        txn.compares.iter().enumerate().take(failed.map_or(usize::MAX, |failed| failed + 1))
    {
        let Compare::Key { key, condition } = *check else {
            panic!("the checker does not know {check:?}")
        };
        let expected = expected(key, condition)
            .or_else(|| (failed == Some(number)).then(|| Some(NEVER_WRITTEN.to_vec())));
        checks.extend(expected.map(|value| (shorten(key), value)));
    }
    let writes = txn.then.iter().filter_map(|step| match *step {
        Step::Write { key, write } => (!is_leased(key)).then(|| write_asked(key, write)),
        _ => panic!("the checker does not know {step:?}"),
    });
    RecordedCall::Transaction { checks, writes: writes.collect() }
}
