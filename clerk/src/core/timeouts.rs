//! The timeouts of single attempts.

/// The most times that a backoff doubles, so that its shift cannot overflow.
pub(super) const DOUBLINGS_MAX: u32 = 16;

/// The timeouts of single attempts and the pauses between them, in microseconds.
/// [`Timeout`](crate::Timeout) limits a request as a whole.
///
/// `connect_us` and `reply_us` are minimums: they rise to twice the longest recent latency of a
/// server, up to 10 seconds.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
#[cfg_attr(not(feature = "internals"), non_exhaustive)]
pub struct Timeouts {
    /// How long a request waits for a connection, and again for its greeting, before it counts
    /// the server as silent. It dials the other servers meanwhile.
    pub connect_us: u64,
    /// How long a request waits for a reply before it tries another server.
    pub reply_us: u64,
    /// The longest wait before a connection attempt is repeated. The wait starts at `connect_us`,
    /// and doubles with each failure. When a server is back, a new connection reaches it sooner
    /// than an old attempt.
    pub connect_max_us: u64,
    /// The longest time after which a connection without a reply is closed.
    pub reply_max_us: u64,
    /// The first pause after a request has failed at all servers. It doubles each time.
    pub pause_min_us: u64,
    /// The longest pause after a request has failed at all servers.
    pub pause_max_us: u64,
    /// How long a server that has refused a connection is not dialled again.
    pub redial_us: u64,
    /// How long a silent server is avoided while others reply.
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
