//! Finds the connection to close when a listener is full: the one that has been idle for longest.

use std::time::Instant;

use super::connection::ConnectionKey;

/// The idle connections found by the last search of a listener's connections, longest idle last.
#[derive(Default)]
pub(crate) struct IdleConnections {
    found: Vec<(Instant, ConnectionKey)>,
}

impl IdleConnections {
    /// Returns the connection that has been idle for longest. `all` lists the listener's
    /// connections; it is searched only when no result of the last search is still valid, so that
    /// many new connections cost one search, not one each. `idle_since` may return a time after
    /// `now`: such a connection is closed later than new ones.
    pub(crate) fn take_longest_idle<All: Iterator<Item = ConnectionKey>>(
        &mut self,
        now: Instant,
        all: impl FnOnce() -> All,
        idle_since: impl Fn(ConnectionKey) -> Option<Instant>,
    ) -> Option<ConnectionKey> {
        if let Some(key) = self.take_found(&idle_since) {
            return Some(key);
        }
        self.found = all().filter_map(|key| Some((idle_since(key)?, key))).collect();
        self.found.sort_unstable_by(|one, other| other.cmp(one));
        let longest = self.take_found(&idle_since);
        self.found.retain(|(since, _)| *since <= now);
        longest
    }

    fn take_found(
        &mut self,
        idle_since: &impl Fn(ConnectionKey) -> Option<Instant>,
    ) -> Option<ConnectionKey> {
        while let Some((since, key)) = self.found.pop() {
            if idle_since(key) == Some(since) {
                return Some(key);
            }
        }
        None
    }
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::time::Duration;

    use slotmap::SlotMap;

    use super::*;

    #[test]
    fn the_longest_idle_connection_is_chosen_first_and_search_results_are_reused() {
        let start = Instant::now();
        let at = |seconds| Some(start + Duration::from_secs(seconds));
        let mut connections: SlotMap<ConnectionKey, Option<Instant>> = SlotMap::with_key();
        let [newest, gone, busy, oldest, active] =
            [9, 2, 0, 1, 3].map(|seconds| connections.insert(at(seconds)));
        connections[busy] = None;
        let mut idle = IdleConnections::default();
        let searches = Cell::new(0);
        let mut longest = |connections: &SlotMap<ConnectionKey, Option<Instant>>, now| {
            let all = || {
                searches.set(searches.get() + 1);
                connections.keys()
            };
            idle.take_longest_idle(start + Duration::from_secs(now), all, |key| {
                connections.get(key).copied().flatten()
            })
        };
        assert_eq!(longest(&connections, 10), Some(oldest));
        connections.remove(oldest);
        // Changes since the search are noticed: one connection has ended, another was used.
        connections.remove(gone);
        connections[active] = at(10);
        assert_eq!((longest(&connections, 10), searches.get()), (Some(newest), 1));
        connections.remove(newest);
        assert_eq!((longest(&connections, 10), searches.get()), (Some(active), 2));
        connections.remove(active);
        assert_eq!(longest(&connections, 10), None, "the one that is left waits for an answer");

        let [favoured, first] = [20, 10].map(|seconds| connections.insert(at(seconds)));
        assert_eq!(longest(&connections, 10), Some(first));
        connections.remove(first);
        let second = connections.insert(at(11));
        assert_eq!(longest(&connections, 11), Some(second), "it has come later, and goes first");
        connections.remove(second);
        assert_eq!(longest(&connections, 12), Some(favoured));
    }
}
