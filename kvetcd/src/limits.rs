//! Limits of a gateway, with their reasons.

use std::time::Duration;

/// Longest request in its binary encoding, in bytes. It is etcd's default.
pub(crate) const REQUEST_LEN_MAX: usize = 3 << 19;
/// Longest request as it arrives, in bytes. JSON needs a third more for its values.
pub(crate) const MESSAGE_LEN_MAX: usize = 2 * REQUEST_LEN_MAX;
/// The same for calls that need no credentials. None has more than a name and a token.
pub(crate) const OPEN_MESSAGE_LEN_MAX: usize = 4 << 10;
/// Items in a list of a transaction, less those of the lists around it. It is etcd's default.
pub(crate) const TXN_OPS_MAX: usize = 128;
/// Values in a request as JSON. Each takes up to 700 bytes when parsed. It is enough for the
/// largest transaction with all its fields.
pub(crate) const JSON_VALUES_MAX: usize = 16 * wire::limits::TXN_ITEMS_MAX;

/// Connections, but no more than three quarters of the file descriptors. One address gets half.
pub(crate) const CONNECTIONS_MAX: usize = 32_768;
/// Connections that have made no call as a user. They end after `--client-timeout`.
pub(crate) const NEW_CONNECTIONS_MAX: usize = 4_096;
/// Time for the handshake of TLS.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// Calls in progress on one connection. A Go client makes all its calls on one.
pub(crate) const STREAMS_MAX: u32 = 10_000;
/// Longest head of a request, in bytes.
pub(crate) const HEAD_LEN_MAX: u32 = 32 << 10;
/// HTTP/1 is closed after this time without a request.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(600);
/// A silent client is probed after this time, to find out whether its machine is gone.
pub(crate) const PROBE_AFTER_S: u32 = 60;

/// What a call counts with besides its messages, in bytes. A reply of this length is always sent.
pub(crate) const CALL_BYTES: usize = 16 << 10;
/// What a watcher counts with besides its keys, in bytes.
pub(crate) const WATCHER_BYTES: usize = 1 << 10;
/// Memory for all calls that need no credentials, in bytes. It is divided by address.
pub(crate) const OPEN_BYTES_MAX: usize = 32 << 20;
/// The latest events that a feed keeps, in bytes. Watchers further behind read from the cluster.
pub(crate) const FEED_BYTES_MAX: usize = 1 << 20;

/// Tokens in use at the same time. Each needs a thread, and connections to the nodes.
pub(crate) const TOKENS_MAX: usize = 256;
/// New tokens that are checked at the same time. Those from one address take turns.
pub(crate) const TOKEN_CHECKS_MAX: usize = 16;
/// The pause before each check. A node locks out an address with 200 wrong tokens in a second.
pub(crate) const TOKEN_CHECK_PAUSE: Duration = Duration::from_millis(100);
/// How often the cluster is asked whether the known tokens are still valid.
pub(crate) const TOKEN_RECHECK: Duration = Duration::from_secs(2);
