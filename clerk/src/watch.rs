//! A watch: every change of some keys, once and in order, without polling.

use std::time::{Duration, Instant};

use raft::Index;
use wire::{Change, Item, Page};

use crate::ask::Ask;
use crate::clerk::Clerk;
use crate::core::{Answer, CallNumber, Cursor};
use crate::error::ClerkError;
use crate::range::Range;

/// A node replies after this time, even if nothing has changed. A lost node is noticed by then.
const IDLE_MS: u32 = 5_000;

/// The keys to watch, and the position to start from.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct WatchOptions {
    /// The keys. With `keys_only` there are no values. `limit` has no effect.
    pub range: Range,
    /// The position up to which all changes are known, such as an earlier [`Watch::position`]. `None`: from now on.
    pub since: Option<Index>,
    /// Where there is no position to continue from, begin with the keys as they are: without `since`, and when the changes since then are no longer kept.
    pub with_state: bool,
}

/// An update of the watched keys.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Update {
    /// The keys as they are at one position, in pages. The changes after that position follow.
    State {
        /// The same in all pages.
        position: Index,
        /// In byte order.
        items: Vec<Item>,
        /// This is the first page. Discard all earlier state.
        first: bool,
        /// This is the last page.
        last: bool,
    },
    /// All changes after the last update, up to this position. If a watch from now on begins without the state, its first update has no changes, only
    /// the position.
    Changes {
        /// There are no others up to here.
        position: Index,
        /// In the order of the log. Those of a transaction come together.
        changes: Vec<Change>,
    },
}

/// A watch without I/O: which call comes next, and what its answer means. [`Watch`] and the simulator carry out the calls.
#[derive(Clone, Debug)]
pub struct Follow {
    options: WatchOptions,
    position: Option<Index>,
    /// More pages of the state follow.
    next_page: Option<Cursor>,
}

impl Follow {
    /// Begins where the options say.
    pub fn new(options: WatchOptions) -> Follow {
        Follow { position: options.since, options, next_page: None }
    }

    /// See [`Watch::position`].
    pub fn position(&self) -> Option<Index> {
        self.position
    }

    /// See [`Watch::restart`].
    pub fn restart(&mut self) {
        (self.position, self.next_page) = (None, None);
    }

    /// The next call. Pass its answer to `take`.
    pub fn ask(&self) -> Ask {
        let range = self.options.range.clone();
        match (self.next_page, self.position) {
            (Some(cursor), _) => Ask::ScanNext { cursor },
            (None, Some(since)) => Ask::Watch { range, since, wait_ms: IDLE_MS },
            // Without the state, a scan of no keys returns the present position.
            (None, None) => Ask::Scan(Range { limit: (!self.options.with_state).then_some(0), ..range }),
        }
    }

    /// The update in an answer, if any. After an error, too, `ask` continues after the last update.
    pub fn take(&mut self, answer: Result<Answer, ClerkError>) -> Result<Option<Update>, ClerkError> {
        match answer {
            Ok(Answer::Page { page: Page { items, position, .. }, next }) => {
                let (first, last) = (self.next_page.is_none(), next.is_none());
                self.next_page = next;
                self.position = last.then_some(position);
                Ok(Some(match self.options.with_state {
                    true => Update::State { position, items, first, last },
                    false => Update::Changes { position, changes: Vec::new() },
                }))
            }
            Ok(Answer::Changes { position, changes }) => {
                self.position = Some(position);
                Ok((!changes.is_empty()).then_some(Update::Changes { position, changes }))
            }
            Ok(_) => unreachable!("the core answers what was asked"),
            // Begin again with the state.
            Err(ClerkError::ScanLost { .. }) => {
                self.next_page = None;
                Ok(None)
            }
            Err(ClerkError::PositionGone { .. }) if self.options.with_state => {
                self.position = None;
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns every change of the watched keys, from any node.
///
/// A lost node is replaced by another, without gaps or repeats. An error does not end the watch either: the next call continues after the last update.
#[derive(Debug)]
pub struct Watch<'a> {
    clerk: &'a mut Clerk,
    follow: Follow,
    call: Option<CallNumber>,
    /// How long the call has been waited for. It has no deadline, since the caller may be busy with the last update.
    waited: Duration,
}

impl Clerk {
    /// Watches keys. The first call of the returned value asks the cluster.
    pub fn watch(&mut self, options: WatchOptions) -> Watch<'_> {
        Watch { clerk: self, follow: Follow::new(options), call: None, waited: Duration::ZERO }
    }
}

impl Watch<'_> {
    /// The next update. `None`: there is none yet, after this time or when a [watched descriptor](Clerk::watch_descriptor) is readable.
    pub fn next_within(&mut self, wait: Duration) -> Result<Option<Update>, ClerkError> {
        let began = Instant::now();
        loop {
            let call = self.call();
            let (left, silence_max) =
                (wait.saturating_sub(began.elapsed()), self.clerk.options.timeout.saturating_add(Duration::from_millis(IDLE_MS.into())));
            let turn = Instant::now();
            let answer = self.clerk.wait_for(call, left.min(silence_max.saturating_sub(self.waited))).transpose();
            self.waited += turn.elapsed();
            let Some(answer) = answer else {
                if self.waited < silence_max {
                    return Ok(None);
                }
                self.clerk.give_up(call); // the next turn returns the error
                continue;
            };
            self.call = None;
            if let Some(update) = self.follow.take(answer)? {
                return Ok(Some(update));
            }
        }
    }

    /// All changes up to here were returned: the `since` of a later watch that continues this one. `None`: not all of the state was returned yet.
    pub fn position(&self) -> Option<Index> {
        self.follow.position()
    }

    /// Begins again as if there had been no `since`: with the state, if it was asked for.
    pub fn restart(&mut self) {
        self.follow.restart();
        if let Some(call) = self.call.take() {
            self.clerk.forget(call);
        }
    }

    /// The call in flight, or a new one.
    fn call(&mut self) -> CallNumber {
        if let Some(call) = self.call {
            return call;
        }
        self.waited = Duration::ZERO;
        *self.call.insert(self.clerk.submit(self.follow.ask(), Duration::MAX))
    }
}

impl Iterator for Watch<'_> {
    type Item = Result<Update, ClerkError>;

    /// Waits for the next update. It never returns `None`.
    fn next(&mut self) -> Option<Result<Update, ClerkError>> {
        loop {
            if let Some(update) = self.next_within(Duration::MAX).transpose() {
                return Some(update);
            }
        }
    }
}

impl Drop for Watch<'_> {
    fn drop(&mut self) {
        if let Some(call) = self.call.take() {
            self.clerk.forget(call);
        }
    }
}
