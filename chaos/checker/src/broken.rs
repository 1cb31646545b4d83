//! Deliberate errors in the checker, in tests only: the tests must detect each of them.

/// A deliberate error.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Broken {
    /// A write of unknown outcome is treated as one that did not happen.
    UnknownIsFailed,
    /// If one call ends at the moment at which another begins, the first counts as earlier.
    HalfOpenIntervals,
    /// The last key is not checked.
    KeyDropped,
    /// Every history is accepted.
    AcceptsAll,
}

#[cfg(test)]
thread_local! {
    pub(crate) static BROKEN: std::cell::Cell<Option<Broken>> =
        const { std::cell::Cell::new(None) };
}

#[cfg(test)]
pub(crate) fn is(broken: Broken) -> bool {
    BROKEN.get() == Some(broken)
}

/// Always false outside this crate's tests.
#[cfg(not(test))]
pub(crate) const fn is(_: Broken) -> bool {
    false
}
