//! Counts messages and bytes between nodes.

/// Totals of all nodes.
#[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
pub struct Traffic {
    /// Messages that are not replies.
    pub requests: u64,
    /// The bytes of all messages.
    pub bytes: u64,
}
