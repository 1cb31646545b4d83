//! Limits of a gateway, with their reasons. `quotas` lowers some of them to fit the memory.

use std::time::Duration;

/// The highest allowed value of `--max-request-bytes`. The nodes refuse transactions that are
/// longer than this.
pub(crate) const REQUEST_LEN_MAX: usize = wire::limits::VALUE_LEN_MAX + wire::limits::KEY_LEN_MAX;
/// Longest request as it arrives, in bytes. JSON needs a third more for its values.
pub(crate) const MESSAGE_LEN_MAX: usize = 2 * REQUEST_LEN_MAX;
/// Longest request that needs no credentials, in bytes. Such a request contains at most a user name
/// and a token.
pub(crate) const OPEN_MESSAGE_LEN_MAX: usize = 4 << 10;
/// The limit of values in a JSON request. Each takes up to 700 bytes when parsed. It is enough for
/// the largest transaction with all its fields.
pub(crate) const JSON_VALUES_MAX: usize = 16 * wire::limits::TXN_ITEMS_MAX;

/// The least memory with which a gateway starts. Its quotas then still admit the longest request.
pub(crate) const MEMORY_BYTES_MIN: u64 = 128 << 20;
/// The memory that no quota gets. It is for the program, for the one request that is being parsed,
/// for the replies that are arriving from the nodes, and for what the allocator keeps.
pub(crate) const FIXED_BYTES: usize = (36 << 20) + clerk::internal::ReplyMemory::BYTES;
/// The highest default of `--max-buffer-bytes`.
pub(crate) const BUFFER_BYTES_DEFAULT_MAX: usize = 1 << 30;
/// The memory counted for each connection: the buffers of TLS and HTTP, and the head of a request.
pub(crate) const CONNECTION_BYTES: usize = 96 << 10;
/// The interval at which freed memory goes back to the system.
pub(crate) const RELEASE_EVERY: Duration = Duration::from_secs(2);
/// The unsent bytes in a socket from which the kernel takes no more. It would otherwise hold 4 MiB
/// for each client that does not read, which no quota counts, but a control group does.
pub(crate) const SOCKET_UNSENT_LEN: u32 = 32 << 10;
/// The memory counted for each access token in use, whose client has buffers for its nodes.
pub(crate) const TOKEN_BYTES: usize = 512 << 10;

/// The maximum number of client connections. They are also limited to three quarters of the file
/// descriptors, and a single IP address may use only half of the limit.
pub(crate) const CONNECTIONS_MAX: usize = 32_768;
/// The maximum number of connections that have not yet made an authenticated call. They are closed
/// after `--client-timeout`.
pub(crate) const NEW_CONNECTIONS_MAX: usize = 4_096;
/// The limit of connections that wait to be accepted. It equals Linux's default `somaxconn`.
pub(crate) const LISTEN_BACKLOG: u32 = 4_096;

/// The timeout of the TLS handshake.
pub(crate) const HANDSHAKE_MAX: Duration = Duration::from_secs(5);
/// The limit of gRPC calls in progress on one connection. A Go client makes all its calls on one.
pub(crate) const STREAMS_MAX: u32 = 10_000;
/// The HTTP/2 flow-control window of one stream, in bytes. It holds the longest request, so that no
/// upload waits for a round trip. `server::unread` bounds the memory instead.
pub(crate) const STREAM_WINDOW_LEN: u32 = 4 << 20;
const _: () = assert!(REQUEST_LEN_MAX < STREAM_WINDOW_LEN as usize);
/// The HTTP/2 flow-control window of a connection, in bytes. It allows 200 MB/s over a round trip
/// of 80 ms.
pub(crate) const CONNECTION_WINDOW_LEN: u32 = 4 * STREAM_WINDOW_LEN;
/// The number of bytes that a connection reads from its socket before it yields, so that its gRPC
/// calls can consume them.
pub(crate) const READ_BURST_LEN: usize = 16 << 10;
/// The memory guaranteed to each connection for HTTP/2 frames that its calls have not read yet,
/// even if the quota is used up. It is enough for an upload of any length, because the call
/// consumes each burst of `READ_BURST_LEN` bytes as it arrives.
pub(crate) const UNREAD_GRANTED_BYTES: usize = 4 * READ_BURST_LEN;
/// The memory charged for each queued chunk of a request body, in addition to its content.
pub(crate) const UNREAD_CHUNK_BYTES: usize = 128;
/// The maximum length of a request's HTTP headers, in bytes.
pub(crate) const HEAD_LEN_MAX: u32 = 32 << 10;
/// The length in bytes to which a request's path and each header value are truncated. No valid
/// access token is that long.
pub(crate) const FIELD_LEN_MAX: usize = 2 * wire::limits::TOKEN_LEN_MAX;
/// The time after which an HTTP/1 connection without a request is closed.
pub(crate) const IDLE_MAX: Duration = Duration::from_secs(600);
/// The seconds after which a silent client is probed, to find out whether its machine is gone.
pub(crate) const PROBE_AFTER_S: u32 = 60;

/// The memory charged for each gRPC call, in addition to its long messages.
pub(crate) const CALL_BYTES: usize = 16 << 10;
/// The length up to which a message is covered by `CALL_BYTES`, and so never waits for memory.
pub(crate) const SHORT_LEN_MAX: usize = 4 << 10;
/// The memory charged for each queued request of a stream, in addition to its content.
pub(crate) const BACKLOG_REQUEST_BYTES: usize = 4 << 10;
/// The memory counted for each response in the queue of a watch stream, in addition to its encoded
/// length.
pub(crate) const QUEUED_RESPONSE_BYTES: usize = 512;
/// The capacity of a watch stream's queue of responses, in bytes. A longer response is queued
/// alone.
pub(crate) const QUEUED_RESPONSES_BYTES_MAX: usize = 8 << 10;
/// The memory charged for a stream with several watchers, in addition to `CALL_BYTES`. It covers
/// the short responses in its queue, and those in the two frames that may wait to be written.
pub(crate) const WATCH_STREAM_BYTES: usize = 3 * QUEUED_RESPONSES_BYTES_MAX;
/// The approximate length of the chunks in which a long response is encoded as its client reads it.
pub(crate) const CHUNK_LEN: usize = 64 << 10;
/// The memory limit of the one response that may exceed `--max-buffer-bytes`. etcd sends 2 GiB at
/// most, which take more before they are encoded.
pub(crate) const OVERSIZE_BYTES_MAX: usize = 3 << 30;
/// How long a client may leave events unread while others wait for memory. It is short, because a
/// client resumes its watches without loss.
pub(crate) const UNREAD_EVENTS_MAX: Duration = Duration::from_secs(1);
/// The memory charged for each watch that the gateway keeps at the cluster (a `Feed`), in addition
/// to its keys. With the default quota, one access token can thus open fewer watches than a node
/// allows.
pub(crate) const FEED_BYTES: usize = 8 << 10;
/// The memory charged for each watcher.
pub(crate) const WATCHER_BYTES: usize = 1 << 10;
/// Memory for all calls that need no credentials, in bytes. Each client IP address gets a share of
/// it.
pub(crate) const OPEN_BYTES_MAX: usize = 32 << 20;
/// The maximum bytes of recent events that the gateway keeps in memory for each shared watch
/// (`Feed`). Watchers further behind read from the cluster.
pub(crate) const FEED_EVENTS_BYTES_MAX: usize = 1 << 20;
/// The limit in bytes on the total size of the replies to all of the gateway's pending polls for
/// watch events. They arrive whether clients read or not.
pub(crate) const FEED_PAGES_BYTES_MAX: u32 = 128 << 20;
/// How long a `Compact` call waits before it drops the history, so that all gateways can fetch the
/// events for their watchers. A busy node delays each reply to a watch by up to 100 ms.
pub(crate) const COMPACTION_DELAY: Duration = Duration::from_millis(250);
/// The time that a `Compact` call waits in addition to `COMPACTION_DELAY`, as a multiple of the
/// time that it took to read the current revision. This allows for slow disks and networks.
pub(crate) const COMPACTION_DELAY_READS: u32 = 4;
/// The maximum number of cached key counts per access token. They save a paginated range read from
/// counting all remaining keys again for each page.
pub(crate) const COUNTS_MAX: usize = 64;
/// The limit of snapshots that are sent at the same time. A node serves no more.
pub(crate) const SNAPSHOTS_MAX: usize = 3;

/// The maximum number of distinct access tokens that clients may use at the same time. Each needs
/// connections to the nodes.
pub(crate) const TOKENS_MAX: usize = 256;
/// The limit of concurrent token checks for a connection whose last token was wrong.
pub(crate) const GUESSES_MAX: usize = 4;
/// How often the cluster is asked whether the known tokens are still valid.
pub(crate) const TOKEN_RECHECK: Duration = Duration::from_secs(2);
