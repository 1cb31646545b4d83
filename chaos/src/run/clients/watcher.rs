//! A client that watches keys, and records the updates.

use std::collections::BTreeMap;
use std::time::Duration;

use clerk::{Change, ChangeKind, KeyRecord, Range, Update, WatchOptions};

use super::Client;
use crate::run::clients::events::{EventKind, KeyState};

/// The number of watch updates after which a watcher again reports its whole copy of the keys to
/// the checker.
const VIEW_EVERY: u64 = 16;

/// A watcher's local copy of the watched keys, built from the updates that it has received.
type View = BTreeMap<String, KeyState>;

fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}

fn changed(change: &Change) -> KeyState {
    let value = (change.kind == ChangeKind::Put).then(|| text(&change.value));
    KeyState { key: text(&change.key), position: change.position.0, version: change.version, value }
}

pub(super) fn found(item: &KeyRecord) -> KeyState {
    KeyState {
        key: text(&item.key),
        position: item.modified.0,
        version: item.version,
        value: Some(text(&item.value)),
    }
}

impl Client {
    /// Follows the keys with this prefix, and records every update.
    pub(super) fn watch(&mut self, prefix: &str) -> Result<(), String> {
        let mut view = View::new();
        let mut position = None;
        let mut updates = 0;
        while !self.is_over() {
            let clerk = self.clerk()?;
            let options =
                WatchOptions::new(Range::prefix(prefix)).with_since(position).with_state(true);
            let mut watch = clerk.watch(options);
            while !self.is_over() {
                match watch.next_within(Duration::from_millis(100)) {
                    Ok(None) => continue,
                    Ok(Some(Update::State { items, first, position: now, last })) => {
                        if first {
                            view.clear();
                        }
                        view.extend(
                            items.iter().map(found).map(|state| (state.key.clone(), state)),
                        );
                        position = last.then_some(now);
                    }
                    Ok(Some(Update::Changes { position: now, changes })) => {
                        let changes: Vec<KeyState> = changes.iter().map(changed).collect();
                        for change in &changes {
                            match change.value {
                                Some(_) => drop(view.insert(change.key.clone(), change.clone())),
                                None => drop(view.remove(&change.key)),
                            }
                        }
                        let since = position.replace(now).expect("the state comes first").0;
                        self.tell(None, Some(now.0), EventKind::Changes { since, changes })?;
                    }
                    Err(error) => {
                        self.tolerate(&error)?;
                        break; // another clerk continues from there
                    }
                }
                updates += 1;
                if updates % VIEW_EVERY == 1 {
                    self.tell_view(position.map(|at| at.0), &view)?;
                }
            }
        }
        self.tell_view(position.map(|at| at.0), &view)
    }

    /// Reports a watcher's local copy of the keys to the checker, as if it were a read at the log
    /// position of the watcher's last update.
    fn tell_view(&self, position: Option<u64>, view: &View) -> Result<(), String> {
        let what = EventKind::Read { key: None, found: view.values().cloned().collect() };
        if position.is_some() { self.tell(None, position, what) } else { Ok(()) }
    }
}
