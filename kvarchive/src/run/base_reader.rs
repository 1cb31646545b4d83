//! Reads a base from a node, and cuts it into the payloads of its parts.

use clerk::internal::{BackupPage, Driver, TypedRequest, requests};
use raft::{ClusterId, Index};

use crate::failure::{Exit, Failure};
use crate::limits::{BASE_BUFFER_LEN_MAX, CONTENT_LEN};

/// A base that is being read from a node, one reply (*page*) at a time. Dropping it closes the
/// connection, so that the node frees what it holds for the transfer.
pub(super) struct BaseReader {
    driver: Driver,
    pub(super) position: Index,
    /// What is needed to read the rest of the base, or `None` once the node has sent all of it.
    rest: Option<Rest>,
    /// The encoded bytes of the base that `next_part` has not returned yet.
    buffer: Vec<u8>,
}

struct Rest {
    writer: backup::Writer,
    request: TypedRequest<BackupPage>,
}

impl BaseReader {
    /// Starts to read a base of the cluster's current state. `wall_ms` is recorded as its time.
    pub(super) fn begin(
        mut driver: Driver,
        cluster_id: ClusterId,
        wall_ms: u64,
    ) -> Result<BaseReader, Failure> {
        let page = driver.execute(requests::base()).map_err(failed)?;
        let position = page.part.position;
        let writer = backup::Writer::new(cluster_id, position, wall_ms, page.part.time_ms);
        let mut reader = BaseReader { driver, position, rest: None, buffer: Vec::new() };
        reader.add(writer, page)?;
        Ok(reader)
    }

    /// Returns the next `CONTENT_LEN` bytes of the base, or fewer at its end. They are the payload
    /// of one object of the archive.
    pub(super) fn next_part(&mut self) -> Result<Vec<u8>, Failure> {
        while self.rest.is_some() && self.buffer.len() < CONTENT_LEN {
            self.read_page()?;
        }
        let later = self.buffer.split_off(self.buffer.len().min(CONTENT_LEN));
        Ok(std::mem::replace(&mut self.buffer, later))
    }

    /// Returns whether `next_part` has returned all of the base.
    pub(super) fn is_done(&self) -> bool {
        self.rest.is_none() && self.buffer.is_empty()
    }

    /// Requests and buffers more of the base, unless the buffer is full. That keeps the transfer
    /// open during a slow upload, because a node ends one that is idle.
    pub(super) fn keep_alive(&mut self) -> Result<(), Failure> {
        if self.buffer.len() < BASE_BUFFER_LEN_MAX { self.read_page() } else { Ok(()) }
    }

    fn read_page(&mut self) -> Result<(), Failure> {
        let Some(Rest { writer, request }) = self.rest.take() else { return Ok(()) };
        let page = self.driver.execute(request).map_err(failed)?;
        self.add(writer, page)
    }

    fn add(&mut self, mut writer: backup::Writer, page: BackupPage) -> Result<(), Failure> {
        writer.push(&page.part.records, &mut self.buffer).map_err(failed)?;
        match page.next {
            Some(request) => self.rest = Some(Rest { writer, request }),
            None => _ = writer.finish(&mut self.buffer).map_err(failed)?,
        }
        Ok(())
    }
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Exit::Refused.with_message(error.to_string())
}
