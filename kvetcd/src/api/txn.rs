//! The handlers of `Put`, `DeleteRange` and `Txn`. Each write is one transaction of the cluster.
//! The record that a write replaces, and the number of keys that a delete removes, come from a read
//! before it.
//!
//! The reply of a node can hold short reads only. Long ones are read from the history after the
//! transaction, at its position.

use std::collections::{BTreeMap, BTreeSet};

use clerk::{
    At, ChangeKind, Index, Operand, RangePage, RangeRead, Relation, Step, Transacted, Txn, Write,
};
use wire::Op;
use wire::limits::TXN_ITEMS_MAX;

use super::{contains, flip, keys_of, native_lease, range};
use crate::buffers::{Buffer, Buffered};
use crate::errors::{Error, Result};
use crate::feed::Topic;
use crate::gateway::Gateway;
use crate::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use crate::users::{Caller, User};

pub(crate) async fn put(caller: &Caller, request: PutRequest) -> Result<Buffered<PutResponse>> {
    check_put(&request)?;
    if let Step::Write { key, write: write @ Write::Put { .. } } = put_step(&request)
        && !request.prev_kv
    {
        let header =
            caller.gateway.header(caller.apply(Op::Key { key, only_if: None, write }).await?);
        return Ok(caller.reply_buffer().with(PutResponse { header, prev_kv: None }));
    }
    run_single(caller, request.into(), |op| op.response_put).await
}

pub(crate) async fn delete(
    caller: &Caller,
    request: DeleteRangeRequest,
) -> Result<Buffered<DeleteRangeResponse>> {
    run_single(caller, request.into(), |op| op.response_delete_range).await
}

/// Runs one operation as a transaction, and extracts its result with `response`.
async fn run_single<T>(
    caller: &Caller,
    op: RequestOp,
    response: fn(ResponseOp) -> Option<T>,
) -> Result<Buffered<T>> {
    let request = TxnRequest { success: vec![op], ..TxnRequest::default() };
    let Buffered { value: mut done, buffer } = Box::pin(txn(caller, request)).await?;
    let value = done.responses.pop().and_then(response).ok_or(Error::TimedOut)?;
    Ok(Buffered { value, buffer })
}

pub(crate) async fn txn(caller: &Caller, request: TxnRequest) -> Result<Buffered<TxnResponse>> {
    let gateway = &*caller.gateway;
    let mut buffer = caller.reply_buffer();
    let checked = Checked::new(request, gateway.options.max_txn_ops, &mut { TXN_ITEMS_MAX })?;
    let has_one_delete = checked.writes()?.deletes.len() == 1;
    while let Some(reads) = checked.plain_reads() {
        match read_together(caller, reads, &mut buffer).await {
            Ok(response) => return Ok(buffer.with(response)),
            // The history has moved past them. That cannot happen within an entry of the log.
            Err(Error::TimedOut) => break,
            Err(error) => buffer.recover(error).await?,
        }
    }
    let native = checked.native(has_one_delete)?;
    let mut done = match caller.txn(&native).await {
        Err(Error::TooLarge) if native.all_steps().any(|step| matches!(step, Step::Read(_))) => {
            Transacted { reads: None, ..caller.txn(&without_records(&native)).await? }
        }
        done => done?,
    };
    // It has taken effect. If its reads are lost, no error may say that it has not.
    let steps = native.taken(done.branches);
    let pages = reads_of(caller, &steps, &mut done, &mut buffer).await;
    let pages = pages.map_err(|_| Error::TimedOut)?.into_iter();
    let changes = done.deleted > 0 || steps.into_iter().any(Step::stores);
    let header = gateway.header(done.revision.0);
    let revision = done.revision.0 - u64::from(changes);
    let mut outcome = Outcome { gateway, done, pages, has_one_delete, revision };
    Ok(buffer.with(TxnResponse { header, ..outcome.of_txn(&checked).ok_or(Error::TimedOut)? }))
}

/// Serves a read-only transaction by reading all its ranges at one position. Unlike a transaction,
/// that takes no entry of the log.
async fn read_together(
    user: &User,
    requests: Vec<&RangeRequest>,
    buffer: &mut Buffer,
) -> Result<TxnResponse> {
    let now = user.probe(&keys_of(&requests[0].key, &requests[0].range_end)?).await?;
    let header = user.gateway.header(now.revision.0);
    let mut responses = Vec::new();
    for request in requests {
        range::checked_revision(request, &now)?;
        let read = range::read_for(request)?;
        let read = if read.at == At::Now { read.at(now.position) } else { read };
        let page = range::read_all(user, read, request.serializable, buffer).await;
        let page = page.map_err(|error| range::overtaken(request, error))?;
        let response = RangeResponse { header: header.clone(), ..range::response(request, page) };
        responses.push(ResponseOp { response_range: Some(response), ..ResponseOp::default() });
    }
    Ok(TxnResponse { header, succeeded: true, responses })
}

/// Returns a copy of the transaction with reads that return nothing. The nodes still check the
/// permissions and revisions of these reads.
fn without_records<'a>(txn: &Txn<'a>) -> Txn<'a> {
    let emptied = |step: &Step<'a>| match step {
        Step::Read(read) => {
            Step::Read(RangeRead { limit: Some(0), count: false, keys_only: true, ..read.clone() })
        }
        Step::Nested(nested) => Step::Nested(without_records(nested)),
        step => step.clone(),
    };
    let [then, otherwise] =
        [&txn.then, &txn.otherwise].map(|all| all.iter().map(emptied).collect());
    Txn { compares: txn.compares.clone(), then, otherwise }
}

/// Returns the results of a transaction's reads, from its reply or else from the history.
async fn reads_of(
    user: &User,
    steps: &[&Step<'_>],
    done: &mut Transacted,
    buffer: &mut Buffer,
) -> Result<Vec<RangePage>> {
    loop {
        let pages = if let Some(pages) = done.reads.take() {
            let len = pages.iter().map(|page| range::memory_of(&page.records)).sum();
            buffer.grow(len).map(|()| pages)
        } else {
            Box::pin(read_from_history(user, steps, done.position, buffer)).await
        };
        match pages {
            Ok(pages) => return Ok(pages),
            Err(error) => buffer.recover(error).await?,
        }
    }
}

/// Reconstructs the results of the reads of the transaction at `position` from the history. Each
/// result is the state after the transaction, with the changes of the steps that follow the read
/// undone.
async fn read_from_history(
    user: &User,
    steps: &[&Step<'_>],
    position: Index,
    buffer: &mut Buffer,
) -> Result<Vec<RangePage>> {
    let stale = false; // a lagging node may not have the transaction yet
    let mut pages = Vec::new();
    for (number, step) in steps.iter().enumerate() {
        let Step::Read(read) = step else { continue };
        let (earlier, later) = steps.split_at(number);
        if read.at != At::Now || !later.iter().any(|step| writes_in(step, read)) {
            let at = if read.at == At::Now { position.into() } else { read.at };
            pages.push(range::read_all(user, read.clone().at(at), stale, buffer).await?);
            continue;
        }
        let whole = range::whole_range(read).at(position);
        let topic = Topic::new(whole.clone()).with_prev_kv(!whole.keys_only);
        let after = range::read_all(user, whole, stale, buffer).await?.records;
        let mut records = BTreeMap::from_iter(after.into_iter().map(|one| (one.key.clone(), one)));
        for event in topic.read(user, position.prev().0, buffer).await?.events {
            let key = RangeRead::key(event.key());
            // Leases expire before the transaction of the same position begins.
            let was_seen = event.kind == ChangeKind::Expire
                || earlier.iter().any(|step| writes_in(step, &key));
            if event.position == position && !was_seen {
                records.remove(&key.from);
                records.extend(event.previous.map(|previous| (key.from, previous)));
            }
        }
        let count = records.len() as u64;
        let records = records.into_values().collect();
        pages.push(range::select(read, RangePage { count, records, ..RangePage::default() }));
    }
    Ok(pages)
}

/// Returns whether a step may change one of these keys.
fn writes_in(step: &Step<'_>, keys: &RangeRead) -> bool {
    match *step {
        Step::DeleteRange { from, to } => {
            let first = from.max(&keys.from);
            contains(keys, first) && to.is_none_or(|to| first < to)
        }
        _ => step.key().is_some_and(|key| contains(keys, key)),
    }
}

/// A validated transaction request, whose keys are converted to ranges of the cluster.
struct Checked {
    compares: Vec<(Compare, RangeRead)>,
    then: Vec<Operation>,
    otherwise: Vec<Operation>,
}

enum Operation {
    Range(RangeRequest, RangeRead),
    Put(PutRequest),
    Delete { keys: RangeRead, prev_kv: bool },
    Txn(Checked),
}

/// The keys that a list of operations may put, and the ranges that it may delete.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a RangeRead>,
}

impl Checked {
    /// Validates a transaction request. `ops_max` is the limit of each list, and `items_left` that
    /// of all together.
    fn new(request: TxnRequest, ops_max: usize, items_left: &mut usize) -> Result<Checked> {
        let lens = [request.compare.len(), request.success.len(), request.failure.len()];
        let longest = lens.into_iter().fold(0, usize::max);
        let ops_max = ops_max.checked_sub(longest).ok_or(Error::TooManyOps)?;
        *items_left = items_left.checked_sub(lens.iter().sum()).ok_or(Error::TooManyOps)?;
        let with_keys = |one: Compare| keys_of(&one.key, &one.range_end).map(|keys| (one, keys));
        let mut check = |op| match op {
            RequestOp { request_range: Some(request), .. } => {
                range::read_for(&request).map(|read| Operation::Range(*request, read))
            }
            RequestOp { request_put: Some(put), .. } => {
                check_put(&put).map(|()| Operation::Put(*put))
            }
            RequestOp { request_delete_range: Some(delete), .. } => {
                let keys = keys_of(&delete.key, &delete.range_end)?;
                Ok(Operation::Delete { keys, prev_kv: delete.prev_kv })
            }
            RequestOp { request_txn: Some(nested), .. } => {
                Checked::new(*nested, ops_max, items_left).map(Operation::Txn)
            }
            RequestOp { .. } => Err(Error::KeyNotFound),
        };
        Ok(Checked {
            compares: request.compare.into_iter().map(with_keys).collect::<Result<_>>()?,
            then: request.success.into_iter().map(&mut check).collect::<Result<_>>()?,
            otherwise: request.failure.into_iter().map(&mut check).collect::<Result<_>>()?,
        })
    }

    /// Collects the writes of both branches. Fails if any choice of branches would put a key that
    /// it also puts or deletes elsewhere.
    fn writes(&self) -> Result<Writes<'_>> {
        let mut of_both = Writes::default();
        for list in [&self.then, &self.otherwise] {
            let mut earlier = Writes::default();
            for operation in list {
                let mut next = Writes::default();
                match operation {
                    Operation::Range(..) => {}
                    Operation::Put(put) => next.puts = BTreeSet::from([&put.key[..]]),
                    Operation::Delete { keys, .. } => next.deletes.push(keys),
                    Operation::Txn(nested) => next = nested.writes()?,
                }
                if earlier.overwrite(&next) || next.overwrite(&earlier) {
                    return Err(Error::DuplicateKey);
                }
                earlier.add(next);
            }
            of_both.add(earlier);
        }
        Ok(of_both)
    }

    /// Returns the range requests of a transaction that has no compares and only reads.
    fn plain_reads(&self) -> Option<Vec<&RangeRequest>> {
        let reads = self.then.iter().map(|operation| match operation {
            Operation::Range(request, _) => Some(request),
            _ => None,
        });
        (self.compares.is_empty() && !self.then.is_empty()).then(|| reads.collect())?
    }

    /// Translates etcd's transaction to a kvraft transaction. A delete is normally preceded by a
    /// read that counts its keys. With `has_one_delete` the reply already has that count, so the
    /// delete needs no such read and may have any size.
    fn native(&self, has_one_delete: bool) -> Result<Txn<'_>> {
        let mut txn = Txn::default();
        for (compare, keys) in &self.compares {
            let from = &keys.from[..];
            let to = keys.to.as_deref();
            let native =
                |(relation, operand)| clerk::Compare::Range { from, to, relation, operand };
            txn.compares.extend(conditions(compare)?.into_iter().map(native));
        }
        for (list, steps) in [(&self.then, &mut txn.then), (&self.otherwise, &mut txn.otherwise)] {
            for operation in list {
                match operation {
                    Operation::Range(_, read) => steps.push(Step::Read(read.clone())),
                    Operation::Put(put) => {
                        if put.prev_kv {
                            steps.push(Step::Read(RangeRead::key(&put.key)));
                        }
                        steps.push(put_step(put));
                    }
                    Operation::Delete { keys, prev_kv } => {
                        if *prev_kv || !has_one_delete {
                            let limit = (!prev_kv).then_some(0);
                            steps.push(Step::Read(RangeRead {
                                limit,
                                count: true,
                                ..keys.clone()
                            }));
                        }
                        steps.push(Step::DeleteRange { from: &keys.from, to: keys.to.as_deref() });
                    }
                    Operation::Txn(nested) => {
                        steps.push(Step::Nested(nested.native(has_one_delete)?))
                    }
                }
            }
        }
        Ok(txn)
    }
}

impl<'a> Writes<'a> {
    fn overwrite(&self, other: &Writes<'a>) -> bool {
        let deletes_one = |keys: &&'a RangeRead| {
            other.puts.range(&keys.from[..]..).next().is_some_and(|key| contains(keys, key))
        };
        !self.puts.is_disjoint(&other.puts) || self.deletes.iter().any(deletes_one)
    }

    fn add(&mut self, other: Writes<'a>) {
        self.puts.extend(other.puts);
        self.deletes.extend(other.deletes);
    }
}

fn check_put(put: &PutRequest) -> Result<()> {
    if put.key.is_empty() {
        Err(Error::EmptyKey)
    } else if put.ignore_value && !put.value.is_empty() {
        Err(Error::ValueProvided)
    } else if put.ignore_lease && put.lease != 0 {
        Err(Error::LeaseProvided)
    } else {
        Ok(())
    }
}

fn put_step(put: &PutRequest) -> Step<'_> {
    let key = &put.key[..];
    let value = &put.value[..];
    let lease = native_lease(put.lease);
    let write = if put.ignore_value || put.ignore_lease {
        Write::Update {
            value: (!put.ignore_value).then_some(value),
            lease: (!put.ignore_lease).then_some(lease),
        }
    } else {
        Write::Put { lease: lease.map(Into::into), value }
    };
    Step::Write { key, write }
}

/// Translates etcd's compare to the conditions that each key in its range must meet. etcd's numbers
/// have a sign, and those of the cluster have none.
fn conditions<'a>(compare: &'a Compare) -> Result<Vec<(Relation, Operand<'a>)>> {
    let unknown = || Error::invalid("a compare has an unknown result or target");
    let relation = match CompareResult::of(compare.result).ok_or_else(unknown)? {
        CompareResult::Equal => Relation::Equal,
        CompareResult::Greater => Relation::Greater,
        CompareResult::Less => Relation::Less,
        CompareResult::NotEqual => Relation::NotEqual,
    };
    // Cast, a negative number is above all fields instead of below them.
    let number = |field: fn(u64) -> Operand<'a>, number: i64| {
        let relation = match relation {
            Relation::Greater if number < 0 => Relation::Less,
            Relation::Less if number < 0 => Relation::Greater,
            relation => relation,
        };
        vec![(relation, field(number.cast_unsigned()))]
    };
    let lease = compare.lease.cast_unsigned();
    let in_order = (relation, Operand::Lease(lease ^ 1 << 63));
    Ok(match CompareTarget::of(compare.target).ok_or_else(unknown)? {
        CompareTarget::Version => number(Operand::Writes, compare.version),
        CompareTarget::Create => number(Operand::Created, compare.create_revision),
        CompareTarget::Mod => number(Operand::Modified, compare.mod_revision),
        CompareTarget::Value => vec![(relation, Operand::Value(&compare.value))],
        // For the cluster, no lease is less than any lease. For etcd it is above the negative ones.
        CompareTarget::Lease => match (relation, compare.lease) {
            (Relation::Equal | Relation::NotEqual, _) => {
                vec![(relation, Operand::Lease(flip(lease)))]
            }
            (Relation::Greater, 0..) | (Relation::Less, 1..) => vec![in_order],
            (Relation::Less, _) => vec![in_order, (Relation::NotEqual, Operand::Lease(0))],
            (Relation::Greater, _) => {
                return Err(Error::unimplemented("GREATER needs a lease ID of 0 or more"));
            }
        },
    })
}

/// Builds etcd's responses from the result of a transaction, in the order of its operations. The
/// methods return `None` if the result of a read is missing.
struct Outcome<'a> {
    gateway: &'a Gateway,
    /// The result of the transaction. Its `branches` has a bit for the branch that each transaction
    /// or nested transaction took, and these bits are consumed as the responses are built.
    done: Transacted,
    pages: std::vec::IntoIter<RangePage>,
    has_one_delete: bool,
    /// The revision as of the operations whose responses are built so far.
    revision: u64,
}

impl Outcome<'_> {
    fn of_txn(&mut self, txn: &Checked) -> Option<TxnResponse> {
        let succeeded = self.done.succeeded();
        self.done.branches >>= 1;
        let taken = if succeeded { &txn.then } else { &txn.otherwise };
        let responses = taken.iter().map(|one| self.of_operation(one)).collect::<Option<_>>()?;
        Some(TxnResponse { header: Some(ResponseHeader::default()), succeeded, responses })
    }

    fn of_operation(&mut self, operation: &Operation) -> Option<ResponseOp> {
        let mut op = ResponseOp::default();
        match operation {
            Operation::Range(request, _) => {
                let response = range::response(request, self.pages.next()?);
                op.response_range = Some(RangeResponse { header: self.header(), ..response });
            }
            Operation::Put(put) => {
                let previous = if put.prev_kv { self.pages.next()?.records.pop() } else { None };
                let prev_kv = previous.map(KeyValue::from);
                self.note_change();
                op.response_put = Some(PutResponse { header: self.header(), prev_kv });
            }
            Operation::Delete { prev_kv, .. } => {
                let page = match *prev_kv || !self.has_one_delete {
                    true => self.pages.next()?,
                    false => RangePage { count: self.done.deleted.into(), ..RangePage::default() },
                };
                if page.count > 0 {
                    self.note_change();
                }
                op.response_delete_range = Some(DeleteRangeResponse {
                    header: self.header(),
                    deleted: page.count.cast_signed(),
                    prev_kvs: page.records.into_iter().map(KeyValue::from).collect(),
                });
            }
            Operation::Txn(nested) => op.response_txn = Some(self.of_txn(nested)?),
        }
        Some(op)
    }

    /// Advances to the revision of the transaction, which etcd reports from its first change on.
    fn note_change(&mut self) {
        self.revision = self.done.revision.0;
    }

    fn header(&self) -> Option<ResponseHeader> {
        self.gateway.header(self.revision)
    }
}

impl From<PutRequest> for RequestOp {
    fn from(request: PutRequest) -> RequestOp {
        RequestOp { request_put: Some(request.into()), ..RequestOp::default() }
    }
}

impl From<DeleteRangeRequest> for RequestOp {
    fn from(request: DeleteRangeRequest) -> RequestOp {
        RequestOp { request_delete_range: Some(request.into()), ..RequestOp::default() }
    }
}
