//! Watching keys: what a client asks for, and the changes in the reply.

use raft::Index;

encoded! {
    /// The keys to watch, and from when on.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct Watch<'a> {
        /// The start of the range, included.
        pub from: &'a [u8],
        /// The end of the range, excluded. `None`: no end.
        pub to: Option<&'a [u8]>,
        /// The position up to which the client knows all changes.
        pub since: Index,
        /// Whether to leave values empty.
        pub keys_only: bool,
        /// If there is no change for this long, the node replies without one. It may do so earlier.
        pub wait_ms: u32,
    }

    /// A change of a key.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Change {
        /// The log index of the change. Those of a transaction have the same.
        pub position: Index,
        /// What has happened to the key.
        pub kind: ChangeKind,
        /// The key.
        pub key: Vec<u8>,
        /// The key's version afterwards; the last one if the key is gone.
        pub version: u64,
        /// The new value, or the appended bytes. Empty if the key is gone, or if only keys were
        /// requested.
        pub value: Vec<u8>,
        /// Whether the key belongs to a lease now.
        pub leased: bool,
    }

    /// What has happened to a key.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
    pub enum ChangeKind {
        /// It has a new value, also by a cas or incr.
        Put = 1,
        /// Bytes were appended to its value. If it did not exist, they are its value.
        Append = 2,
        /// It was deleted.
        Delete = 3,
        /// Its lease has ended, or was revoked.
        Expire = 4,
    }
}
