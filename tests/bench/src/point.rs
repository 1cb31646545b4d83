//! What is measured: an operation, its size, and the calls in flight.

#[derive(Clone, Copy, PartialEq, Eq)]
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
    /// Calls in flight on each connection.
    pub(crate) depth: usize,
    pub(crate) value_len: usize,
    pub(crate) keys: u32,
}

impl Point {
    pub(crate) const fn new(operation: Operation, connections: usize, depth: usize) -> Point {
        Point { operation, connections, depth, value_len: 256, keys: 10_000 }
    }
}

/// The rows of the comparison. Large values come last, because they stay in the stores.
pub(crate) const POINTS: [(&str, Point); 11] = [
    ("put-1", Point::new(Operation::Put, 1, 1)),
    ("put-16", Point::new(Operation::Put, 16, 1)),
    ("put-64", Point::new(Operation::Put, 64, 1)),
    ("put-256", Point::new(Operation::Put, 256, 1)),
    ("put-8x32", Point::new(Operation::Put, 8, 32)),
    ("get-1", Point::new(Operation::Get, 1, 1)),
    ("get-64", Point::new(Operation::Get, 64, 1)),
    ("get-256", Point::new(Operation::Get, 256, 1)),
    ("get-8x32", Point::new(Operation::Get, 8, 32)),
    ("txn-64", Point::new(Operation::Transaction, 64, 1)),
    (
        "put-16-64KiB",
        Point { value_len: 64 << 10, keys: 1_000, ..Point::new(Operation::Put, 16, 1) },
    ),
];
