//! The file of a snapshot that is being taken or received. Its bytes gather in memory, and each
//! step gives the disk all whole blocks that have gathered.
//!
//! A disk may keep much in its cache until it is synced. So the file is synced in parts, and no
//! sync keeps the disk from the log for long.

use std::io;

use crate::disk::usage::DiskCall;
use crate::disk::{Disk, File, Request, create_anew};
use crate::limits::{BLOCK_LEN, SNAPSHOT_SYNC_LEN};
use crate::parity::Parity;

#[derive(Debug)]
pub(super) struct UnfinishedFile {
    pub(super) path: String,
    /// The open file, or `None` until the first step.
    file: Option<Box<dyn File>>,
    /// The bytes that follow the written ones.
    buffer: Vec<u8>,
    written_len: u64,
    /// The length of the file at its last sync, or `None` before the first.
    synced_len: Option<u64>,
    /// Whether all bytes have been added.
    pub(super) is_complete: bool,
    pub(super) parity: Parity,
}

impl UnfinishedFile {
    pub(super) fn new(path: String) -> UnfinishedFile {
        UnfinishedFile {
            path,
            file: None,
            buffer: Vec::new(),
            written_len: 0,
            synced_len: None,
            is_complete: false,
            parity: Parity::default(),
        }
    }

    /// Adds the bytes that `produce` appends to its argument.
    pub(super) fn add(&mut self, produce: impl FnOnce(&mut Vec<u8>)) {
        let offset = self.len();
        let start = self.buffer.len();
        produce(&mut self.buffer);
        self.parity.add(offset, &self.buffer[start..]);
    }

    /// Returns the number of bytes that have been added.
    pub(super) fn len(&self) -> u64 {
        self.written_len + self.unwritten_len()
    }

    pub(super) fn unwritten_len(&self) -> u64 {
        self.buffer.len() as u64
    }

    pub(super) fn exists(&self) -> bool {
        self.file.is_some()
    }

    /// Whether the file is complete, and its last sync has been started.
    pub(super) fn is_synced(&self) -> bool {
        self.is_complete && self.synced_len == Some(self.len())
    }

    /// Returns the kind of request that `step` would start, if any.
    pub(super) fn next_request(&self) -> Option<DiskCall> {
        if SNAPSHOT_SYNC_LEN <= self.written_len - self.synced_len.unwrap_or(0) {
            Some(DiskCall::Sync)
        } else if BLOCK_LEN <= self.buffer.len() {
            Some(DiskCall::Write)
        } else {
            (self.is_complete && !self.is_synced()).then_some(DiskCall::Sync)
        }
    }

    /// Starts the `next_request`.
    pub(super) fn step(&mut self, disk: &mut dyn Disk) -> io::Result<()> {
        let Some(kind) = self.next_request() else { return Ok(()) };
        let file = match &self.file {
            Some(file) => file,
            None => self.file.insert(create_anew(disk, &self.path)?),
        };
        let offset = self.written_len;
        let mut len = 0;
        if kind == DiskCall::Write {
            len = self.buffer.len() - self.buffer.len() % BLOCK_LEN;
            file.start(Request::Write { offset, parts: &[&self.buffer[..len]], is_synced: false });
        } else {
            // Direct writes need whole blocks, so the end goes through the page cache.
            if self.is_complete && self.buffer.len() < BLOCK_LEN {
                len = self.buffer.len();
                file.write_at(offset, &self.buffer)?;
            }
            file.start(Request::Sync);
            self.synced_len = Some(offset + len as u64);
        }
        self.buffer.drain(..len);
        self.written_len += len as u64;
        Ok(())
    }
}
