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

/// How long a node waits for a change before it replies anyway. A lost node is noticed by then.
const IDLE_MS: u32 = 5_000;

/// The keys to watch, and the log position to start from.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
#[non_exhaustive]
pub struct WatchOptions {
    /// The keys to watch. With `keys_only` there are no values. `limit` has no effect.
    pub range: Range,
    /// The log position up to which all changes are known, such as an earlier [`Watch::position`].
    /// With `None`, the watch starts at the present.
    pub since: Option<Index>,
    /// Whether the watch first reports the current keys when it has no log position to continue
    /// from. That is the case without `since`, and when the changes since then are no longer kept.
    pub with_state: bool,
}

impl WatchOptions {
    /// Watches the keys with this prefix: first their current values, and then their changes.
    pub fn prefix(prefix: impl AsRef<[u8]>) -> WatchOptions {
        WatchOptions { range: Range::prefix(prefix), since: None, with_state: true }
    }

    /// Watches the changes of a range from now on, without reading its keys first.
    pub fn new(range: Range) -> WatchOptions {
        WatchOptions { range, since: None, with_state: false }
    }

    /// Sets the log position after which changes are reported.
    #[must_use]
    pub fn with_since(self, since: impl Into<Option<Index>>) -> Self {
        Self { since: since.into(), ..self }
    }

    /// Sets whether the watch reads the current keys when it has no log position to continue from.
    #[must_use]
    pub fn with_state(self, with_state: bool) -> Self {
        Self { with_state, ..self }
    }
}

/// An update of the watched keys.
#[derive(Clone, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub enum Update {
    /// The keys as they are at one log position, in pages. The changes after that position follow.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    State {
        /// The log position of the keys, which all pages share.
        position: Index,
        /// The keys of this page with their values, in byte order.
        items: Vec<KeyRecord>,
        /// Whether this is the first page, before which the caller must discard its earlier state.
        first: bool,
        /// Whether this is the last page.
        last: bool,
    },
    /// All changes after the last update, up to this log position. If a watch from now on begins
    /// without the state, its first update has no changes, only the position.
    #[cfg_attr(not(feature = "internals"), non_exhaustive)]
    Changes {
        /// The log index up to which all changes have now been reported.
        position: Index,
        /// The changes, in the order of the log. Those of a transaction come together.
        changes: Vec<Change>,
    },
}

/// The state machine of a watch, which builds its requests and turns their answers into updates. It
/// does no I/O, so the simulator runs it, too.
#[derive(Clone, Debug)]
pub struct WatchState {
    options: WatchOptions,
    position: Option<Index>,
    /// The request for the next page of the current keys, while they are being read.
    next_page: Option<Request>,
    partial: PartialPosition,
}

impl WatchState {
    /// Creates a watch that has sent no request yet.
    pub fn new(options: WatchOptions) -> WatchState {
        WatchState {
            position: options.since,
            options,
            next_page: None,
            partial: PartialPosition::default(),
        }
    }

    /// Returns the log index up to which all changes were reported. See [`Watch::position`].
    pub fn position(&self) -> Option<Index> {
        self.position
    }

    /// Forgets up to which log position changes were reported, so that the watch begins again from
    /// the present.
    pub fn restart(&mut self) {
        self.position = None;
        self.next_page = None;
        self.partial = PartialPosition::default();
    }

    /// Returns the timeout for a watch request: the `usual` one plus the node's wait for a change.
    pub fn timeout(usual: Timeout) -> Timeout {
        usual.plus_wait(Duration::from_millis(IDLE_MS.into()))
    }

    /// Returns the next request. Pass its answer to `take`.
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

    /// Processes the outcome of the last request, and returns the update in it, if any.
    ///
    /// # Errors
    /// The request's error, unless the watch can recover by reading the keys again. Even then,
    /// `ask` continues after the last update.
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

/// An endless iterator over the changes of some keys.
///
/// A lost node is replaced by another, without gaps or repeats. An error does not end the watch
/// either: the next call pauses, and continues after the last update.
#[derive(Debug)]
pub struct Watch(AsyncWatch);

/// The async version of [`Watch`]: an endless stream of the changes of some keys.
#[derive(Debug)]
pub struct AsyncWatch {
    clerk: AsyncClerk,
    state: WatchState,
    pending: Option<Pending>,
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
    /// Watches keys for changes. See [`Clerk::watch`].
    pub fn watch(&self, options: WatchOptions) -> AsyncWatch {
        AsyncWatch {
            clerk: self.clone(),
            state: WatchState::new(options),
            pending: None,
            pause: None,
            backoff: Backoff::default(),
        }
    }
}

impl Watch {
    /// Waits for the next update for at most `wait`, and returns `None` if there is none.
    ///
    /// # Errors
    /// [`ClerkError::PositionGone`] if the next changes are no longer kept and the options do not
    /// ask for the state; otherwise [the common errors](crate::Clerk#errors).
    pub fn next_within(&mut self, wait: Duration) -> Result<Option<Update>, ClerkError> {
        block_within(wait, self.0.update()).transpose()
    }

    /// Returns the log index up to which all changes were reported, which a later watch can use as
    /// `since`. It is `None` until the initial state is complete.
    pub fn position(&self) -> Option<Index> {
        self.0.position()
    }

    /// Restarts the watch from the present, with the current keys if the options ask for them.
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
    /// Waits for the next update. Dropping the future loses none.
    ///
    /// # Errors
    /// As for [`Watch::next_within`].
    pub async fn update(&mut self) -> Result<Update, ClerkError> {
        poll_fn(|context| self.poll_update(context)).await
    }

    /// Returns the log index up to which all changes were reported. See [`Watch::position`].
    pub fn position(&self) -> Option<Index> {
        self.state.position()
    }

    /// Restarts the watch from the present. See [`Watch::restart`].
    pub fn restart(&mut self) {
        self.state.restart();
        self.pending = None;
    }

    fn poll_update(&mut self, context: &mut Context<'_>) -> Poll<Result<Update, ClerkError>> {
        loop {
            if let Some(pause) = &mut self.pause {
                let _ = ready!(Pin::new(pause).poll(context)); // the request fails, too
                self.pause = None;
            }
            let pending = self.pending.get_or_insert_with(|| {
                self.clerk.start(self.state.ask(), None, WatchState::timeout(self.clerk.timeout))
            });
            let taken = self.state.take(ready!(Pin::new(pending).poll(context)));
            self.pending = None;
            let pause = self.backoff.after(&taken);
            if !pause.is_zero() {
                self.pause = Some(self.clerk.sleep(pause));
            }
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
