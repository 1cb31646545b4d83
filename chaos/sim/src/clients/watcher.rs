//! Clients that watch the keys of a range, as `Clerk::watch` does. Each keeps a view of these keys
//! from what it is told. At every position that it reaches, the view must be the state.

use std::collections::BTreeMap;

use clerk::internal::{Answer, Request, RequestNumber, WatchState};
use clerk::{Change, ChangeKind, ClerkError, Range, Update, WatchOptions};
use raft::Index;
use wire::{KeyRecord, Query};

use crate::checks::ledger::Ledger;
use crate::checks::pages::{expected, first_difference};
use crate::report::failure::must;
use crate::report::words::ShowQuery;

/// A client that watches a range, and checks its own copy of those keys against the reference model
/// (`Ledger`).
pub(crate) struct Watcher {
    range: Range,
    follow: WatchState,
    pub(crate) call: Option<RequestNumber>,
    /// The version and value of each key.
    view: BTreeMap<Vec<u8>, (u64, Vec<u8>)>,
    /// The last log position at which the copy of the keys was checked.
    reached: Index,
}

impl Watcher {
    pub(crate) fn new(range: Range) -> Watcher {
        let range = range.with_limit(None);
        let follow =
            WatchState::new(WatchOptions::new(range.clone()).with_since(None).with_state(true));
        Watcher { range, follow, call: None, view: BTreeMap::new(), reached: Index(0) }
    }

    /// Returns a watcher for a new clerk, which continues from the log position that this one has
    /// reached.
    pub(crate) fn continued(self) -> Watcher {
        let options = WatchOptions::new(self.range.clone())
            .with_since(self.follow.position())
            .with_state(true);
        Watcher { follow: WatchState::new(options), call: None, ..self }
    }

    pub(crate) fn ask(&self) -> Request {
        self.follow.ask()
    }

    /// Returns whether this watcher has seen every applied change in its range.
    pub(crate) fn is_current(&self, ledger: &Ledger) -> bool {
        let is_within = |key: &[u8]| self.range.to.as_ref().is_none_or(|to| key < &to[..]);
        let mut changes = ledger.changes_from(&self.range.from).filter(|(_, key)| is_within(key));
        self.follow.position().is_some_and(|position| changes.all(|(at, _)| at <= position))
    }

    /// Applies a reply to the copy of the keys, and checks the copy. Returns whether the reply
    /// contained an update.
    pub(crate) fn take(&mut self, answer: Result<Answer, ClerkError>, ledger: &Ledger) -> bool {
        match self.follow.take(answer) {
            Ok(Some(Update::State { position, items, first, last })) => {
                if first {
                    self.view.clear();
                }
                self.view.extend(
                    items
                        .into_iter()
                        .map(|KeyRecord { key, version, value, .. }| (key, (version, value))),
                );
                if last {
                    self.check(position, ledger);
                }
            }
            Ok(Some(Update::Changes { position, changes })) => {
                for of_entry in changes.chunk_by(|one, next| one.position == next.position) {
                    for change in of_entry {
                        self.change(change);
                    }
                    self.check(of_entry[0].position, ledger);
                }
                self.check(position, ledger);
            }
            Ok(None) | Err(ClerkError::NotDone { .. }) => return false,
            Err(error) => panic!("a client cannot follow its range: {error}"),
        }
        true
    }

    fn change(&mut self, Change { kind, key, version, value, .. }: &Change) {
        match kind {
            ChangeKind::Delete | ChangeKind::Expire => drop(self.view.remove(key)),
            ChangeKind::Put => drop(self.view.insert(key.clone(), (*version, value.clone()))),
            ChangeKind::Append => {
                let (known_version, known) = self.view.entry(key.clone()).or_default();
                *known_version = *version;
                known.extend_from_slice(value);
            }
        }
    }

    fn check(&mut self, position: Index, ledger: &Ledger) {
        let query = Query::scan(self.range.clone().into(), false);
        let range = ShowQuery(&query);
        must!(
            self.reached <= position,
            "a client that follows a range must not go back",
            "{range}: at {position} after {}",
            self.reached
        );
        self.reached = position;
        let view = self.view.iter().map(|(key, (version, value))| (&key[..], &value[..], *version));
        let differs = first_difference(view, expected(&self.range, position, ledger));
        must!(
            differs.is_none(),
            "a client that follows a range must see the state at its position",
            "{range}, at {position}: {}",
            differs.unwrap_or_default()
        );
    }
}
