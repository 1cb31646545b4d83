//! The limits on the time and memory of a search.

/// The limits of one search for a valid order, on a key or a group of keys. They are counts, not
/// times, so that a verdict never depends on the machine.
#[derive(Clone, Debug)]
pub struct Limits {
    /// The maximum number of steps, each of which tries or examines one operation. A million take
    /// some tenths of a second.
    pub steps_max: u64,
    /// The maximum number of visited states that the search remembers, at about 40 bytes each. It
    /// also limits the candidate operations on the search's stack.
    pub states_max: usize,
}

impl Default for Limits {
    fn default() -> Limits {
        Limits { steps_max: 20_000_000, states_max: 5_000_000 }
    }
}
