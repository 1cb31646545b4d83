//! The number of keys that a paged list has left. etcd's clients expect it with every page.
//!
//! A count at a revision never changes. So after the first page it is enough to count the keys that
//! the list has passed since this gateway saw it last, and to subtract them.

use std::collections::VecDeque;

use clerk::RangeRead;
use clerk::internal::{Page, requests};
use parking_lot::Mutex;

use crate::errors::Result;
use crate::limits::{COUNTS_MAX, SHORT_LEN_MAX};
use crate::users::User;

/// A user's cache of recent key counts: each item is a range at a fixed revision, and the number of
/// keys in it. The newest comes first.
pub(crate) type Counts = Mutex<VecDeque<(RangeRead, u64)>>;

/// Returns the number of keys in a range at a fixed log position.
pub(super) async fn count(user: &User, keys: RangeRead) -> Result<u64> {
    let known = {
        let mut counts = user.counts.lock();
        let place = counts.iter().position(|(wider, _)| passed(wider, &keys).is_some());
        let known = place.and_then(|place| counts.remove(place));
        known.and_then(|(wider, count)| Some((passed(&wider, &keys)?, count)))
    };
    let count = match known {
        // The keys that were passed may have left the history, or the user's roles.
        Some((passed, all)) if let Ok(passed) = walk(user, &passed).await => all - passed,
        _ => walk(user, &keys).await?,
    };
    if keys.from.len() + keys.to.as_ref().map_or(0, Vec::len) <= SHORT_LEN_MAX {
        let mut counts = user.counts.lock();
        counts.push_front((keys, count));
        counts.truncate(COUNTS_MAX);
    }
    Ok(count)
}

/// Returns the range that a paged list has read while it shrank from `wider` to `rest`. Returns
/// `None` unless `rest` is the beginning or the end of `wider`, at the same log position.
fn passed(wider: &RangeRead, rest: &RangeRead) -> Option<RangeRead> {
    if wider.at != rest.at {
        None
    } else if wider.to == rest.to && wider.from <= rest.from {
        Some(RangeRead { to: Some(rest.from.clone()), ..wider.clone() })
    } else if wider.from == rest.from && (wider.to.is_none() || rest.to < wider.to) {
        Some(RangeRead { from: rest.to.clone()?, ..wider.clone() })
    } else {
        None
    }
}

/// Counts the keys in a range by asking the cluster, page by page.
async fn walk(user: &User, keys: &RangeRead) -> Result<u64> {
    let read = RangeRead { limit: Some(0), count: true, ..keys.clone() };
    let stale = true; // the position is fixed, as for every later page of a list
    let mut next = Some(requests::range(read, stale));
    let mut count = 0;
    while let Some(request) = next {
        let page;
        Page { page, next } = user.page(request).await?;
        count += page.count;
    }
    user.gateway.metrics.counted.inc_by(count);
    Ok(count)
}
