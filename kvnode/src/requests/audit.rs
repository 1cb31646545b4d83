//! Audit records: one for each change that a client has requested, once its outcome is known. Changes that nodes make by themselves are in their log.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use raft::{EntryId, Index, Term};
use wire::{Command, LeaseOp, LockOp, Op, UserOp, Written};

use crate::state::{Applied, Change, WriteResult, payload};

/// A client that asks for a change.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Author {
    /// The name in its certificate, or that of the user with its token.
    pub user: Option<String>,
    pub from: SocketAddr,
}

/// What was changed.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Operation {
    /// Such as `put` or `member add`.
    pub name: &'static str,
    /// The key, the prefix, or the name of a lock.
    pub key: Option<Vec<u8>>,
    /// The member, the user with its role, the lease or the level.
    pub what: Option<String>,
}

#[derive(Clone, PartialEq, Eq, Debug)]
pub struct AuditRecord {
    pub author: Author,
    pub operation: Operation,
    /// `None`: it was not allowed, so it is not in the log.
    pub position: Option<Index>,
    pub outcome: &'static str,
}

#[derive(Default)]
pub(crate) struct Audit {
    /// Whether there is an audit log.
    pub(crate) is_kept: bool,
    /// Entries that this node has appended. It learns their outcome even after it has lost its leadership.
    appended: BTreeMap<Index, (Term, Author, Option<Operation>)>,
    records: Vec<AuditRecord>,
}

impl Audit {
    /// `operation` describes the change if the entry does not.
    pub(crate) fn appended(&mut self, entry: EntryId, author: Author, operation: Option<Operation>) {
        self.appended.insert(entry.index, (entry.term, author, operation));
    }

    /// An entry was applied. If a new leader has replaced the awaited one, nothing has happened.
    pub(crate) fn applied(&mut self, applied: &Applied, entry: &[u8]) {
        if self.appended.is_empty() {
            return;
        }
        let Some((term, author, operation)) = self.appended.remove(&applied.entry.index) else { return };
        if term != applied.entry.term {
            return;
        }
        if let Some(operation) = operation {
            return self.records.push(AuditRecord { author, operation, position: Some(applied.entry.index), outcome: "done" });
        }
        let (Change::Write(_, result), Ok(Command::Write { op, .. })) = (applied.change, Command::decode(payload(entry))) else { return };
        match result {
            WriteResult::Ran(written) | WriteResult::Repeated(written) => self.answered(&author, &op, &written),
            WriteResult::Cached => {} // it goes into the log once more
            WriteResult::SessionExpired => self.ended(&author, &op, Some(applied.entry.index), "expired"),
            WriteResult::OutOfWindow => self.ended(&author, &op, Some(applied.entry.index), "out_of_window"),
        }
    }

    /// The client gets this answer, perhaps once more.
    pub(crate) fn answered(&mut self, author: &Author, op: &Op<'_>, written: &Written) {
        self.ended(author, op, Some(written.position), written.outcome.name());
    }

    /// Each key of a transaction has a record.
    pub(crate) fn ended(&mut self, author: &Author, op: &Op<'_>, position: Option<Index>, outcome: &'static str) {
        match op {
            Op::Transaction(transaction) => transaction.writes().for_each(|write| self.ended(author, &write.into(), position, outcome)),
            op => self.records.push(AuditRecord { author: author.clone(), operation: operation(op), position, outcome }),
        }
    }

    pub(crate) fn denied(&mut self, author: Author, operation: Operation) {
        self.records.push(AuditRecord { author, operation, position: None, outcome: "denied" });
    }

    /// A snapshot has replaced the state up to this position, so the outcome of these entries is unknown.
    pub(crate) fn state_replaced(&mut self, applied: Index) {
        let later = self.appended.split_off(&applied.next());
        for (index, (_, author, operation)) in std::mem::replace(&mut self.appended, later) {
            let operation = operation.unwrap_or_default();
            self.records.push(AuditRecord { author, operation, position: Some(index), outcome: "unknown" });
        }
    }

    pub(crate) fn take(&mut self) -> Vec<AuditRecord> {
        std::mem::take(&mut self.records)
    }
}

fn operation(op: &Op<'_>) -> Operation {
    let of_key = |name, key: &[u8]| Operation { name, key: Some(key.to_vec()), what: None };
    let of = |name, what: String| Operation { name, key: None, what: Some(what) };
    match op {
        Op::Append { key, .. } => of_key("append", key),
        Op::Delete { key } => of_key("delete", key),
        Op::Cas { key, .. } => of_key("cas", key),
        Op::Incr { key, .. } => of_key("incr", key),
        Op::DeletePrefix { prefix } => of_key("delete prefix", prefix),
        Op::Lock(LockOp::Claim { name, .. }) => of_key("lock", name),
        Op::Lock(LockOp::Release { name, .. }) => of_key("unlock", name),
        Op::Lock(LockOp::Cache { prefix, .. }) => of_key("cache", prefix),
        Op::Lease(LeaseOp::Grant { ttl_ms }) => of("lease grant", format!("{ttl_ms} ms")),
        Op::Lease(LeaseOp::Keep { lease }) => of("lease keep", lease.to_string()),
        Op::Lease(LeaseOp::Revoke { lease }) => of("lease revoke", lease.to_string()),
        Op::User(change) => {
            let role = |role: wire::Role, prefix: &[u8]| format!("{} {} {}", change.name(), role.name(), prefix.escape_ascii());
            match change {
                UserOp::Add { name } => of("user add", (*name).to_owned()),
                UserOp::Remove { name } => of("user remove", (*name).to_owned()),
                UserOp::SetToken { name, .. } => of("user token", (*name).to_owned()),
                UserOp::Grant { role: granted, prefix, .. } => of("user grant", role(*granted, prefix)),
                UserOp::Revoke { role: granted, prefix, .. } => of("user revoke", role(*granted, prefix)),
            }
        }
        Op::Transaction(_) => unreachable!("each of its writes is recorded"),
        Op::Put { key, .. } | Op::PutLeased { key, .. } => of_key("put", key),
        #[cfg(feature = "next-level")]
        Op::Touch { key } => of_key("touch", key),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raft::ENTRY_HEADER_LEN;
    use wire::{CallId, KeyWrite, OwnedTransaction, SessionId, WriteOutcome};

    fn author() -> Author {
        Author { user: Some("ann".to_owned()), from: "10.0.0.7:5000".parse().unwrap() }
    }

    fn entry(index: u64, term: u64) -> EntryId {
        EntryId { index: Index(index), term: Term(term) }
    }

    fn applied(
        audit: &mut Audit,
        id: EntryId,
        op: &Op<'_>,
        result: impl Fn(Written) -> WriteResult,
    ) -> Vec<(&'static str, Option<Vec<u8>>, &'static str)> {
        let call = CallId { session: SessionId(1), birth_index: Index(1), seq: 1, first_unanswered: 1 };
        let mut bytes = vec![0; ENTRY_HEADER_LEN];
        wire::encode_write(&call, op, &mut bytes);
        let written = Written { outcome: WriteOutcome::Committed, version: 1, position: id.index };
        audit.applied(&Applied { entry: id, change: Change::Write(call, result(written)) }, &bytes);
        audit.take().into_iter().map(|record| (record.operation.name, record.operation.key, record.outcome)).collect()
    }

    #[test]
    fn a_change_is_recorded_when_its_own_entry_is_applied_and_each_key_of_a_transaction() {
        let mut audit = Audit::default();
        let put = Op::Put { key: b"a", value: b"secret" };
        assert_eq!(applied(&mut audit, entry(5, 1), &put, WriteResult::Ran), []);
        for index in [6, 7, 8, 9] {
            audit.appended(entry(index, 2), author(), None);
        }
        assert_eq!(applied(&mut audit, entry(6, 2), &put, WriteResult::Ran), [("put", Some(b"a".to_vec()), "committed")]);
        assert_eq!(applied(&mut audit, entry(7, 3), &put, WriteResult::Ran), [], "another leader has replaced it");
        assert_eq!(applied(&mut audit, entry(8, 2), &put, |_| WriteResult::Cached), [], "it is written again");
        let mut transaction = OwnedTransaction::default();
        transaction.write(KeyWrite::Put { key: b"a", value: b"" });
        transaction.write(KeyWrite::Delete { key: b"b" });
        let all = [("put", Some(b"a".to_vec()), "committed"), ("delete", Some(b"b".to_vec()), "committed")];
        assert_eq!(applied(&mut audit, entry(9, 2), &Op::Transaction(transaction.borrow()), WriteResult::Ran), all);
    }

    #[test]
    fn what_a_snapshot_has_skipped_is_unknown() {
        let mut audit = Audit::default();
        for index in [6, 7] {
            audit.appended(entry(index, 2), author(), None);
        }
        audit.state_replaced(Index(6));
        let records: Vec<_> = audit.take().into_iter().map(|record| (record.position, record.outcome)).collect();
        assert_eq!(records, [(Some(Index(6)), "unknown")]);
        assert_eq!(audit.appended.len(), 1);
    }
}
