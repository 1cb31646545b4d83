//! Limits of all input, with their reasons. Those that affect the result of a command are constants
//! of the format, not settings: nodes with different limits would get different states.

/// Longest key, in bytes. The shortest has 1.
pub const KEY_LEN_MAX: usize = 64 << 10;
/// Longest value, in bytes, also after appends.
pub const VALUE_LEN_MAX: usize = 3 << 19;
/// The bytes of memory that are counted for each key, on top of the lengths of the key and its
/// value.
///
/// This covers the worst case, a key that is alone in a leaf of the tree that stores the keys; most
/// keys need a sixth of it. The key prefixes that separate the leaves are not counted, so keys of
/// many KiB that differ only at their ends really take twice their length.
pub const KEY_BYTES: u64 = 192;
/// The extra bytes of memory that are counted for a key with a lease, on top of a second copy of
/// the key.
pub const LEASED_KEY_BYTES: u64 = 64;
/// The maximum number of sessions that the state machine keeps. Beyond it, the longest idle one is
/// evicted.
pub const SESSIONS_MAX: usize = 65_536;
/// The maximum number of writes that one session has in flight. A sequence number this far above
/// the lowest unanswered one is refused.
pub const SESSION_WINDOW: u64 = 64;
/// Longest idempotency key, in bytes. The shortest has 1.
pub const IDEMPOTENCY_KEY_LEN_MAX: usize = 255;
/// The maximum number of keys in one read. It also limits the number of checks, and that of writes,
/// in a `TxnBuilder`.
pub const KEYS_MAX: usize = 1024;
/// The maximum size of all keys of one read, in bytes.
pub const KEYS_LEN_MAX: usize = 512 << 10;
/// The maximum size of all values of one read of several keys, in bytes. With the keys they fit
/// into a frame.
pub const VALUES_LEN_MAX: usize = 2 << 20;
/// Longest transaction, encoded, in bytes: the longest key and value, and the tags of all items.
pub const TRANSACTION_LEN_MAX: usize = VALUE_LEN_MAX + KEY_LEN_MAX + 2 * TXN_ITEMS_MAX;

/// The maximum number of compares and steps of a transaction, with all nested ones.
pub const TXN_ITEMS_MAX: usize = 2048;

/// The maximum number of levels of nested transactions, including the outermost.
pub const TXN_DEPTH_MAX: usize = 16;

/// The maximum number of keys that the compares and reads of a transaction examine. A long key or a
/// compared value counts once more for every 256 bytes, and a key that is returned 16 times more.
pub const EXAMINED_MAX: usize = 1 << 17;

/// The smallest size limit that can be set for the key history, in bytes. The changes of the
/// largest write must fit, so that watches can report them.
pub const HISTORY_BYTES_MIN: u64 = 4 << 20;

/// The largest size limit that can be set for the key history, in bytes. A node loads all of it at
/// a start.
pub const HISTORY_BYTES_MAX: u64 = 1 << 30;
/// Shortest TTL of a lease, in milliseconds. A renewal may take this long, even without a failure.
pub const TTL_MS_MIN: u64 = 100;
/// Longest TTL of a lease, in milliseconds: ten years. A key that must last longer needs no lease.
pub const TTL_MS_MAX: u64 = 3653 * 24 * 3600 * 1000;
/// Longest value of a claim of a lock, in bytes. It is enough for an address or a short note, and
/// keeps the lists of locks short.
pub const LOCK_VALUE_LEN_MAX: usize = 1024;
/// Longest TTL of a client cache's reservation of a key prefix, in milliseconds. If its client is
/// gone, writes of its keys wait for so long.
pub const CACHE_TTL_MS_MAX: u64 = 60_000;
/// Longest key prefix that a client may reserve for its cache, in bytes. It is short because every
/// write looks for a reservation of each prefix of its key.
pub const CACHE_PREFIX_LEN_MAX: usize = 256;
/// The number of expired keys and leases that applying one log entry may delete. It is exceeded
/// only to finish the keys of one lease. The next entries delete the rest, so that no write waits
/// for many of them.
pub const ENDED_PER_ENTRY_MAX: usize = 128;
/// The maximum number of leases in one reply.
pub const LEASES_PER_PAGE_MAX: usize = 1024;
/// Longest valid command, in bytes: a cas that expects the longest value and writes one, with its
/// author, its idempotency key and its fixed fields.
pub const COMMAND_LEN_MAX: usize =
    KEY_LEN_MAX + 2 * VALUE_LEN_MAX + 3 * NAME_LEN_MAX + IDEMPOTENCY_KEY_LEN_MAX + 107;
/// Longest record of a snapshot's content, in bytes: the longest key and value, with fixed fields.
/// Sessions and members are shorter.
pub const RECORD_LEN_MAX: usize = KEY_LEN_MAX + VALUE_LEN_MAX + 128;
/// Longest body of a frame, in bytes. It is longer than the longest command, so that a slightly too
/// long one gets a reply instead of a closed connection. Appends have 1 MiB of entries, or a single
/// larger one.
pub const FRAME_BODY_LEN_MAX: usize = 4 << 20;
/// Longest part of a snapshot in one frame, in bytes. It is long enough to make the overhead of the
/// frame negligible, and short enough that a link that transfers one per second is not considered
/// dead.
pub const SNAPSHOT_CHUNK_LEN_MAX: usize = 256 << 10;
/// Longest body of the first frame of the side that dials, in bytes.
pub const HELLO_BODY_LEN_MAX: usize = 16 << 10;
/// Longest body of the answer to a `Hello`, in bytes. A `Welcome` with `MEMBERS_MAX` members needs
/// a fifth of it; later versions may add fields.
pub const WELCOME_BODY_LEN_MAX: usize = 64 << 10;
/// Initial size of a connection's read buffer. Reading this many bytes costs about as much as
/// reading a few.
pub const READ_BUFFER_LEN: usize = 16 << 10;
/// Memory that a read buffer keeps while no bytes are pending, so that a stream of 64 KiB values
/// does not allocate for each.
pub const READ_BUFFER_KEPT_LEN: usize = 128 << 10;
/// Longest name of a node, in bytes.
pub const NAME_LEN_MAX: usize = 64;
/// Longest address, `HOST:PORT`, in bytes. A DNS name has at most 253.
pub const ADDRESS_LEN_MAX: usize = 270;
/// Longest version, `kvnode -V` without the name, in bytes.
pub const VERSION_LEN_MAX: usize = 64;
/// Longest explanation of a refusal, in bytes. Longer ones are cut.
pub const MESSAGE_LEN_MAX: usize = 1024;
/// Longest token of a user, in bytes.
pub const TOKEN_LEN_MAX: usize = 256;
/// The maximum number of valid tokens of one user.
pub const TOKENS_MAX: usize = 8;
/// The maximum size of the stored values that the appends and increments of one transaction change,
/// in bytes. They may have to be read or copied.
pub const CHANGED_VALUES_LEN_MAX: usize = 16 << 20;
/// The maximum size of all users with their roles, encoded, in bytes. They fit into one reply, and
/// a snapshot copies them at once.
pub const USERS_LEN_MAX: usize = 1 << 20;
/// The most archives that a cluster knows. A further one replaces the one that is oldest.
pub const ARCHIVES_MAX: usize = 16;
/// The maximum length of the text that names an archive's directory or bucket, in bytes.
pub const ARCHIVE_TARGET_LEN_MAX: usize = 256;
/// The maximum number of members of a cluster, including learners.
pub const MEMBERS_MAX: usize = 32;

/// The ratio of a node's election timeout to the duration of a round trip plus a sync. A vote needs
/// up to three syncs, and may wait for a fourth.
pub const TIMEOUT_FACTOR: u64 = 5;

/// The time for which a node that has cut off the end of its log waits for absent voters before it
/// votes, in microseconds. After a power cut most machines are back within that time of each other,
/// and one that is dead must not keep the cluster down.
pub const CUT_WAIT_US: u64 = 30_000_000;

/// The start of the year 2026 as Unix time. A restored or recovered cluster starts at the log
/// position that equals the microseconds since then.
pub const POSITION_EPOCH: std::time::Duration = std::time::Duration::from_secs(1_767_225_600);
