//! Asks the cluster for the keys and directories that begin with what the user has typed.

use std::collections::BTreeSet;
use std::sync::mpsc::{self, Sender};
use std::time::{Duration, Instant};

use clerk::internal::Driver;
use clerk::{Namespace, Options, RangeRead};

use crate::commands::scans::directory::{Entry, Listing};

/// The text that ends the name of a directory.
pub(crate) const SEPARATOR: &str = "/";
/// The maximum number of names that are offered, apart from the last of all.
const NAMES_MAX: usize = 1000;
/// How long completion waits in all. It leaves time to ask a second node if the first is silent.
const WAIT_MAX: Duration = Duration::from_secs(1);

/// The cluster and the namespace whose keys are completed.
pub(crate) struct Source {
    pub(crate) endpoints: Vec<String>,
    pub(crate) options: Options,
    pub(crate) namespace: Namespace,
}

/// Returns the sorted names on the level of `typed`, from stale reads of any node. If they are too
/// many or arrive too slowly, it returns the first ones and the last, which have the same beginning
/// in common as all of them.
///
/// `source` and the search run on a thread that is abandoned after [`WAIT_MAX`], because reading a
/// file or looking up a host name may block for ever.
pub(crate) fn find(
    typed: Vec<u8>,
    source: impl FnOnce() -> Option<Source> + Send + 'static,
) -> Vec<Vec<u8>> {
    let deadline = Instant::now() + WAIT_MAX;
    let (sender, pages) = mpsc::channel();
    // Without a thread the channel is closed, and nothing is found.
    let _ = std::thread::Builder::new().spawn(move || search(source()?, &typed, &sender));
    let mut names = BTreeSet::new();
    while let Some(left) = deadline.checked_duration_since(Instant::now())
        && let Ok(page) = pages.recv_timeout(left)
    {
        names.extend(page);
    }
    names.into_iter().collect()
}

/// Sends the names page by page, until there are enough, a request fails, or nobody waits any more.
fn search(source: Source, typed: &[u8], pages: &Sender<Vec<Vec<u8>>>) -> Option<()> {
    let Source { endpoints, options, namespace } = source;
    let mut clerk = Driver::new(endpoints, options.with_timeout(WAIT_MAX)).ok()?;
    let prefix = namespace.key(typed);
    let listing = |descending| {
        let keys = RangeRead { descending, ..RangeRead::prefix(&prefix) };
        Listing::new(keys, prefix.len(), SEPARATOR.as_bytes(), true)
    };
    let mut next_entries = |listing: &mut Listing<'_>| loop {
        let page = clerk.execute(listing.request()?).ok()?.page;
        let entries = listing.take(page);
        if !entries.is_empty() {
            break Some(entries);
        }
    };
    let name = |entry: Entry| entry.name()[namespace.prefix().len()..].to_vec();
    let mut last = next_entries(&mut listing(true))?.into_iter().next();
    let mut ascending = listing(false);
    let mut left = NAMES_MAX;
    while left > 0 {
        let mut entries = next_entries(&mut ascending)?;
        entries.truncate(left);
        left -= entries.len();
        pages.send(entries.into_iter().chain(last.take()).map(name).collect()).ok()?;
    }
    Some(())
}
