//! Tells which values of a key an answer could reveal. Concurrent appends give a different value
//! in each of their orders, but the search need not distinguish values that no answer can tell
//! apart.

use crate::model::{Action, Event};

/// The values that reads of one key found, or that a cas expected, in byte order.
pub(crate) struct Visible<'r>(Vec<&'r [u8]>);

impl<'r> Visible<'r> {
    /// Collects the values from the events of one key. Returns `None` if there is no append, so
    /// that little could be gained, or if an event is a scan or a transaction.
    pub(crate) fn new(events: &[Event<'r>]) -> Option<Visible<'r>> {
        events.iter().find(|event| matches!(event.action, Action::Append { .. }))?;
        let mut values = Vec::new();
        for event in events {
            match event.action {
                Action::Read { found: value, .. } | Action::Cas { expect: value, .. } => {
                    values.extend(value);
                }
                Action::Put { .. } | Action::Append { .. } | Action::Delete { .. } => {}
                Action::Scan { .. } | Action::Many(_) => return None,
            }
        }
        values.sort_unstable();
        Some(Visible(values))
    }

    /// Returns whether no appends can turn `value` into a visible one. All such values allow the
    /// same answers from then on.
    pub(crate) fn excludes(&self, value: &[u8]) -> bool {
        let next = self.0.get(self.0.partition_point(|visible| *visible < value));
        next.is_none_or(|visible| !visible.starts_with(value))
    }
}
