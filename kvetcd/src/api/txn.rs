//! Writes. Each is one transaction of the cluster. The record that a write replaces, and the number
//! of keys that a delete removes, come from a read before it.

use std::collections::BTreeSet;

use clerk::{
    Answer, At, KeyWrite, Op, Operand, OwnedOp, RangePage, RangeRead, Relation, Step, Transacted,
    Txn,
};
use wire::limits::TXN_ITEMS_MAX;

use super::{contains, flip, keys_of, native_lease, range};
use crate::errors::{Error, Result};
use crate::gateway::Gateway;
use crate::limits::TXN_OPS_MAX;
use crate::messages::{
    Compare, CompareResult, CompareTarget, DeleteRangeRequest, DeleteRangeResponse, KeyValue,
    PutRequest, PutResponse, RangeRequest, RangeResponse, RequestOp, ResponseHeader, ResponseOp,
    TxnRequest, TxnResponse,
};
use crate::users::User;

pub(crate) async fn put(user: &User, request: PutRequest) -> Result<PutResponse> {
    check_put(&request)?;
    if let (Step::Write(write), false) = (put_step(&request), request.prev_kv) {
        let position = user.apply(Op::from(write)).await?;
        return Ok(PutResponse { header: user.gateway.header(position), prev_kv: None });
    }
    alone(user, request.into()).await?.response_put.ok_or(Error::TimedOut)
}

pub(crate) async fn delete(
    user: &User,
    request: DeleteRangeRequest,
) -> Result<DeleteRangeResponse> {
    alone(user, request.into()).await?.response_delete_range.ok_or(Error::TimedOut)
}

async fn alone(user: &User, op: RequestOp) -> Result<ResponseOp> {
    let request = TxnRequest { success: vec![op], ..TxnRequest::default() };
    txn(user, request).await?.responses.pop().ok_or(Error::TimedOut)
}

pub(crate) async fn txn(user: &User, request: TxnRequest) -> Result<TxnResponse> {
    let checked = Checked::new(request, TXN_OPS_MAX, &mut { TXN_ITEMS_MAX })?;
    let has_one_delete = checked.writes()?.deletes.len() == 1;
    if let Some(reads) = checked.plain_reads() {
        return read_together(user, reads).await;
    }
    let native = checked.native(has_one_delete)?;
    let Answer::Transacted(mut done) = user.write(OwnedOp::from(&native)).await? else {
        return Err(Error::TimedOut);
    };
    // It has taken effect. If its reads are lost, no error may say that it has not.
    let pages = done.reads.take().unwrap_or_default().into_iter();
    let changes = done.deleted > 0 || native.taken(done.branches).into_iter().any(Step::stores);
    let (gateway, revision) = (&*user.gateway, done.revision.0 - u64::from(changes));
    let header = gateway.header(done.revision.0);
    let mut outcome = Outcome { gateway, done, pages, has_one_delete, revision };
    Ok(TxnResponse { header, ..outcome.of_txn(&checked).ok_or(Error::TimedOut)? })
}

/// Reads at one position. Unlike a transaction, that takes no entry of the log and has no limit.
async fn read_together(user: &User, reads: Vec<&RangeRequest>) -> Result<TxnResponse> {
    let now = user.probe(&keys_of(&reads[0].key, &reads[0].range_end)?).await?;
    let header = user.gateway.header(now.revision.0);
    let (mut responses, mut memory) = (Vec::new(), user.memory.charge(0));
    for read in reads {
        let page = range::read_all(user, read, At::from(now.position), &mut memory).await?;
        let response = RangeResponse { header: header.clone(), ..range::response(read, page) };
        responses.push(ResponseOp { response_range: Some(response), ..ResponseOp::default() });
    }
    Ok(TxnResponse { header, succeeded: true, responses })
}

/// A transaction whose parts are valid, each with its keys.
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

/// What some operations may write.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeSet<&'a [u8]>,
    deletes: Vec<&'a RangeRead>,
}

impl Checked {
    /// `ops_max` is the limit of each list, and `items_left` that of all together.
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

    /// Fails if any choice of lists would put a key that it also puts or deletes elsewhere.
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

    /// Its reads, if it has some and nothing else.
    fn plain_reads(&self) -> Option<Vec<&RangeRequest>> {
        let reads = self.then.iter().map(|operation| match operation {
            Operation::Range(request, _) => Some(request),
            _ => None,
        });
        (self.compares.is_empty() && !self.then.is_empty()).then(|| reads.collect())?
    }

    /// The only delete needs no read for its count, and so may have any size.
    fn native(&self, has_one_delete: bool) -> Result<Txn<'_>> {
        let mut txn = Txn::default();
        for (compare, keys) in &self.compares {
            let (from, to) = (&keys.from[..], keys.to.as_deref());
            let native =
                |(relation, operand)| clerk::Compare::Range { from, to, relation, operand };
            txn.compares.extend(conditions(compare)?.into_iter().map(native));
        }
        for (list, steps) in [(&self.then, &mut txn.then), (&self.otherwise, &mut txn.otherwise)] {
            for operation in list {
                match operation {
                    Operation::Range(_, read) => steps.push(Step::Read(read.clone())),
                    Operation::Put(put) => {
                        steps.extend(put.prev_kv.then(|| Step::Read(RangeRead::key(&put.key))));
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
    let (key, value) = (&put.key[..], &put.value[..]);
    match native_lease(put.lease) {
        lease if put.ignore_value || put.ignore_lease => Step::Update {
            key,
            value: (!put.ignore_value).then_some(value),
            lease: (!put.ignore_lease).then_some(lease),
        },
        Some(lease) => Step::Write(KeyWrite::PutLeased { key, lease: lease.into(), value }),
        None => Step::Write(KeyWrite::Put { key, value }),
    }
}

/// What must hold for each key. etcd's numbers have a sign, and those of the cluster have none.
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

/// Makes the responses, in the order of the operations. `None`: a read is missing.
struct Outcome<'a> {
    gateway: &'a Gateway,
    /// With the branches that were not reached yet.
    done: Transacted,
    pages: std::vec::IntoIter<RangePage>,
    has_one_delete: bool,
    /// After the operations so far.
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
                op.response_range = Some(RangeResponse { header: self.header(false), ..response });
            }
            Operation::Put(put) => {
                let previous = if put.prev_kv { self.pages.next()?.records.pop() } else { None };
                let prev_kv = previous.map(KeyValue::from);
                op.response_put = Some(PutResponse { header: self.header(true), prev_kv });
            }
            Operation::Delete { prev_kv, .. } => {
                let page = match *prev_kv || !self.has_one_delete {
                    true => self.pages.next()?,
                    false => RangePage { count: self.done.deleted.into(), ..RangePage::default() },
                };
                op.response_delete_range = Some(DeleteRangeResponse {
                    header: self.header(page.count > 0),
                    deleted: page.count.cast_signed(),
                    prev_kvs: page.records.into_iter().map(KeyValue::from).collect(),
                });
            }
            Operation::Txn(nested) => op.response_txn = Some(self.of_txn(nested)?),
        }
        Some(op)
    }

    fn header(&mut self, has_changed: bool) -> Option<ResponseHeader> {
        if has_changed {
            self.revision = self.done.revision.0;
        }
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
