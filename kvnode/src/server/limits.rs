//! Limits of the event loop, with their reasons.

use std::time::Duration;

use wire::limits::{READ_BUFFER_LEN, VALUE_LEN_MAX};

/// The limit of request bytes read in one event-loop turn. Peers and other clients wait while they
/// are copied and checksummed.
pub(crate) const TURN_REQUEST_BYTES_MAX: usize = 1 << 20;

/// The request bytes per event-loop turn after which not even small requests are read. Between
/// `TURN_REQUEST_BYTES_MAX` and this limit, requests that fit into a first read are still taken, so
/// that a get does not wait behind many large puts.
pub(crate) const TURN_SMALL_BYTES_MAX: usize = 4 << 20;

/// The number of buffered request bytes from which a pipelining client is not read until an
/// event-loop turn is below its byte limit. Otherwise one request would be taken per turn, and each
/// reply would cost a system call.
pub(crate) const LONG_PIPELINE_BYTES_MIN: usize = 1 << 10;

/// The duration after which an event-loop turn polls again before it reads clients. A poll takes
/// about a microsecond.
pub(crate) const POLL_AGAIN_AFTER: Duration = Duration::from_micros(30);

/// The limit of bytes read from one connection in one event-loop turn, so that none delays the
/// others.
pub(crate) const TURN_CONNECTION_BYTES_MAX: usize = 1 << 20;

/// The limit of passes over the peers' connections after a stall, such as a pause, before the
/// missed ticks are counted. Enough to read everything that the kernel buffers for a connection, so
/// that an unread heartbeat causes no election.
pub(crate) const GAP_PASSES_MAX: u32 = 32;

/// The limit of events taken from one poll. After a full one the next poll follows at once.
pub(crate) const POLL_EVENTS_MAX: usize = 1024;

/// The limit of consecutive polls that return the maximum number of events, so that a flood of
/// events cannot hold up an event-loop turn.
pub(crate) const TURN_POLLS_MAX: usize = 16;

/// The limit of sockets that one event-loop turn asks for the length of their send queue. Asking so
/// many takes about half a millisecond.
pub(crate) const TURN_SEND_QUEUES_MAX: usize = 1024;

/// The limit of requests of one connection in progress; the rest waits in the socket. Equal to the
/// window of a session, so that a client with one session never reaches the limit.
pub(crate) const CLIENT_IN_FLIGHT_MAX: u32 = 64;

/// Unsent reply bytes above which no more requests of a client are read, and no replies to its
/// earlier reads are made. A client that asks for 64 of the largest values and never reads costs
/// the memory of two.
pub(crate) const CLIENT_OUTPUT_BYTES_MAX: usize = 1 << 20;

/// The maximum length of a small request or reply. These may use as much memory again once the
/// quota for requests or replies is used up.
pub(crate) const SMALL_MESSAGE_LEN: usize = READ_BUFFER_LEN;

/// The maximum length of a tiny request or reply, such as the renewal of a lease. Each connection
/// may always hold one, which `CONNECTION_BYTES` includes.
pub(crate) const TINY_MESSAGE_LEN: usize = 1 << 10;

/// How long a client may read none of its replies before it is disconnected.
pub(crate) const CLIENT_STALLED_MAX: Duration = Duration::from_secs(30);

/// How long a client may read none of its replies, or send nothing more of a long request, while
/// the memory that it holds for that is short.
pub(crate) const CLIENT_STALLED_WHEN_FULL_MAX: Duration = Duration::from_secs(2);

/// The time limit from the first to the last byte of a request. The longest takes 17 s at 1 Mbit/s.
pub(crate) const CLIENT_REQUEST_MAX: Duration = Duration::from_secs(30);

/// Longest head of an HTTP request: request line and header fields. It is read again with every
/// packet until it is complete, so it must be short.
pub(crate) const HTTP_HEAD_LEN_MAX: usize = READ_BUFFER_LEN;

/// The limit of header fields in an HTTP request. Typical clients send about ten.
pub(crate) const HTTP_HEADERS_MAX: usize = 64;

/// Longest body of an HTTP request: the longest value.
pub(crate) const HTTP_BODY_LEN_MAX: usize = VALUE_LEN_MAX;

/// How much of a list a node collects for a client of HTTP/1.0, which must be told the length
/// first. It is as much memory as the body of a request may take.
pub(crate) const HTTP_1_0_LIST_LEN_MAX: usize = HTTP_BODY_LEN_MAX;

/// The timeout for the response to an HTTP request. Most programs that use HTTP have no time limit
/// of their own.
pub(crate) const HTTP_ANSWER_MAX: Duration = Duration::from_secs(10);

/// How long a node repeats an HTTP request that has failed because there was no leader, or that
/// leader was busy.
pub(crate) const HTTP_RETRY_MAX: Duration = Duration::from_secs(5);

/// The maximum rate at which a long HTTP write is retried, because a follower forwards all of it
/// again.
pub(crate) const HTTP_RETRY_BYTES_PER_MS: u64 = 8 << 10;

/// How long a node retries a failed HTTP watch. It is short because the watch has already waited
/// for a leader.
pub(crate) const HTTP_WATCH_RETRY_MAX: Duration = Duration::from_secs(1);

/// The longest time that one HTTP request waits for a lock. Proxies often give up after a minute.
pub(crate) const HTTP_LOCK_WAIT_MAX: Duration = Duration::from_secs(30);

/// The maximum number of idle sessions that a node keeps for reuse by later HTTP writes. More exist
/// only while more writes are pending at once. The pools of seven nodes fill less than half of the
/// cluster's session table.
pub(crate) const HTTP_IDLE_SESSIONS_MAX: usize = 4096;

/// The interval of keep-alive lines on an idle HTTP watch. They detect disconnected clients.
pub(crate) const HTTP_WATCH_MS: u32 = 15_000;

/// The most capacity that an empty buffer of a connection keeps, for up to a second. A new buffer
/// for each long message would cost copies as it grows, and a page fault every 4 KiB.
pub(crate) const BUFFER_KEPT_LEN: usize = 4 << 20;

/// The timeout for a greeting to arrive. After a refusal the connection stays open for as long, so
/// that the other side can read the reason.
pub(crate) const GREETING_MAX: Duration = Duration::from_secs(5);

/// The time after which an idle client is disconnected. It reconnects with its next request, which
/// costs one round trip.
pub(crate) const CLIENT_IDLE_MAX: Duration = Duration::from_secs(600);

/// Seconds without data after which the kernel sends keepalive probes.
pub(crate) const KEEPALIVE_AFTER_S: u32 = 60;

/// The interval between TCP keepalive probes, in seconds.
pub(crate) const KEEPALIVE_EVERY_S: u32 = 10;

/// How long data or probes may stay unacknowledged before the kernel drops the connection.
pub(crate) const UNACKNOWLEDGED_MS_MAX: u32 = 120_000;

/// The limit of client connections, including those not greeted yet. Each needs a file descriptor.
const CLIENTS_MAX: usize = 16_384;

/// File descriptors that clients cannot take. Half are for connections accepted from peers: 31
/// peers need 93, and more while they reconnect. The other half is for as many connections that
/// this node dials, and for files: a node that cannot open its next log file stops.
const DESCRIPTORS_RESERVED: usize = 256;

/// The limit of open files below which a node logs a warning at its start. A quarter of them is
/// left for files and outgoing connections, which need some 30 with a few peers.
pub(crate) const DESCRIPTORS_MIN: u64 = 128;

/// The memory of a client's connection that no quota counts: its state, and a tiny request and
/// reply.
const CONNECTION_BYTES: u64 = 4 << 10;

/// The memory of a connection with TLS, which also has a session, and may hold a whole record.
const TLS_CONNECTION_BYTES: u64 = 32 << 10;

/// Connections may take a node's memory divided by this number.
const CONNECTIONS_MEMORY_PARTS: u64 = 8;

/// Returns the limit of clients, given the process's limit of open files and its memory.
pub(crate) fn clients_max(descriptors: u64, memory: Option<u64>, has_tls: bool) -> usize {
    let bytes = if has_tls { TLS_CONNECTION_BYTES } else { CONNECTION_BYTES };
    let fitting = memory.map_or(u64::MAX, |memory| memory / CONNECTIONS_MEMORY_PARTS / bytes);
    let descriptors = usize::try_from(descriptors).unwrap_or(usize::MAX);
    (descriptors - reserved(descriptors))
        .min(usize::try_from(fitting).unwrap_or(usize::MAX))
        .min(CLIENTS_MAX)
}

/// The time after a client's last write of a lease or lock in which its idle connection is not
/// closed in favour of a new one. It could not come back to renew while the node stays full.
pub(crate) const LEASE_HOLDER_KEPT: Duration = Duration::from_secs(60);

/// Returns the limit of connections accepted from peers, including those not greeted yet.
pub(crate) fn incoming_max(descriptors: u64) -> usize {
    reserved(usize::try_from(descriptors).unwrap_or(usize::MAX)) / 2
}

fn reserved(descriptors: usize) -> usize {
    DESCRIPTORS_RESERVED.min(descriptors / 2)
}

/// The limit of log lines per second about closed connections. The rest is only counted.
pub(crate) const CLOSED_LINES_PER_SECOND_MAX: u32 = 5;

/// The interval at which a recurring refusal is logged again.
pub(crate) const REFUSAL_REPEATED: Duration = Duration::from_secs(60);

/// The limit of memory for all connections that are not authenticated, if the node has plenty.
/// Above it, the oldest ones of the address with the most are closed.
pub(crate) const UNAUTHENTICATED_BYTES_MAX: usize = 20 << 20;

/// Estimates the memory of an unauthenticated TLS connection: its session and, once it has sent
/// something, its buffers and twice the received bytes.
pub(crate) fn unauthenticated_bytes(received_len: usize) -> usize {
    if received_len == 0 { 4 << 10 } else { (24 << 10) + 2 * received_len }
}

/// The limit of connections per second from one address that fail before their greeting. Until the
/// second is over, new ones from there are closed at once: a TLS handshake is work for this node.
/// One program that greets wrongly tries again less often than this, so it blocks no others at its
/// address.
pub(crate) const GREETINGS_FAILED_MAX: u32 = 200;

/// Returns the limit of connections from one address that have not greeted yet, given that of all
/// connections of their listener. So an address that never greets cannot take the places of others.
/// Some members may run on one machine, and each dials three times at once.
pub(crate) fn greetings_open_max(connections_max: usize) -> usize {
    (connections_max / 4).max(32)
}

/// The maximum number of IP addresses whose errors are counted.
pub(crate) const SOURCES_MAX: usize = 1024;

/// The maximum number of logged refusals that are remembered in order to suppress repetitions. A
/// client that provokes ever new ones is limited only by the rate of log lines.
pub(crate) const REFUSALS_MAX: usize = 1024;

/// How long a stopping node waits for the next request of a client, and for the greeting of a new
/// connection.
pub(crate) const STOP_NEXT_REQUEST_MAX: Duration = Duration::from_millis(500);

/// How long a stopping node waits for a client that neither finishes its request nor reads its
/// replies.
pub(crate) const STOP_STALLED_MAX: Duration = Duration::from_secs(2);

/// Time for the last replies to be sent when the node stops.
pub(crate) const STOP_FLUSH_MAX: Duration = Duration::from_millis(500);
