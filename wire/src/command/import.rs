//! The operations that move the keys of another store into the cluster, with their revisions.

use raft::Index;

use crate::{LeaseId, RejectedReason, Write};

encoded! {
    /// A step of an import from another store, whose revisions are below the cluster's positions.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub enum ImportOp<'a> {
        /// Puts a key with the revisions that it has in the other store. It also compacts the key
        /// history up to its own position, because the key's record no longer tells when it came.
        Key {
            /// The key to write.
            key: &'a [u8],
            /// The new value.
            value: &'a [u8],
            /// The lease whose expiry deletes the key.
            lease: Option<LeaseId>,
            /// The revision at which the key was created.
            created: Index,
            /// The revision of the key's last write.
            modified: Index,
            /// The number of writes since the key was created.
            writes: u64,
        } = 1,
        /// Lets the readers of the other store go on in the cluster, and compacts the key history
        /// up to the position at which they do.
        Finish(ImportedRevisions) = 2,
    }

    /// The last revisions of an imported store, and the log position that they stand for.
    #[derive(Clone, Copy, PartialEq, Eq, Debug)]
    pub struct ImportedRevisions {
        /// The revision that was imported.
        pub first: Index,
        /// The last revision that stands for `position`.
        pub last: Index,
        /// A log position at which the cluster had all imported keys.
        pub position: Index,
        /// Whether the cluster also had keys that the other store lacked.
        pub has_other_keys: bool,
    }
}

impl<'a> ImportOp<'a> {
    /// Returns the key that the operation writes, and the put that it amounts to.
    pub fn put(&self) -> Option<(&'a [u8], Write<'a>)> {
        let ImportOp::Key { key, value, lease, .. } = *self else { return None };
        Some((key, Write::Put { lease: lease.map(Into::into), value }))
    }

    pub(crate) fn validate(&self) -> Result<(), RejectedReason> {
        let is_in_order = match *self {
            ImportOp::Key { created, modified, writes, .. } => {
                Index(0) < created && created <= modified && 0 < writes.cast_signed()
            }
            ImportOp::Finish(ImportedRevisions { first, last, position, .. }) => {
                first <= last && last < position
            }
        };
        if !is_in_order {
            return Err(RejectedReason::NoSuchPosition);
        }
        self.put().map_or(Ok(()), |(key, write)| write.validate(key))
    }
}
