//! Audit records: one for each change that a client has requested, once its outcome is known.
//! Changes that nodes make by themselves are in their log.
//!
//! Memory for the record is taken before the change enters the log, so none is dropped. Denied and
//! repeated requests change nothing and cost a client little, so only some of them get a record,
//! and the others are counted.

use std::collections::BTreeMap;

use raft::{EntryId, Index, Term};
use wire::{DecodedOp, HistoryOp, LeaseOp, LockOp, Op, Step, UserOp};

use super::access::Access;
use super::request_id::RequestId;
use super::shares::{Hold, Resource, Shares};
use crate::limits::AUDIT_NOTES_PER_S_MAX;
use crate::node::Node;
use crate::state::{Applied, Change, WriteResult};

/// The maximum length of a line in the audit log, not counting its key.
const LINE_BYTES: usize = 384;
/// The memory for each byte of a key: up to six bytes as escaped JSON, and one in the record.
const ESCAPED_BYTES: usize = 7;
/// The length to which the key of a denied request is truncated.
const DENIED_KEY_LEN_MAX: usize = 256;

/// One change that a request makes, as a line of the audit log describes it.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Operation {
    /// The name of the operation, such as `put` or `member add`.
    pub name: &'static str,
    /// The key, the prefix, or the name of a lock.
    pub key: Option<Vec<u8>>,
    /// The subject of an operation without a key: a member, a user and role, a lease or a level.
    pub what: Option<String>,
}

/// The record of one request in the audit log. Each of its operations becomes a line.
#[derive(Debug)]
pub struct AuditRecord {
    /// The name in the client's certificate, or that of the user with its token.
    pub user: Option<String>,
    /// The client's address.
    pub from: String,
    pub operations: Vec<Operation>,
    /// The position of the request's entry, or `None` if it has none in the Raft log.
    pub position: Option<Index>,
    pub outcome: &'static str,
    /// The record's memory, which counts against its user's quota until the record is dropped.
    pub quota: Hold,
}

/// The audit records of requests whose outcome is not known yet, and the finished records that are
/// not yet passed on to the audit log.
#[derive(Default)]
pub struct Audit {
    /// Whether there is an audit log.
    pub(crate) is_kept: bool,
    /// The records of entries that this node has appended and not yet applied. It learns their
    /// outcome even after it has lost its leadership.
    appended: BTreeMap<(Index, Term), AuditRecord>,
    records: Vec<AuditRecord>,
    /// The counts of denied requests and retries in the current second, by the id of the user's
    /// `Account` and by outcome. They limit the lines in the audit log.
    notes: BTreeMap<(u64, &'static str), Notes>,
    second: u64,
}

/// Counts one user's denied requests or retries in the current second, so that they cannot flood
/// the audit log.
#[derive(Default)]
struct Notes {
    recorded: u64,
    /// The number of requests that got no record of their own, and the last of them.
    omitted: Option<(u64, AuditRecord)>,
}

impl Node {
    /// Turns auditing on, so that the outbox gets a record of each change.
    pub fn keep_audit(&mut self) {
        self.requests.audit.is_kept = true;
    }

    pub(super) fn auditor(&mut self) -> Auditor<'_> {
        Auditor {
            audit: &mut self.requests.audit,
            shares: &self.requests.shares,
            access: Access::new(&self.state, &self.replica),
        }
    }
}

/// Makes audit records: it looks up the client's user, and charges the record to that user.
pub(super) struct Auditor<'a> {
    pub(super) audit: &'a mut Audit,
    pub(super) shares: &'a Shares,
    pub(super) access: Access<'a>,
}

impl Auditor<'_> {
    fn record(
        &self,
        request: &RequestId,
        operations: Vec<Operation>,
        position: Option<Index>,
        outcome: &'static str,
    ) -> AuditRecord {
        let len = |operation: &Operation| {
            operation.key.as_ref().map_or(0, Vec::len)
                + operation.what.as_ref().map_or(0, String::len)
        };
        let quota = request.account().hold(
            Resource::Audit,
            operations.iter().map(|operation| LINE_BYTES + ESCAPED_BYTES * len(operation)).sum(),
        );
        self.shares.charge(request.account(), quota.amount());
        let caller = &request.caller;
        let user = self.access.name_in(&caller.credentials).or_else(|| caller.name.clone());
        AuditRecord {
            user,
            from: caller.credentials.from.clone(),
            operations,
            position,
            outcome,
            quota,
        }
    }

    /// Begins the record of a change that has just got its entry in the log.
    pub(super) fn appended(
        &mut self,
        request: &RequestId,
        entry: EntryId,
        operations: impl FnOnce() -> Vec<Operation>,
    ) {
        if self.audit.is_kept {
            let record = self.record(request, operations(), Some(entry.index), "unknown");
            self.audit.appended.insert((entry.index, entry.term), record);
        }
    }

    /// Records a retry that was answered with the result of the write at `position`.
    pub(super) fn repeated(&mut self, request: &RequestId, position: Index) {
        if self.audit.is_kept {
            let record = self.record(request, repeated(), Some(position), REPEATED);
            self.audit.note(record);
        }
    }

    /// Adds an audit record for a change that was denied, unless the client is anonymous. For a
    /// transaction, the record has only the first key.
    pub(super) fn denied(&mut self, id: &RequestId, operation: impl FnOnce() -> Operation) {
        if !self.audit.is_kept {
            return;
        }
        let mut operation = operation();
        operation.key = operation.key.map(|key| key[..key.len().min(DENIED_KEY_LEN_MAX)].to_vec());
        operation.what = operation.what.map(|what| what.chars().take(DENIED_KEY_LEN_MAX).collect());
        let record = self.record(id, vec![operation], None, "denied");
        if record.user.is_some() {
            self.audit.note(record);
        }
    }
}

impl Audit {
    /// Keeps the record of a denied or repeated request, or only counts it if there are too many.
    fn note(&mut self, record: AuditRecord) {
        let account = &record.quota.account;
        let notes = self.notes.entry((account.id, record.outcome)).or_default();
        if notes.recorded < AUDIT_NOTES_PER_S_MAX && account.has_quota(Resource::Audit) {
            notes.recorded += 1;
            self.records.push(record);
        } else {
            notes.omitted = Some((notes.omitted.take().map_or(1, |(count, _)| count + 1), record));
        }
    }

    /// Once a second, adds audit records that say how many denied requests and retries exceeded the
    /// rate limit, and so got no record of their own.
    pub(crate) fn tick(&mut self, now_us: u64) {
        let second = now_us / 1_000_000;
        if self.second == second {
            return;
        }
        self.second = second;
        let has_quota = |notes: &Notes| {
            notes
                .omitted
                .as_ref()
                .is_none_or(|(_, last)| last.quota.account.has_quota(Resource::Audit))
        };
        for (count, last) in self
            .notes
            .extract_if(.., |_, notes| has_quota(notes))
            .filter_map(|(_, notes)| notes.omitted)
        {
            let operations =
                vec![Operation { name: "more", key: None, what: Some(count.to_string()) }];
            self.records.push(AuditRecord { operations, position: None, ..last });
        }
    }

    /// Completes the record of an applied entry. If another leader has replaced the entry, the
    /// change has not happened, and its record is dropped.
    pub(crate) fn applied(&mut self, applied: &Applied) {
        while let Some(first) =
            self.appended.first_entry().filter(|first| first.key().0 <= applied.entry.index)
        {
            let ((_, term), record) = first.remove_entry();
            let outcome = match applied.change {
                _ if term != applied.entry.term => continue,
                Change::Write(_, WriteResult::Executed(_))
                    if record.operations[0].name == DELETE_PREFIX =>
                {
                    "deleted_many"
                }
                Change::Write(_, WriteResult::Executed(written)) => written.outcome.name(),
                Change::Write(_, WriteResult::Repeated(written)) => {
                    self.note(AuditRecord {
                        operations: repeated(),
                        position: Some(written.position),
                        outcome: REPEATED,
                        ..record
                    });
                    continue;
                }
                Change::Write(_, WriteResult::Cached) => continue, // it goes into the log once more
                Change::Write(_, WriteResult::SessionExpired) => "expired",
                Change::Write(_, WriteResult::OutOfWindow) => "out_of_window",
                Change::Write(_, WriteResult::Refused(refusal)) => refusal.into(),
                _ => "done",
            };
            self.records.push(AuditRecord { outcome, ..record });
        }
    }

    /// Completes the records up to `last` with an unknown outcome. This node will not apply their
    /// entries, because it has installed a snapshot or is stopping.
    pub fn skip_to(&mut self, last: Index) {
        self.records.extend(
            self.appended
                .extract_if(..=(last, Term(u64::MAX)), |_, _| true)
                .map(|(_, record)| record),
        );
    }

    pub(crate) fn has_records(&self) -> bool {
        !self.records.is_empty()
    }

    pub(crate) fn take(&mut self) -> Vec<AuditRecord> {
        std::mem::take(&mut self.records)
    }
}

const DELETE_PREFIX: &str = "delete prefix";
const REPEATED: &str = "repeated";

/// Returns the placeholder that a retry is logged with. The retry's own operation has not run, and
/// may differ from the one that has.
fn repeated() -> Vec<Operation> {
    vec![Operation { name: "retry", ..Operation::default() }]
}

/// Describes a write for the audit log, with at least one operation. A transaction gets one for
/// each key or range that either branch may write.
pub(super) fn operations(op: &DecodedOp<'_>) -> Vec<Operation> {
    let Some(txn) = op.txn() else { return vec![operation(op.op())] };
    if let Some(prefix) = txn.deleted_prefix() {
        return vec![Operation { name: DELETE_PREFIX, key: Some(prefix.to_vec()), what: None }];
    }
    let of_step = |step: &Step<'_>| match *step {
        Step::Write { key, write } => Some(operation(&Op::Key { key, only_if: None, write })),
        Step::DeleteRange { from, to } => {
            let what = to.map(|to| format!("to {}", to.escape_ascii()));
            Some(Operation { name: "delete range", key: Some(from.to_vec()), what })
        }
        Step::Read(_) | Step::Nested(_) => None,
    };
    let writes: Vec<_> = txn.all_steps().filter_map(of_step).collect();
    if writes.is_empty() { vec![operation(op.op())] } else { writes }
}

fn operation(op: &Op<'_>) -> Operation {
    let of_key = |name, key: &[u8]| Operation { name, key: Some(key.to_vec()), what: None };
    let of = |name, what: String| Operation { name, key: None, what: Some(what) };
    match op {
        Op::Key { key, only_if, write } => of_key(write.name(*only_if), key),
        Op::Lock(op @ (LockOp::Claim { .. } | LockOp::ClaimWith(_))) => of_key("lock", op.name()),
        Op::Lock(LockOp::Release { name, .. }) => of_key("unlock", name),
        Op::Lock(LockOp::Cache { prefix, .. }) => of_key("cache", prefix),
        Op::Lease(LeaseOp::Grant { ttl_ms }) => of("lease grant", format!("{ttl_ms} ms")),
        Op::Lease(LeaseOp::Keep { lease }) => of("lease keep", lease.to_string()),
        Op::Lease(LeaseOp::Revoke { lease }) => of("lease revoke", lease.to_string()),
        Op::User(change) => {
            let role = |role: wire::Role, prefix: &[u8]| {
                format!("{} {} {}", change.name(), role.name(), prefix.escape_ascii())
            };
            match change {
                UserOp::Add { name } => of("user add", (*name).to_owned()),
                UserOp::Remove { name } => of("user remove", (*name).to_owned()),
                UserOp::AddToken { name, .. } => of("user token", (*name).to_owned()),
                UserOp::SetToken { name, .. } => of("user token --replace", (*name).to_owned()),
                UserOp::RevokeTokens { name } => of("user revoke-tokens", (*name).to_owned()),
                UserOp::Grant { role: granted, prefix, .. } => {
                    of("user grant", role(*granted, prefix))
                }
                UserOp::Revoke { role: granted, prefix, .. } => {
                    of("user revoke", role(*granted, prefix))
                }
            }
        }
        Op::Lease(LeaseOp::GrantAs { lease, ttl_ms }) => {
            of("lease grant", format!("{ttl_ms} ms as {lease}"))
        }
        Op::Lease(LeaseOp::Import { lease, ttl_ms }) => {
            of("lease import", format!("{ttl_ms} ms as {lease}"))
        }
        Op::History(HistoryOp::Compact { position, .. }) => of("compact", position.to_string()),
        Op::History(HistoryOp::SetBudget { bytes }) => of("cluster history", bytes.to_string()),
        Op::History(HistoryOp::SetAge { age_ms }) => of("cluster history", format!("{age_ms}ms")),
        Op::Import(wire::ImportOp::Key { key, .. }) => of_key("import", key),
        Op::Import(wire::ImportOp::Finish(revisions)) => {
            of("import finish", format!("revision {}", revisions.first.0))
        }
        Op::Archive(wire::ArchiveOp::Report { id, position, .. }) => {
            of("archive report", format!("{id} at position {}", position.0))
        }
        Op::Archive(wire::ArchiveOp::Forget { id }) => of("archive forget", id.to_string()),
        Op::Txn { .. } => Operation { name: "txn", ..Operation::default() },
    }
}

#[cfg(test)]
mod tests {
    use wire::{SessionId, WriteId, WriteOutcome, Written};

    use super::*;

    /// Returns an `Audit` that waits for a put at each of these indexes of term 2.
    fn audit(indexes: &[u64]) -> Audit {
        let record = |index| AuditRecord {
            user: None,
            from: String::new(),
            operations: operations(&Op::put(b"a", b"").decoded()),
            position: Some(Index(index)),
            outcome: "unknown",
            quota: RequestId::of(1).hold,
        };
        Audit {
            appended: indexes
                .iter()
                .map(|index| ((Index(*index), Term(2)), record(*index)))
                .collect(),
            ..Audit::default()
        }
    }

    fn taken(audit: &mut Audit) -> Vec<(&'static str, &'static str)> {
        audit.take().iter().map(|record| (record.operations[0].name, record.outcome)).collect()
    }

    #[test]
    fn a_change_is_audited_only_when_its_own_entry_is_applied() {
        let mut audit = audit(&[6, 7, 8, 9]);
        let write_id =
            WriteId { session: SessionId(1), birth_index: Index(1), seq: 1, first_unanswered: 1 };
        let written = Written { outcome: WriteOutcome::Stored { version: 1 }, position: Index(6) };
        let mut apply = |index, term, result| {
            audit.applied(&Applied {
                entry: EntryId { index: Index(index), term: Term(term) },
                change: Change::Write(write_id, result),
            });
            taken(&mut audit)
        };
        assert_eq!(apply(5, 1, WriteResult::Executed(written)), []);
        assert_eq!(apply(6, 2, WriteResult::Executed(written)), [("put", "done")]);
        assert_eq!(apply(7, 2, WriteResult::Repeated(written)), [("retry", "repeated")]);
        assert_eq!(apply(8, 2, WriteResult::Cached), [], "it is written again");
        assert_eq!(
            apply(9, 3, WriteResult::Executed(written)),
            [],
            "another leader has replaced it"
        );
    }

    #[test]
    fn changes_that_a_snapshot_skips_are_audited_with_an_unknown_outcome() {
        let mut audit = audit(&[6, 7]);
        audit.skip_to(Index(6));
        assert_eq!((taken(&mut audit), audit.appended.len()), (vec![("put", "unknown")], 1));
    }
}
