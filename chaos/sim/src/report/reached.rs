//! Counts the rare paths that runs have taken. Nodes and stores mark them in their code
//! (`raft::Reached`); some are detected from outside. A mark that is not in this list is an error.
//! If a thousand runs miss one of them, the runs are too weak to prove anything.

use std::collections::BTreeMap;

/// The names of all rare code paths that runs should reach.
pub const RARE_PATHS: [&str; 59] = [
    // Elections.
    "a leader that no majority answers steps down",
    "a leader that was removed steps down",
    "a leader with a full disk hands over",
    "a leader at its limit of memory hands over",
    "a node with a full disk campaigns later than others",
    "a quick election is cancelled by a leader",
    "a second candidate of a term is refused",
    "a transfer of leadership is abandoned",
    "a vote is refused while a leader is alive",
    "a membership is truncated",
    "a voter crashes after saving its vote and before sending it",
    "an election ends without a winner",
    "unsent votes or acknowledgements are dropped by a newer term",
    // Logs.
    "a crash happens before a log truncation is durable",
    "a deposed leader learns of the newer term",
    "a late append does not truncate the log",
    "a log conflict reaches back into an older term",
    "an entry of an older term is on a majority and not committed",
    "entries are truncated during their save",
    "entries arrive while a save waits for disk space",
    "entries of two terms are truncated at once",
    "the first batch of a segment is not durable yet",
    // Snapshots.
    "a replaced snapshot is removed at start",
    "a requested snapshot no longer exists",
    "a snapshot is installed during appends",
    "a snapshot transfer continues with another leader",
    "a snapshot transfer is replaced by that of a newer snapshot",
    "an interrupted installation is finished at start",
    "an interrupted snapshot transfer is resumed",
    "an unfinished snapshot is removed at start",
    "the installation of a snapshot waits for a save",
    "retained entries are found again after a start",
    "retained entries are read",
    // Disks.
    "a damaged log is refilled",
    "a damaged log is set aside",
    "damage is skipped at start",
    "a block of the log is rebuilt at start",
    "a block of a snapshot is rebuilt at start",
    "a node elects a leader without knowing what it has cut off",
    "the scrub finds a damaged segment",
    "the scrub finds a damaged snapshot",
    "a segment is recycled",
    "a torn batch is truncated at start",
    "a wiped disk is refused",
    // Requests.
    "a forwarded request gets no reply",
    "a request is forwarded",
    "a follower begins again since its position is gone",
    "a follower begins again since its scan is lost",
    "a lease ends although nobody writes",
    "a call below the eviction horizon is refused",
    "a call that is in the log twice runs once",
    "a follower gets a read reply for an earlier incarnation",
    "a pending write is answered with leadership lost",
    "a read round is ended by a step-down",
    "a repeated call is answered from the session table",
    "a session is evicted for a new one",
    "a session was evicted while its calls were in flight",
    "a slow scan has lost its view",
    "the lowest unanswered number drops kept replies",
];

/// The number of event loop iterations that have taken each rare code path.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Reached {
    counts: BTreeMap<&'static str, u64>,
}

impl Reached {
    pub(crate) fn count(&mut self, paths: &mut Vec<&'static str>) {
        for path in paths.drain(..) {
            assert!(RARE_PATHS.contains(&path), "{path} is in no list of rare paths");
            *self.counts.entry(path).or_default() += 1;
        }
    }

    /// Adds the counts of other runs.
    pub fn add(&mut self, others: &Reached) {
        for (path, count) in &others.counts {
            *self.counts.entry(path).or_default() += count;
        }
    }

    pub fn counts(&self) -> impl Iterator<Item = (&'static str, u64)> {
        RARE_PATHS.iter().map(|path| (*path, self.counts.get(path).copied().unwrap_or(0)))
    }

    /// Returns the paths that were never taken.
    pub fn missing(&self) -> impl Iterator<Item = &'static str> {
        self.counts().filter(|(_, count)| *count == 0).map(|(path, _)| path)
    }
}
