//! Why a node refuses a request.

encoded! {
    /// Why a request is refused for now.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum BusyReason {
        /// A reason that this version does not know.
        #[default]
        Other = 0,
        /// Too many proposed bytes are not committed yet.
        Uncommitted = 1,
        /// Too many requests are pending, of this user or of all.
        Waiting = 2,
        /// Keys and values have reached `--max-data-bytes`. Deletes still work.
        Full = 3,
        /// The disk of this node, or those of too many others, are full.
        NoSpace = 4,
        /// The Raft log has grown far beyond its intended size. Writes must wait until more of it
        /// is committed and compacted.
        Log = 5,
        /// The last change of the membership is not committed yet.
        Changing = 6,
        /// Writers are waiting for keys that clients cache, so no cache may reserve these keys or
        /// renew its reservation.
        Unwanted = 7,
        /// Too many lines wait to be written to the audit log.
        Audit = 8,
        /// The leader has not heard a majority lately, so another node may lead by now.
        Unconfirmed = 9,
        /// The leader has not applied earlier entries yet, on which the answer depends.
        Applying = 10,
        /// The request needs a higher feature level of the cluster, and the leader is raising it.
        RaisingLevel = 11,
        /// The leader is handing over to another member.
        HandingOver = 12,
        /// This client writes much, and has to wait while a member catches up. Only a leader of
        /// version 0.4.0 says so.
        CatchingUp = 13,
        /// The user's share of the memory for idempotency keys is full, and the write has no
        /// `since`.
        KeysFull = 14,
    }

    /// Why a request is invalid, and should not be retried.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum RejectedReason {
        /// A reason that this version does not know.
        #[default]
        Other = 0,
        /// The key is empty.
        KeyEmpty = 1,
        /// The key is longer than `KEY_LEN_MAX`.
        KeyTooLong = 2,
        /// The value is longer than `VALUE_LEN_MAX`.
        ValueTooLong = 3,
        /// This node does not know the version or kind of the command or request.
        Version = 4,
        /// The write's sequence number is outside the range that its session may have in flight:
        /// `SESSION_WINDOW` numbers from the lowest unanswered one.
        Sequence = 5,
        /// The operation needs a higher feature level than the cluster has enabled.
        Level = 6,
        /// The request exceeds a size limit. It has more than `KEYS_MAX` keys, checks or writes;
        /// keys of more than `KEYS_LEN_MAX` bytes to read, or values of more than `VALUES_LEN_MAX`;
        /// or a transaction of more than `TRANSACTION_LEN_MAX` bytes, or one that changes more than
        /// `CHANGED_VALUES_LEN_MAX`.
        TooLarge = 7,
        /// The transaction writes a key twice.
        KeyWrittenTwice = 8,
        /// The TTL of a lease is shorter than `TTL_MS_MIN` or longer than `TTL_MS_MAX`.
        Ttl = 9,
        /// The requested log position is in the future: the log has not reached it.
        NoSuchPosition = 10,
        /// The puts of a transaction ask for new leases with different TTLs, but they must share
        /// one lease.
        TtlsDiffer = 11,
        /// The lease id that the client has chosen is below 2^56. Such ids are reserved for leases
        /// whose id is their log index.
        LeaseId = 12,
        /// The requested size limit of the key history is below `HISTORY_BYTES_MIN` or above
        /// `HISTORY_BYTES_MAX`.
        Budget = 13,
        /// The request names a time, but the clocks of the members differ now, or one was wrong
        /// around that time.
        UnreliableTime = 14,
        /// The user has made another request with the same idempotency key.
        KeyReused = 15,
        /// The write with this idempotency key has run before, and its result is no longer kept.
        AlreadyRan = 16,
        /// A claim asks for a semaphore without any slot, or for both slots and shared access.
        Slots = 17,
        /// The value of a claim is longer than `LOCK_VALUE_LEN_MAX`.
        LockValueTooLong = 18,
    }
}
