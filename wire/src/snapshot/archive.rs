//! The record with which a snapshot stores what the cluster knows of an archive.

use raft::Index;

use super::{encode_record, record_type};
use crate::ArchiveId;
use crate::codec::{Explanation, Field};

encoded! {
    /// A snapshot record that says how far an archive reaches.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct SavedArchive {
        /// The archive's id.
        pub id: ArchiveId,
        /// The highest log position that an archiver has reported.
        pub position: Index,
        /// The cluster time of the last moment that can be restored, or else of the first report.
        pub saved_ms: u64,
        /// The wall time of that moment, in milliseconds since 1970.
        pub saved_wall_ms: u64,
        /// Whether that moment can be restored, by the last report that knew.
        pub is_restorable: bool,
        /// The archive's directory or bucket, as the last report has named it.
        pub target: String as Explanation,
    }
}

impl SavedArchive {
    /// Appends the archive to `out` as a snapshot record.
    pub fn encode(&self, out: &mut Vec<u8>) {
        encode_record(out, record_type::ARCHIVE, |out| SavedArchive::write(self, out));
    }
}
