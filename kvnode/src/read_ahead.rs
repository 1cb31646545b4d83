//! Passes the content of a snapshot from a thread that reads it to the thread that builds the state.
//!
//! Page faults are a third of the time of a load. To move them to the reading thread, the receiver allocates a new buffer for each piece, and the
//! sender is the first to write to it. Once that buffer is freed, the allocator uses its memory for the state.

use std::mem::MaybeUninit;
use std::sync::mpsc::{self, Receiver, Sender};

use nix::libc;
use nix::unistd::SysconfVar;

use crate::limits::{READ_AHEAD_PIECE_LEN, READ_AHEAD_PIECES_MAX};
use crate::memory::system;

pub(crate) struct PieceSender {
    empty: Receiver<Vec<u8>>,
    filled: Sender<Vec<u8>>,
}

pub(crate) struct PieceReceiver {
    empty: Sender<Vec<u8>>,
    filled: Receiver<Vec<u8>>,
}

pub(crate) fn channel() -> (PieceSender, PieceReceiver) {
    let (empty, filled) = (mpsc::channel(), mpsc::channel());
    (PieceSender { empty: empty.1, filled: filled.0 }, PieceReceiver { empty: empty.0, filled: filled.1 })
}

impl PieceSender {
    /// Blocks while the receiver is too far behind. Does nothing if the receiver was dropped.
    pub(crate) fn send(&self, bytes: &[u8]) {
        for (piece, mut buffer) in bytes.chunks(READ_AHEAD_PIECE_LEN).zip(&self.empty) {
            prefault(&mut buffer.spare_capacity_mut()[..piece.len()]);
            buffer.extend_from_slice(piece);
            let _ = self.filled.send(buffer);
        }
    }
}

impl PieceReceiver {
    /// Calls `each` with all bytes in order, until the sender is dropped.
    pub(crate) fn for_each(self, mut each: impl FnMut(&[u8])) {
        let add_buffer = || drop(self.empty.send(Vec::with_capacity(READ_AHEAD_PIECE_LEN)));
        (0..READ_AHEAD_PIECES_MAX).for_each(|_| add_buffer());
        for piece in self.filled {
            each(&piece);
            add_buffer(); // before `piece` is freed, or the new buffer would get its memory
        }
    }
}

/// Maps all pages of `memory` with one system call instead of a fault for each. If that fails, as before Linux 5.14, the first writes map them.
#[expect(unsafe_code, reason = "no crate has a safe form of this call for memory of the allocator")]
fn prefault(memory: &mut [MaybeUninit<u8>]) {
    let Some(page_len) = system(SysconfVar::PAGE_SIZE).and_then(|len| usize::try_from(len).ok()) else { return };
    let offset = memory.as_ptr().addr() % page_len;
    // SAFETY: this advice changes no byte, so it is harmless for other data on the first and the last page, too.
    unsafe { libc::madvise(memory.as_mut_ptr().wrapping_sub(offset).cast(), offset + memory.len(), libc::MADV_POPULATE_WRITE) };
}

#[cfg(test)]
mod tests {
    use std::{iter, thread};

    use nix::sys::resource::{UsageWho, getrusage};
    use nix::sys::utsname::uname;

    use super::*;

    #[test]
    fn more_bytes_than_all_buffers_hold_arrive_in_order() {
        let mut random = fastrand::Rng::with_seed(1);
        let lens = [0, 1, READ_AHEAD_PIECE_LEN, 0, READ_AHEAD_PIECE_LEN + 1, 2 * READ_AHEAD_PIECES_MAX * READ_AHEAD_PIECE_LEN, 7];
        let parts: [Vec<u8>; _] = lens.map(|len| iter::repeat_with(|| random.u8(..)).take(len).collect());
        let (sender, receiver) = channel();
        let (sent, mut received) = (parts.concat(), Vec::new());
        thread::spawn(move || parts.iter().for_each(|part| sender.send(part)));
        receiver.for_each(|piece| received.extend_from_slice(piece));
        assert!(received == sent);
    }

    #[test]
    fn unaligned_memory_is_mapped_before_the_first_write() {
        let release = uname().unwrap().release().to_string_lossy().into_owned();
        if release.split('.').map_while(|number| number.parse::<u32>().ok()).lt([5, 14]) {
            return println!("not run: Linux {release} cannot prefault memory");
        }
        let faults = || getrusage(UsageWho::RUSAGE_THREAD).unwrap().minor_page_faults();
        let mut buffer = Vec::with_capacity(64 << 20); // so large that the allocator takes new pages
        let memory = &mut buffer.spare_capacity_mut()[1..];
        let start = faults();
        prefault(memory);
        let middle = faults();
        std::hint::black_box(memory).fill(MaybeUninit::new(1));
        let (early, late) = (middle - start, faults() - middle);
        assert!(late < early, "{early} pages were mapped in advance, and {late} by writing");
    }

    #[test]
    fn the_sender_does_not_wait_for_a_dropped_receiver() {
        let (sender, receiver) = channel();
        drop(receiver);
        sender.send(b"content");
    }
}
