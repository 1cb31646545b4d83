//! The parameters of one measurement: an operation, its size, and the requests in flight.

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Operation {
    Put,
    Get,
    /// Checks that two keys exist, and writes both.
    Transaction,
}

#[derive(Clone, Copy)]
pub(crate) struct Point {
    pub(crate) operation: Operation,
    pub(crate) connections: usize,
    /// The number of requests in flight on each connection.
    pub(crate) depth: usize,
    pub(crate) value_len: usize,
    pub(crate) keys: u32,
}

impl Point {
    pub(crate) const fn new(operation: Operation, connections: usize, depth: usize) -> Point {
        Point { operation, connections, depth, value_len: 256, keys: 10_000 }
    }
}
