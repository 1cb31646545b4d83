//! Reads of ranges, and compaction. The nodes read in the order of the keys; other orders and the
//! filters need the whole range here.

use clerk::internal::{Page, requests};
use clerk::{At, KeyRecord, RangePage, RangeRead};
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::time::Instant;
use wire::{HistoryOp, Op};

use super::{Messages, counts, keys_of};
use crate::buffers::{Buffer, Buffered};
use crate::errors::{Error, Result};
use crate::limits::{COMPACTION_DELAY, COMPACTION_DELAY_READS};
use crate::messages::{
    CompactionRequest, HeaderResponse, KeyValue, RangeRequest, RangeResponse, RangeStreamResponse,
    SortOrder, SortTarget,
};
use crate::metrics::CallTimer;
use crate::users::{Caller, User};

/// Handles `Range`, which reads a range of keys.
///
/// It reads from the nodes' key history, which costs the nodes nothing between pages and survives
/// their failure. If a read of the current revision is overtaken by a compaction, it is repeated on
/// a frozen view of the keys that one node keeps.
pub(crate) async fn range(
    caller: &Caller,
    request: RangeRequest,
) -> Result<Buffered<RangeResponse>> {
    let mut buffer = caller.reply_buffer();
    let stale = request.serializable;
    let page = loop {
        match read_all(caller, read_for(&request)?, stale, &mut buffer).await {
            Ok(page) => break page,
            Err(Error::Compacted(_)) if request.revision <= 0 => {
                break Box::pin(read_view(caller, read_for(&request)?, &mut buffer)).await?;
            }
            // Below level 7, `kvcli compact now` can pass the present revision, which must stay
            // readable.
            Err(compacted @ Error::Compacted(_)) => {
                let present = read_for(&RangeRequest { revision: 0, ..request.clone() })?;
                let check = |page: RangePage| match page.revision.0.cast_signed() {
                    revision if revision == request.revision => Ok(page),
                    _ => Err(compacted.clone()),
                };
                let keys = RangeRead { count: false, ..present.clone() };
                check(Box::pin(caller.probe(&keys)).await?)?;
                break check(Box::pin(read_view(caller, present, &mut buffer)).await?)?;
            }
            Err(error) => Box::pin(buffer.recover(error)).await?,
        }
    };
    let header = caller.gateway.header(checked_revision(&request, &page)?);
    Ok(buffer.with(RangeResponse { header, ..response(&request, page) }))
}

/// Handles `RangeStream`, which sends the keys of a range in several responses. Only the last one
/// has the header and the count.
pub(crate) fn range_stream(
    caller: Caller,
    requests: Messages<RangeRequest>,
) -> Messages<Buffered<RangeStreamResponse>> {
    requests.take(1).map(move |request| parts(caller.clone(), request?)).try_flatten().boxed()
}

fn parts(caller: Caller, request: RangeRequest) -> Result<Messages<Buffered<RangeStreamResponse>>> {
    let pages = Pages::new(read_for(&request)?, request.serializable);
    let parts = stream::try_unfold(Some((caller, request, pages)), |state| async {
        let Some((caller, request, mut pages)) = state else { return Ok(None) };
        let Buffered { value: part, buffer } = match is_in_key_order(&request) {
            true => next_part(&caller, &request, &mut pages).await?,
            false => range(&caller, request.clone()).await?,
        };
        let state = part.header.is_none().then_some((caller, request, pages));
        let value = RangeStreamResponse { range_response: Some(part) };
        Ok(Some((Buffered { value, buffer }, state)))
    });
    Ok(parts.boxed())
}

async fn next_part(
    caller: &Caller,
    request: &RangeRequest,
    pages: &mut Pages,
) -> Result<Buffered<RangeResponse>> {
    let mut buffer = caller.reply_buffer();
    let records = loop {
        match pages.next(caller, &mut buffer).await {
            Ok(records) if records.is_empty() && pages.rest.is_some() => {}
            Ok(records) => break records,
            Err(error) => buffer.recover(overtaken(request, error)).await?,
        }
    };
    let revision = checked_revision(request, &pages.total)?;
    let kvs = records.into_iter().map(KeyValue::from).collect();
    let mut part = RangeResponse { kvs, ..RangeResponse::default() };
    if pages.rest.is_none() {
        part.header = caller.gateway.header(revision);
        part.count = pages.total.count.cast_signed();
        part.more = !request.count_only && (1..part.count).contains(&request.limit);
    }
    Ok(buffer.with(part))
}

/// Turns a compaction error into a timeout if the request was for the present revision. Such a
/// client expects no compaction error, but retries after a timeout.
pub(super) fn overtaken(request: &RangeRequest, error: Error) -> Error {
    match error {
        Error::Compacted(_) if request.revision <= 0 => Error::TimedOut,
        error => error,
    }
}

/// Returns the cluster's revision from `page`, or fails if the request names a later one. The Raft
/// log may extend beyond that revision, but etcd clients must see those log positions as future
/// revisions.
pub(super) fn checked_revision(request: &RangeRequest, page: &RangePage) -> Result<u64> {
    let is_future = page.revision.0.cast_signed() < request.revision;
    if is_future { Err(Error::FutureRevision) } else { Ok(page.revision.0) }
}

/// A range that is read page by page, all at the log position of the first page.
struct Pages {
    /// The part of the range that is still to be read, or `None` after the last page.
    rest: Option<RangeRead>,
    stale: bool,
    is_first: bool,
    /// The log position and revision of the first page, and the count so far.
    total: RangePage,
}

impl Pages {
    fn new(read: RangeRead, stale: bool) -> Pages {
        let rest = Some(RangeRead { count: false, ..read });
        Pages { rest, stale, is_first: true, total: RangePage::default() }
    }

    /// Reads the next page, and charges its records to `buffer`. After `Error::NoMemory`, the next
    /// call reads the same page again.
    async fn next(&mut self, user: &User, buffer: &mut Buffer) -> Result<Vec<KeyRecord>> {
        let Some(read) = &self.rest else { return Ok(Vec::new()) };
        let ask = |stale| user.page(requests::range(read.clone(), stale));
        let told = user.gateway.revision();
        // Later pages name the position of the first, so they need no majority:
        // `Query::later_page`.
        let mut page = ask(self.stale || !self.is_first).await?.page;
        // A member of etcd never goes back in time, so its clients read their own writes.
        if self.is_first && self.stale && page.revision.0 < told {
            page = ask(false).await?.page;
        }
        buffer.grow(memory_of(&page.records))?;
        if std::mem::take(&mut self.is_first) {
            self.total.position = page.position;
            self.total.revision = page.revision;
        }
        self.total.count += page.count;
        let rest = self.rest.take().and_then(|read| RangeRead { count: true, ..read }.after(&page));
        match rest {
            Some(rest) if rest.limit == Some(0) => {
                // Later pages of the list will name the revision, not the position.
                let rest = rest.at(self.total.position.min(self.total.revision));
                self.total.count += Box::pin(counts::count(user, rest)).await?;
            }
            rest => self.rest = rest.map(|rest| RangeRead { count: false, ..rest }),
        }
        Ok(page.records)
    }
}

/// Reads all pages, and counts the keys beyond the limit.
pub(super) async fn read_all(
    user: &User,
    read: RangeRead,
    stale: bool,
    buffer: &mut Buffer,
) -> Result<RangePage> {
    let mut pages = Pages::new(read, stale);
    let mut records = pages.next(user, buffer).await?;
    while pages.rest.is_some() {
        records.extend(pages.next(user, buffer).await?);
    }
    Ok(RangePage { records, ..pages.total })
}

/// Reads the current keys of a range from a frozen view of the store. One node keeps that view
/// unchanged for the whole read, despite writes and compactions.
async fn read_view(user: &User, read: RangeRead, buffer: &mut Buffer) -> Result<RangePage> {
    // It is too late to wait for memory once the node keeps the view.
    buffer.wait_for(usize::MAX).await?;
    let whole = whole_range(&read);
    let Page { mut page, mut next } = user.page(requests::scan(whole, false)).await?;
    let mut all = RangePage { revision: page.revision.min(page.position), ..RangePage::default() };
    loop {
        if read.descending || all.count < read.limit.unwrap_or(u64::MAX) {
            buffer.grow(memory_of(&page.records))?;
            all.records.extend(page.records);
        }
        all.count += page.count;
        let Some(request) = next else { return Ok(select(&read, all)) };
        Page { page, next } = user.page(request).await?;
    }
}

/// Returns a read of the same range in ascending order and without a limit. `select` then applies
/// the original order and limit to the result.
pub(super) fn whole_range(read: &RangeRead) -> RangeRead {
    let keys_only = read.keys_only || read.limit == Some(0);
    RangeRead { keys_only, limit: None, descending: false, count: false, ..read.clone() }
}

/// Applies the order and the limit of `read` to the result of its `whole_range`.
pub(super) fn select(read: &RangeRead, mut whole: RangePage) -> RangePage {
    if read.descending {
        whole.records.reverse();
    }
    whole
        .records
        .truncate(read.limit.and_then(|limit| limit.try_into().ok()).unwrap_or(usize::MAX));
    whole
}

pub(super) fn memory_of(records: &[KeyRecord]) -> usize {
    size_of_val(records) + records.iter().map(KeyRecord::encoded_len).sum::<usize>()
}

/// Translates etcd's range request to a read of the cluster. Fails for an empty key or invalid sort
/// options.
pub(super) fn read_for(request: &RangeRequest) -> Result<RangeRead> {
    let keys = keys_of(&request.key, &request.range_end)?;
    let sort = SortOrder::of(request.sort_order).zip(SortTarget::of(request.sort_target));
    let (order, target) = sort.ok_or(Error::InvalidSort)?;
    Ok(RangeRead {
        at: positive(request.revision).map_or(At::Now, At::Position),
        limit: if request.count_only {
            Some(0)
        } else {
            positive(request.limit).filter(|_| is_in_key_order(request))
        },
        keys_only: request.keys_only && target != SortTarget::Value,
        descending: (order, target) == (SortOrder::Descend, SortTarget::Key),
        count: true,
        ..keys
    })
}

/// Returns whether the request sorts by key and has no filter, so that the nodes can apply its
/// limit.
fn is_in_key_order(request: &RangeRequest) -> bool {
    request.sort_target == SortTarget::Key as i32 && !has_filter(request)
}

fn positive(number: i64) -> Option<u64> {
    (number > 0).then_some(number.cast_unsigned())
}

/// Returns whether the request bounds the revision of creation or of the last write. 0 is no bound.
fn has_filter(request: &RangeRequest) -> bool {
    request.min_create_revision != 0
        || request.max_create_revision != 0
        || request.min_mod_revision != 0
        || request.max_mod_revision != 0
}

/// Builds etcd's range response, without its header. `page` is the complete result of the read that
/// `read_for` made from `request`.
pub(super) fn response(request: &RangeRequest, page: RangePage) -> RangeResponse {
    let is_cut = !request.count_only && (page.records.len() as u64) < page.count;
    let within = |min: i64, max: i64, revision| min <= revision && (max == 0 || revision <= max);
    let mut kvs: Vec<KeyValue> = page.records.into_iter().map(KeyValue::from).collect();
    kvs.retain(|kv| {
        within(request.min_create_revision, request.max_create_revision, kv.create_revision)
            && within(request.min_mod_revision, request.max_mod_revision, kv.mod_revision)
    });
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
        for kv in &mut kvs {
            kv.value = Vec::new();
        }
    }
    RangeResponse { header: None, kvs, more, count: page.count.cast_signed() }
}

/// Handles etcd's `Compact` call, which drops the history before a revision.
///
/// In etcd, a compaction does not cancel watchers that keep up. Gateways poll for events, so this
/// first waits to give them time to fetch the events up to that revision. `timer` leaves
/// that wait out, because etcd's alert for slow requests would take it for a fault.
pub(crate) async fn compact(
    user: &User,
    request: CompactionRequest,
    timer: &CallTimer,
) -> Result<HeaderResponse> {
    let position = u64::try_from(request.revision).map_err(|_| Error::Compacted(0))?;
    let began = Instant::now();
    // The log may be further. A compaction up to there would end reads at the present revision.
    let revision = user.revision().await?;
    if revision < position {
        return Err(Error::FutureRevision);
    }
    timer.pause(COMPACTION_DELAY + COMPACTION_DELAY_READS * began.elapsed()).await;
    match user.apply(Op::History(HistoryOp::Compact { position, keep_changes: true })).await {
        // Until the first compaction, one at 0 succeeds.
        Ok(_) | Err(Error::Compacted(0)) => {
            Ok(HeaderResponse { header: user.gateway.header(revision) })
        }
        Err(error) => Err(error),
    }
}
