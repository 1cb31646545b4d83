/// When to try another server, in microseconds. The first two are minimums: they rise to twice the
/// longest recent latency of a server, up to 10 seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Timeouts {
    /// For a connection, and again for its greeting.
    pub connect_us: u64,
    /// For a reply.
    pub reply_us: u64,
    /// A connection attempt is repeated after `connect_us`, doubled with each failure in a row, up
    /// to this. When a server is back, a new connection reaches it sooner than an old attempt.
    pub connect_max_us: u64,
    /// The longest time after which a connection without a reply is closed.
    pub reply_max_us: u64,
    /// The first pause between sweeps. It doubles each time.
    pub pause_min_us: u64,
    /// The longest pause between sweeps.
    pub pause_max_us: u64,
    /// A server that refused a connection is not dialled again for this long.
    pub redial_us: u64,
    /// A silent server is avoided for this long while others answer.
    pub avoid_us: u64,
}

impl Default for Timeouts {
    fn default() -> Timeouts {
        Timeouts {
            connect_us: 300_000,
            reply_us: 500_000,
            connect_max_us: 2_400_000,
            reply_max_us: 32_000_000,
            pause_min_us: 8_000,
            pause_max_us: 50_000,
            redial_us: 10_000,
            avoid_us: 1_000_000,
        }
    }
}
