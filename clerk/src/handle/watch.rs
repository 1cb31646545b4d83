//! A watch: every change of some keys, once and in order, without polling.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;

use raft::Index;
use wire::{Change, EventsPage, KeyRecord, RangePage, Reply};

use crate::answer::Answer;
use crate::backoff::Backoff;
use crate::error::ClerkError;
use crate::handle::blocking::{block_on, block_within};
use crate::handle::worker::Pending;
use crate::handle::{AsyncClerk, Clerk};
use crate::partial::PartialPosition;
use crate::request::{Range, Request};
use crate::timeout::Timeout;

/// A node replies after this time, even if nothing has changed. A lost node is noticed by then.
const IDLE_MS: u32 = 5_000;

/// The keys to watch, and the position to start from.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct WatchOptions {
    /// The keys. With `keys_only` there are no values. `limit` has no effect.
    pub range: Range,
    /// The position up to which all changes are known, such as an earlier [`Watch::position`].
    /// `None`: from now on.
    pub since: Option<Index>,
    /// Where there is no position to continue from, begin with the keys as they are: without
    /// `since`, and when the changes since then are no longer kept.
    pub with_state: bool,
}

impl WatchOptions {
    /// The keys with this prefix as they are, and then their changes.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> WatchOptions {
        WatchOptions { range: Range::prefix(prefix), since: None, with_state: true }
    }

    /// Watches the changes of a range from now on, without reading its keys first.
    pub fn new(range: Range) -> WatchOptions {
        WatchOptions { range, since: None, with_state: false }
    }

    /// Sets the position after which changes are reported.
    #[must_use]
    pub fn with_since(self, since: impl Into<Option<Index>>) -> Self {
        Self { since: since.into(), ..self }
    }

    /// Sets whether the watch reads the current keys when it has no position to continue from.
    #[must_use]
    pub fn with_state(self, with_state: bool) -> Self {
        Self { with_state, ..self }
    }
}

/// An update of the watched keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub enum Update {
    /// The keys as they are at one position, in pages. The changes after that position follow.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    State {
        /// The position of the keys, which all pages share.
        position: Index,
        /// In byte order.
        items: Vec<KeyRecord>,
        /// This is the first page. Discard all earlier state.
        first: bool,
        /// This is the last page.
        last: bool,
    },
    /// All changes after the last update, up to this position. If a watch from now on begins
    /// without the state, its first update has no changes, only the position.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Changes {
        /// There are no others up to here.
        position: Index,
        /// In the order of the log. Those of a transaction come together.
        changes: Vec<Change>,
    },
}

/// A watch without I/O: which call comes next, and what its answer means. [`Watch`] and the
/// simulator carry out the calls.
#[derive(Clone, Debug)]
pub struct WatchState {
    options: WatchOptions,
    position: Option<Index>,
    /// More pages of the state follow.
    next_page: Option<Request>,
    partial: PartialPosition,
}

impl WatchState {
    /// Begins where the options say.
    pub fn new(options: WatchOptions) -> WatchState {
        WatchState {
            position: options.since,
            options,
            next_page: None,
            partial: PartialPosition::default(),
        }
    }

    /// See [`Watch::position`].
    pub fn position(&self) -> Option<Index> {
        self.position
    }

    /// See [`Watch::restart`].
    pub fn restart(&mut self) {
        (self.position, self.next_page, self.partial) = Default::default();
    }

    /// The timeout for its calls, which may wait at the node, if that of other calls is `usual`.
    pub fn timeout(usual: Timeout) -> Timeout {
        usual.plus_wait(Duration::from_millis(IDLE_MS.into()))
    }

    /// The next call. Pass its answer to `take`.
    pub fn ask(&self) -> Request {
        let range = self.options.range.clone();
        match (&self.next_page, self.position) {
            (Some(next), _) => next.clone(),
            (None, Some(since)) => self.partial.watch(range.into(), since, IDLE_MS),
            // Without the state, a scan of no keys returns the present position.
            (None, None) => {
                Request::from(Range { limit: (!self.options.with_state).then_some(0), ..range })
            }
        }
    }

    /// The update in an answer, if any. After an error, too, `ask` continues after the last
    /// update.
    pub fn take(
        &mut self,
        answer: Result<Answer, ClerkError>,
    ) -> Result<Option<Update>, ClerkError> {
        match answer {
            Ok(Answer { reply: Reply::Range(page), next }) => {
                let RangePage { records: items, position, .. } = page;
                let first = self.next_page.is_none();
                let last = next.is_none();
                self.next_page = next;
                self.position = last.then_some(position);
                Ok(Some(match self.options.with_state {
                    true => Update::State { position, items, first, last },
                    false => Update::Changes { position, changes: Vec::new() },
                }))
            }
            Ok(answer) => {
                let page: EventsPage = answer.decode()?;
                let position = page.position;
                let changes: Vec<_> =
                    self.partial.complete(page).into_iter().map(Change::from).collect();
                self.position = Some(position);
                Ok((!changes.is_empty()).then_some(Update::Changes { position, changes }))
            }
            Err(ClerkError::ScanLost { .. } | ClerkError::PositionGone { .. })
                if self.options.with_state =>
            {
                self.restart();
                Ok(None)
            }
            Err(error) => Err(error),
        }
    }
}

/// Returns every change of the watched keys, from any node.
///
/// A lost node is replaced by another, without gaps or repeats. An error does not end the watch
/// either: the next call pauses, and continues after the last update.
#[derive(Debug)]
pub struct Watch(AsyncWatch);

/// Like [`Watch`], as a stream without an end.
#[derive(Debug)]
pub struct AsyncWatch {
    clerk: AsyncClerk,
    follow: WatchState,
    call: Option<Pending>,
    pause: Option<Pending<()>>,
    backoff: Backoff,
}

impl Clerk {
    /// Watches keys. The watch begins when its first update is requested.
    ///
    /// ```no_run
    /// # let clerk = clerk::Clerk::new(["127.0.0.1:7117"], Default::default())?;
    /// for update in clerk.watch(clerk::WatchOptions::prefix("config/")) {
    ///     println!("{:?}", update?);
    /// }
    /// # Ok::<(), clerk::ClerkError>(())
    /// ```
    pub fn watch(&self, options: WatchOptions) -> Watch {
        Watch(self.0.watch(options))
    }
}

impl AsyncClerk {
    /// See [`Clerk::watch`].
    pub fn watch(&self, options: WatchOptions) -> AsyncWatch {
        AsyncWatch {
            clerk: self.clone(),
            follow: WatchState::new(options),
            call: None,
            pause: None,
            backoff: Backoff::default(),
        }
    }
}

impl Watch {
    /// The next update. `None`: there is none within this time.
    ///
    /// # Errors
    /// [`ClerkError::PositionGone`] if the next changes are no longer kept and the options do not
    /// ask for the state; otherwise [those of every call](crate::Clerk#errors).
    pub fn next_within(&mut self, wait: Duration) -> Result<Option<Update>, ClerkError> {
        block_within(wait, self.0.update()).transpose()
    }

    /// All changes up to here were returned: the `since` of a later watch that continues this one.
    /// `None`: not all of the state was returned yet.
    pub fn position(&self) -> Option<Index> {
        self.0.position()
    }

    /// Begins again as if there had been no `since`: with the state, if it was asked for.
    pub fn restart(&mut self) {
        self.0.restart();
    }
}

impl Iterator for Watch {
    type Item = Result<Update, ClerkError>;

    /// Waits for the next update. It never returns `None`.
    fn next(&mut self) -> Option<Self::Item> {
        Some(block_on(self.0.update()))
    }
}

impl AsyncWatch {
    /// The next update. Dropping the future loses none.
    pub async fn update(&mut self) -> Result<Update, ClerkError> {
        poll_fn(|context| self.poll_update(context)).await
    }

    /// See [`Watch::position`].
    pub fn position(&self) -> Option<Index> {
        self.follow.position()
    }

    /// See [`Watch::restart`].
    pub fn restart(&mut self) {
        self.follow.restart();
        self.call = None;
    }

    fn poll_update(&mut self, context: &mut Context<'_>) -> Poll<Result<Update, ClerkError>> {
        loop {
            if let Some(pause) = &mut self.pause {
                let _ = ready!(Pin::new(pause).poll(context)); // the call fails, too
                self.pause = None;
            }
            let call = self.call.get_or_insert_with(|| {
                self.clerk.start(self.follow.ask(), None, WatchState::timeout(self.clerk.timeout))
            });
            let taken = self.follow.take(ready!(Pin::new(call).poll(context)));
            self.call = None;
            self.pause = Some(self.backoff.after(&taken))
                .filter(|pause| !pause.is_zero())
                .map(|pause| self.clerk.sleep(pause));
            if let Some(update) = taken.transpose() {
                return Poll::Ready(update);
            }
        }
    }
}

#[cfg(feature = "async")]
impl futures_core::Stream for AsyncWatch {
    type Item = Result<Update, ClerkError>;

    fn poll_next(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.poll_update(context).map(Some)
    }
}
