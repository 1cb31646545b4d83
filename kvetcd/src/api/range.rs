//! Reads of ranges, and compaction. The nodes read in the order of the keys; other orders and the
//! filters need the whole range here.

use clerk::{At, KeyRecord, Op, RangePage, RangeRead};
use tonic::Code;
use wire::HistoryOp;

use super::keys_of;
use crate::errors::{Error, Result};
use crate::messages::{
    CompactionRequest, HeaderResponse, KeyValue, RangeRequest, RangeResponse, SortOrder, SortTarget,
};
use crate::shares::Share;
use crate::users::User;

pub(crate) async fn range(user: &User, request: RangeRequest) -> Result<RangeResponse> {
    let page = read_all(user, &request, At::Now, &mut user.memory.charge(0)).await?;
    Ok(RangeResponse { header: user.gateway.header(page.revision.0), ..response(&request, page) })
}

/// Reads all pages. `present` is the time to read if the request names none.
pub(super) async fn read_all(
    user: &User,
    request: &RangeRequest,
    present: At,
    memory: &mut Share,
) -> Result<RangePage> {
    let (read, told) = (read_for(request)?, user.gateway.revision());
    let read = if read.at == At::Now { read.at(present) } else { read };
    let overtaken = |error| match error {
        Error::Compacted(_) if request.revision <= 0 => Error::TimedOut, // clients try again
        error => error,
    };
    let mut page = user.page(read.clone(), request.serializable).await.map_err(overtaken)?;
    // A member of etcd never goes back in time, so its clients read their own writes.
    if request.serializable && page.revision.0 < told {
        page = user.page(read.clone(), false).await.map_err(overtaken)?;
    }
    if page.revision.0.cast_signed() < request.revision {
        return Err(Error::FutureRevision);
    }
    let mut all =
        RangePage { position: page.position, revision: page.revision, ..Default::default() };
    loop {
        let len = page.records.iter().map(|one| size_of::<KeyRecord>() + one.encoded_len()).sum();
        memory.grow(len).map_err(|_| no_room())?;
        all.records.append(&mut page.records);
        (all.count, all.rest) = (all.count + page.count, page.rest);
        let Some(next) = read.after(&all) else { return Ok(all) };
        page = user.page(next, request.serializable).await.map_err(overtaken)?;
    }
}

fn no_room() -> Error {
    let message = "kvetcd: no room for the reply: read with a limit, or raise --max-buffer-bytes";
    Error::Other(Code::ResourceExhausted, message.into())
}

/// What to ask the cluster.
pub(super) fn read_for(request: &RangeRequest) -> Result<RangeRead> {
    let keys = keys_of(&request.key, &request.range_end)?;
    let sort = SortOrder::of(request.sort_order).zip(SortTarget::of(request.sort_target));
    let (order, target) = sort.ok_or(Error::InvalidSort)?;
    let is_plain = target == SortTarget::Key && filters(request) == [[0; 2]; 2];
    Ok(RangeRead {
        at: positive(request.revision).map_or(At::Now, At::Position),
        limit: if request.count_only {
            Some(0)
        } else {
            positive(request.limit).filter(|_| is_plain)
        },
        keys_only: request.keys_only && target != SortTarget::Value,
        descending: (order, target) == (SortOrder::Descend, SortTarget::Key),
        count: true,
        ..keys
    })
}

fn positive(number: i64) -> Option<u64> {
    (number > 0).then_some(number.cast_unsigned())
}

/// The bounds of the revisions of creation and of the last write. 0 is none.
fn filters(request: &RangeRequest) -> [[i64; 2]; 2] {
    [
        [request.min_create_revision, request.max_create_revision],
        [request.min_mod_revision, request.max_mod_revision],
    ]
}

/// The response without its header, from the whole result of `read_for`.
pub(super) fn response(request: &RangeRequest, page: RangePage) -> RangeResponse {
    let is_cut = !request.count_only && (page.records.len() as u64) < page.count;
    let [created, modified] = filters(request);
    let within = |[min, max]: [i64; 2], revision| min <= revision && (max == 0 || revision <= max);
    let mut kvs: Vec<KeyValue> = page.records.into_iter().map(KeyValue::from).collect();
    kvs.retain(|kv| within(created, kv.create_revision) && within(modified, kv.mod_revision));
    let target = SortTarget::of(request.sort_target);
    kvs.sort_by(|one, other| {
        let order = match target {
            None | Some(SortTarget::Key) => std::cmp::Ordering::Equal, // they are in order
            Some(SortTarget::Version) => one.version.cmp(&other.version),
            Some(SortTarget::Create) => one.create_revision.cmp(&other.create_revision),
            Some(SortTarget::Mod) => one.mod_revision.cmp(&other.mod_revision),
            Some(SortTarget::Value) => one.value.cmp(&other.value),
        };
        if request.sort_order == SortOrder::Descend as i32 { order.reverse() } else { order }
    });
    let limit =
        positive(request.limit).and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX);
    let more = is_cut || limit < kvs.len();
    kvs.truncate(limit);
    if request.keys_only {
        kvs.iter_mut().for_each(|kv| kv.value = Vec::new());
    }
    RangeResponse { header: None, kvs, more, count: page.count.cast_signed() }
}

pub(crate) async fn compact(user: &User, request: CompactionRequest) -> Result<HeaderResponse> {
    let position = u64::try_from(request.revision).map_err(|_| Error::Compacted(0))?;
    // The log may be further. A compaction up to there would end reads at the present revision.
    let revision = user.revision().await?;
    if revision < position {
        return Err(Error::FutureRevision);
    }
    match user.apply(Op::History(HistoryOp::Compact { position, keep_changes: true })).await {
        // Until the first compaction, one at 0 succeeds.
        Ok(_) | Err(Error::Compacted(0)) => {
            Ok(HeaderResponse { header: user.gateway.header(revision) })
        }
        Err(error) => Err(error),
    }
}
