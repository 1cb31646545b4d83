//! The events of a run as text, in the notation of the logs: `n1 -> n2 append t3 after i6/t2:
//! i7/t3, commit i6`, `n2 follower i7/t3 of n1`.
//!
//! Text is recorded only on request: a run that has failed is repeated with recording on, and gives
//! the same events. Every run computes a digest of its events; if two runs of one seed differ in
//! it, that is a failure of its own.

use std::collections::VecDeque;
use std::fmt;

use crate::machine::disk::Process;

/// Which events are recorded.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum Keep {
    Nothing,
    /// The last events, up to this number.
    Last(usize),
    All,
}

/// The events of one run.
pub(crate) struct Trace {
    keep: Keep,
    lines: VecDeque<String>,
    /// The last recorded state of each node.
    nodes: Vec<String>,
    /// A running hash of the times of all events and of all delivered frames.
    pub(crate) digest: u64,
}

/// Records an event: `record!(self, "n{} is killed", node + 1)`. Its arguments are formatted only
/// if recording is on.
macro_rules! record {
    ($world:expr, $($what:tt)+) => {
        if $world.trace.is_on() {
            let what = format!($($what)+);
            $world.trace.record($world.now_us, &what);
        }
    };
}
pub(crate) use record;

impl Trace {
    pub(crate) fn new(node_count: usize) -> Trace {
        Trace {
            keep: Keep::Nothing,
            lines: VecDeque::new(),
            nodes: vec![String::new(); node_count],
            digest: 0,
        }
    }

    pub(crate) fn keep(&mut self, keep: Keep) {
        self.keep = keep;
    }

    pub(crate) fn is_on(&self) -> bool {
        self.keep != Keep::Nothing
    }

    pub(crate) fn record(&mut self, now_us: u64, what: &str) {
        match self.keep {
            Keep::Nothing => return,
            Keep::Last(count) if self.lines.len() == count => drop(self.lines.pop_front()),
            Keep::Last(_) | Keep::All => (),
        }
        self.lines.push_back(format!("{:>10} {what}", Seconds(now_us).to_string()));
    }

    /// Records the state of a node after its event loop turn, if it has changed.
    pub(crate) fn record_node(&mut self, now_us: u64, node: usize, now: &Process) {
        if !self.is_on() {
            return;
        }
        let raft = now.raft();
        let leader = raft
            .leader()
            .filter(|leader| *leader != raft.id())
            .map_or_else(String::new, |leader| format!(" of {leader}"));
        let applied = now.state().last_applied().index;
        self.record_state(
            now_us,
            node,
            format!(
                "{raft}{leader}, {}, commit {}, applied {applied}",
                raft.term(),
                raft.commit_index()
            ),
        );
    }

    /// Records a new state of a node.
    pub(crate) fn record_state(&mut self, now_us: u64, node: usize, now: String) {
        if self.nodes[node] != now {
            self.record(now_us, &now);
            self.nodes[node] = now;
        }
    }

    pub(crate) fn take(&mut self) -> Vec<String> {
        self.lines.drain(..).collect()
    }

    /// Adds a number to the digest.
    pub(crate) fn hash_number(&mut self, number: u64) {
        let digest = (self.digest ^ number).wrapping_mul(0x0000_0100_0000_01b3);
        self.digest = digest ^ (digest >> 29);
    }

    /// Adds a frame, or a part of one, to the digest: its length and its first bytes, which hold
    /// the checksum of the frame.
    pub(crate) fn hash_frame(&mut self, bytes: &[u8]) {
        self.hash_number(bytes.len() as u64);
        let mut head = [[0; 8]; 2];
        let head_len = bytes.len().min(16);
        head.as_flattened_mut()[..head_len].copy_from_slice(&bytes[..head_len]);
        for word in head {
            self.hash_number(u64::from_le_bytes(word));
        }
    }
}

/// A time in microseconds that is displayed in seconds.
pub(crate) struct Seconds(pub(crate) u64);

impl fmt::Display for Seconds {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}.{:06}", self.0 / 1_000_000, self.0 % 1_000_000)
    }
}
