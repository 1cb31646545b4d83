//! Answers an archiver's request for the log.

use data::StoreError;
use raft::Index;
use wire::{LogPage, RejectedReason, Reply};

use crate::node::Node;

impl Node {
    /// Answers `Query::Log` with a page of the applied entries after `after`, and the digest of the
    /// current state. If `after` is `None`, the page has no entries. Fails if the disk fails.
    pub(super) fn log_page(&mut self, after: Option<Index>) -> Result<Reply, StoreError> {
        let (applied, digest) = self.state.digest();
        let position = applied.index;
        let after = after.unwrap_or(position);
        if position < after {
            return Ok(Reply::Rejected { reason: RejectedReason::NoSuchPosition });
        }
        let Some(entries) = self.replica.read_log(after, position)? else {
            let oldest = self.replica.store.first_index().prev().max(after.next());
            return Ok(Reply::PositionGone { oldest, everywhere: false });
        };
        let wall_ms = (!self.replica.wall_clock.is_disputed).then(|| self.replica.wall_ms());
        Ok(Reply::Log(LogPage { position, digest, wall_ms, entries }))
    }
}
