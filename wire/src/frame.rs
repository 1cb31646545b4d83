//! Frames, which separate messages in a stream of bytes.
//!
//! | offset | size     | field    | meaning; all integers are little-endian                                            |
//! |-------:|----------|----------|------------------------------------------------------------------------------------|
//! |      0 | 4        | body_len | at most `HELLO_BODY_LEN_MAX` in `Hello`, `WELCOME_BODY_LEN_MAX` in its answer, then `FRAME_BODY_LEN_MAX` |
//! |      4 | 4        | checksum | CRC-32C of kind and body                                                           |
//! |      8 | 1        | kind     | what the body is                                                                   |
//! |      9 | body_len | body     |                                                                                    |
//!
//! | kind | body            | meaning                                                           |
//! |-----:|-----------------|-------------------------------------------------------------------|
//! |    1 | `Hello`         | the first frame of the side that dialled: who it is               |
//! |    2 | `Welcome`       | the answer of a node to a client                                  |
//! |    3 | `PeerWelcome`   | the answer of a node to a node                                    |
//! |    4 | `Refused`       | the answer of a node that does not accept the connection, and why |
//! |    5 | `Request`       | from a client                                                     |
//! |    6 | `Reply`         | to a client                                                       |
//! |    7 | `Raft`          | one message of the algorithm                                      |
//! |    8 | `Ping`          | asks a node whether the connection is alive; no body              |
//! |    9 | `Pong`          | answers `Ping`, with `Timings`                                    |
//! |   10 | `SnapshotFetch` | asks the leader for bytes of a snapshot                           |
//! |   11 | `SnapshotChunk` | some of those bytes                                               |
//! |   12 | `StateDigest`   | the digest of a node's state at an index                          |
//! |   13 | `Progress`      | a part of a long frame has arrived; no body                       |
//! |   14 | `Invitation`    | the answer of a node to a new member                              |
//! |   15 | `Moved`         | the address of a member                                           |
//! |   16 | `Forward`       | a client's request, for the leader |
//! |   17 | `ForwardReply`  | the reply to it                    |
//!
//! After a length above the maximum or a wrong checksum the connection is closed: the start of the
//! next frame is unknown.

pub(crate) mod kind; // kinds of frames

use byteorder::{ByteOrder, LE};
use crc32c::crc32c;
use kind::Kind;

use crate::codec::DecodeError;
use crate::limits::{FRAME_BODY_LEN_MAX, READ_BUFFER_KEPT_LEN, READ_BUFFER_LEN};

/// The length of a frame's header, in bytes.
pub const FRAME_HEADER_LEN: usize = KIND_OFFSET + 1;

const CHECKSUM_OFFSET: usize = size_of::<u32>();
const KIND_OFFSET: usize = CHECKSUM_OFFSET + size_of::<u32>();

/// The capacity to reserve before encoding a frame. Most are shorter, and so need only one
/// allocation.
const SHORT_FRAME_LEN: usize = 128;

/// The largest factor by which a buffer grows at once. Each growth may copy all that has arrived.
const GROWTH_MAX: usize = 16;

/// A frame with a correct checksum.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Frame<'a> {
    /// The type of the message in `body`.
    pub kind: Kind,
    /// The encoded message.
    pub body: &'a [u8],
}

impl<'a> Frame<'a> {
    /// Returns the body if the frame has the expected kind.
    pub(crate) fn expect(&self, expected: Kind) -> Result<&'a [u8], DecodeError> {
        if self.kind == expected {
            Ok(self.body)
        } else {
            Err(DecodeError::WrongKind { expected, found: self.kind })
        }
    }
}

/// Why a stream cannot be read any further. Close the connection.
#[derive(Clone, Copy, PartialEq, Eq, Debug, thiserror::Error)]
pub enum FrameError {
    /// The body length in the frame's header is above the connection's current maximum. No memory
    /// was reserved for it.
    #[error("a frame of {len} bytes where {max} are allowed")]
    TooLong {
        /// The length in the header.
        len: usize,
        /// The longest allowed body, in bytes.
        max: usize,
    },
    /// The frame is damaged, or not from kvraft.
    #[error("a frame with a bad checksum: it says {found:08x}, its bytes say {computed:08x}")]
    Checksum {
        /// The checksum in the header.
        found: u32,
        /// The checksum of the received bytes.
        computed: u32,
    },
}

impl FrameError {
    /// Whether this error arose because the other side speaks TLS. The first bytes of a TLS
    /// handshake or alert, read as a frame length, exceed the maximum for a connection's first
    /// frame.
    pub fn is_tls(&self) -> bool {
        // The type and the major version of a TLS record, read as the low bytes of a length.
        const ALERT: usize = 0x0315;
        const HANDSHAKE: usize = 0x0316;
        let FrameError::TooLong { len, .. } = self else { return false };
        matches!(len & 0xffff, ALERT | HANDSHAKE)
    }
}

/// Appends a frame; `body` appends its body.
pub(crate) fn encode_frame(out: &mut Vec<u8>, kind: Kind, body: impl FnOnce(&mut Vec<u8>)) {
    encode_kind_and_body(out, |out| {
        out.push(kind as u8);
        body(out);
    });
}

/// Appends a frame to `out`, and fills in its length and checksum. `kind_and_body` writes the kind
/// byte and the body.
pub(crate) fn encode_kind_and_body(out: &mut Vec<u8>, kind_and_body: impl FnOnce(&mut Vec<u8>)) {
    let start = out.len();
    out.reserve(SHORT_FRAME_LEN);
    out.extend_from_slice(&[0; KIND_OFFSET]);
    kind_and_body(out);
    let (header, checked) = out[start..].split_at_mut(KIND_OFFSET);
    let body_len = checked.len() - 1;
    assert!(
        body_len <= FRAME_BODY_LEN_MAX,
        "a frame of kind {} with {body_len} bytes: its maker did not check its size",
        checked[0]
    );
    LE::write_u32(header, u32::try_from(body_len).expect("FRAME_BODY_LEN_MAX fits"));
    LE::write_u32(&mut header[CHECKSUM_OFFSET..], crc32c(checked));
}

/// Splits the bytes read from a connection into frames:
///
/// ```
/// # use wire::{FrameBuffer, FrameError, Kind, limits::HELLO_BODY_LEN_MAX};
/// # fn read(space: &mut [u8]) -> usize { let mut ping = Vec::new();
/// #     wire::encode_ping(&mut ping); space[..9].copy_from_slice(&ping); 9 }
/// let mut buffer = FrameBuffer::new(HELLO_BODY_LEN_MAX);
/// let count = read(buffer.space());
/// buffer.filled(count);
/// while let Some(frame) = buffer.next()? {
///     assert_eq!(frame.kind, Kind::Ping);
/// }
/// # Ok::<(), FrameError>(())
/// ```
///
/// Its memory is proportional to the bytes that have arrived, whatever length a header claims. It
/// doubles when full, until a good part of a long frame has arrived. Then it grows to the length of
/// that frame, and shrinks again after it. Each byte is moved a constant number of times, however
/// many reads a frame takes.
#[derive(Debug)]
pub struct FrameBuffer {
    /// The buffer's memory, in which `start..end` was read and not yet consumed.
    bytes: Vec<u8>,
    start: usize,
    end: usize,
    body_len_max: usize,
    /// The most memory that the buffer keeps while no bytes are pending.
    kept_len: usize,
    /// The number of bytes of a skipped frame that have yet to arrive.
    skipped_len: usize,
    /// The length of the frame that `next` has last found incomplete, or 0 once that is consumed.
    awaited_len: usize,
}

impl FrameBuffer {
    /// Creates an empty buffer, which allocates no memory until the first read.
    pub fn new(body_len_max: usize) -> FrameBuffer {
        FrameBuffer {
            bytes: Vec::new(),
            start: 0,
            end: 0,
            body_len_max,
            kept_len: READ_BUFFER_KEPT_LEN,
            skipped_len: 0,
            awaited_len: 0,
        }
    }

    /// Sets the maximum body length for the next frames: `FRAME_BODY_LEN_MAX` once the greeting is
    /// done.
    pub fn set_body_len_max(&mut self, body_len_max: usize) {
        self.body_len_max = body_len_max;
    }

    /// Sets how many bytes of memory the buffer keeps after a long frame, instead of
    /// `READ_BUFFER_KEPT_LEN`.
    pub fn set_kept_len(&mut self, kept_len: usize) {
        self.kept_len = kept_len;
    }

    /// Returns the memory into which the next read should go. It is never empty if `next` has
    /// returned `None` before.
    pub fn space(&mut self) -> &mut [u8] {
        self.reserve_read_space();
        &mut self.bytes[self.end..]
    }

    /// Records that a read has filled the first `count` bytes of `space`. Call it after each read.
    ///
    /// # Panics
    /// If `count` exceeds the length of `space`.
    pub fn filled(&mut self, count: usize) {
        self.end += count;
        assert!(self.end <= self.bytes.len(), "more was read than there was space for");
        self.drop_skipped();
    }

    /// Adds bytes that were read into other memory. The buffer grows only as much as they need.
    pub fn push(&mut self, bytes: &[u8]) {
        self.move_to_front();
        self.bytes.truncate(self.end);
        if self.bytes.capacity() < self.end + bytes.len()
            && let Some(len) = self.len_for_long_frame()
        {
            self.bytes.reserve_exact(len.max(self.end + bytes.len()) - self.end);
        }
        self.bytes.extend_from_slice(bytes);
        self.end = self.bytes.len();
        self.drop_skipped();
    }

    /// Returns the length that the next frame will have and the part of its body that has arrived,
    /// or `None` unless it has a whole header and lacks the rest.
    pub fn incomplete(&self) -> Option<(usize, &[u8])> {
        let (header, body) = self.pending().split_first_chunk::<FRAME_HEADER_LEN>()?;
        let len = LE::read_u32(header) as usize;
        (body.len() < len).then_some((FRAME_HEADER_LEN + len, body))
    }

    /// Drops the [incomplete](FrameBuffer::incomplete) frame, including the part that arrives
    /// later.
    pub fn skip_incomplete(&mut self) {
        if let Some((len, _)) = self.incomplete() {
            self.skipped_len = len;
            self.awaited_len = 0;
            self.drop_skipped();
        }
    }

    fn drop_skipped(&mut self) {
        let len = self.skipped_len.min(self.pending_len());
        self.start += len;
        self.skipped_len -= len;
    }

    /// Consumes and returns the next frame, or `None` if it is still incomplete.
    ///
    /// # Errors
    /// If the frame is too long or has a wrong checksum. Every later call returns the same error.
    #[expect(
        clippy::should_implement_trait,
        reason = "a frame borrows from the buffer, which an Iterator cannot say"
    )]
    pub fn next(&mut self) -> Result<Option<Frame<'_>>, FrameError> {
        // A later version may send frames of other kinds. They are skipped.
        let (kind, len) = loop {
            match self.next_kind()? {
                None => return Ok(None),
                Some((Some(kind), len)) => break (kind, len),
                Some((None, _)) => {}
            }
        };
        Ok(Some(Frame { kind, body: &self.bytes[self.start - len..self.start] }))
    }

    /// Consumes the next complete frame: returns its kind, if it is known, and the length of its
    /// body.
    fn next_kind(&mut self) -> Result<Option<(Option<Kind>, usize)>, FrameError> {
        let pending = &self.bytes[self.start..self.end];
        let Some((header, _)) = pending.split_first_chunk::<FRAME_HEADER_LEN>() else {
            return Ok(None);
        };
        let len = LE::read_u32(header) as usize;
        if len > self.body_len_max {
            return Err(FrameError::TooLong { len, max: self.body_len_max });
        }
        let frame_len = FRAME_HEADER_LEN + len;
        if pending.len() < frame_len {
            self.awaited_len = frame_len;
            return Ok(None);
        }
        self.awaited_len = 0;
        let found = LE::read_u32(&header[CHECKSUM_OFFSET..]);
        let computed = crc32c(&pending[KIND_OFFSET..frame_len]);
        if found != computed {
            return Err(FrameError::Checksum { found, computed });
        }
        let code = header[KIND_OFFSET];
        self.start += frame_len;
        Ok(Some((Kind::from_code(code), len)))
    }

    /// Returns the bytes read and not yet consumed, for a protocol without frames.
    pub fn pending(&self) -> &[u8] {
        &self.bytes[self.start..self.end]
    }

    /// Consumes the first `len` pending bytes.
    ///
    /// # Panics
    /// If fewer bytes are pending.
    pub fn consume(&mut self, len: usize) {
        self.start += len;
        assert!(self.start <= self.end, "more was consumed than was read");
    }

    /// Returns the number of bytes read and not yet consumed. If `next` has returned `None`, they
    /// are part of a frame.
    pub fn pending_len(&self) -> usize {
        self.end - self.start
    }

    /// Returns the capacity of the buffer, in bytes.
    pub fn allocated_len(&self) -> usize {
        self.bytes.capacity()
    }

    /// Takes `memory` to read into, if the buffer has none. So many connections can share one piece
    /// of memory.
    pub fn borrow_memory(&mut self, memory: &mut Vec<u8>) {
        if self.bytes.is_empty() {
            self.bytes = std::mem::take(memory);
        }
    }

    /// Hands the buffer's memory back into `memory`, unless it has pending bytes or has grown for a
    /// large frame.
    pub fn return_memory(&mut self, memory: &mut Vec<u8>) {
        if self.start == self.end && self.bytes.len() <= READ_BUFFER_LEN {
            self.start = 0;
            self.end = 0;
            *memory = std::mem::take(&mut self.bytes);
        }
    }

    /// Frees the memory after a large frame, if no bytes are pending.
    pub fn release(&mut self) {
        if self.start == self.end && self.bytes.len() > READ_BUFFER_LEN {
            self.bytes = Vec::new();
            self.start = 0;
            self.end = 0;
        }
    }

    /// Frees all memory that the pending bytes do not need.
    pub fn shrink_to_fit(&mut self) {
        self.bytes = self.pending().to_vec();
        self.start = 0;
        self.end = self.bytes.len();
    }

    fn reserve_read_space(&mut self) {
        let was_full = self.end == self.bytes.len();
        self.move_to_front();
        // Grow if a frame does not fit, or if the last read filled a small buffer, so that a busy
        // connection needs fewer reads.
        if self.end == self.bytes.len() || (was_full && self.bytes.len() < READ_BUFFER_KEPT_LEN) {
            let len_max = (FRAME_HEADER_LEN + self.body_len_max).max(READ_BUFFER_LEN);
            let doubled = (self.bytes.len() * 2).clamp(READ_BUFFER_LEN, len_max);
            let len = self.len_for_long_frame().unwrap_or(doubled).max(self.bytes.len());
            self.bytes.reserve_exact(len - self.bytes.len());
            self.bytes.resize(len, 0);
        }
    }

    /// Returns the length to grow to if a good part of a long frame has arrived, but not all.
    fn len_for_long_frame(&self) -> Option<usize> {
        let has_good_part = (READ_BUFFER_KEPT_LEN..self.awaited_len).contains(&self.pending_len());
        has_good_part.then(|| self.awaited_len.min(GROWTH_MAX * self.pending_len()))
    }

    /// Moves the unconsumed bytes to the front of the buffer, dropping the consumed ones.
    fn move_to_front(&mut self) {
        if self.start == self.end {
            self.start = 0;
            self.end = 0;
            if self.bytes.len() > self.kept_len {
                self.bytes = Vec::new();
            }
        } else if self.start > 0 {
            // Each frame is moved at most once: then it stays at the front until it is complete.
            self.bytes.copy_within(self.start..self.end, 0);
            self.end -= self.start;
            self.start = 0;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::HELLO_BODY_LEN_MAX;

    fn frame(kind: Kind, body: &[u8]) -> Vec<u8> {
        let mut out = Vec::new();
        encode_frame(&mut out, kind, |out| out.extend_from_slice(body));
        out
    }

    /// Adds as much of `bytes` as there is space for, and returns the rest.
    fn feed<'a>(buffer: &mut FrameBuffer, bytes: &'a [u8]) -> &'a [u8] {
        let space = buffer.space();
        assert!(!space.is_empty());
        let (now, later) = bytes.split_at(bytes.len().min(space.len()));
        space[..now.len()].copy_from_slice(now);
        buffer.filled(now.len());
        later
    }

    #[test]
    fn the_frame_after_a_skipped_one_is_read_wherever_the_input_is_split() {
        let bytes = [frame(Kind::Request, &[7; 20]), frame(Kind::Ping, &[])].concat();
        for cut in FRAME_HEADER_LEN..FRAME_HEADER_LEN + 20 {
            let mut buffer = FrameBuffer::new(HELLO_BODY_LEN_MAX);
            feed(&mut buffer, &bytes[..cut]);
            buffer.shrink_to_fit();
            let body = &bytes[FRAME_HEADER_LEN..cut];
            assert_eq!(buffer.incomplete(), Some((FRAME_HEADER_LEN + 20, body)));
            buffer.skip_incomplete();
            for part in bytes[cut..].chunks(cut) {
                feed(&mut buffer, part);
            }
            assert_eq!(buffer.next().unwrap().map(|frame| frame.kind), Some(Kind::Ping));
            assert_eq!(buffer.pending_len(), 0);
        }
    }

    #[test]
    fn a_tls_handshake_is_told_apart_from_other_invalid_frames() {
        for (bytes, is_tls) in [
            (*b"\x16\x03\x01\x00\xf4\x01\x00\x00\xf0", true),
            (*b"\x15\x03\x03\x00\x02\x02\x32\x00\x00", true),
            (*b"GET / HTT", false),
        ] {
            let mut buffer = FrameBuffer::new(HELLO_BODY_LEN_MAX);
            feed(&mut buffer, &bytes);
            assert_eq!(buffer.next().unwrap_err().is_tls(), is_tls, "{bytes:?}");
        }
    }

    #[test]
    fn the_encoding_of_a_frame_never_changes() {
        let header = |code| [3, 0, 0, 0, 0, 0, 0, 0, code];
        for (kind, code, crc) in [
            (Kind::Hello, 1, 0xc30d_7db2_u32),
            (Kind::Welcome, 2, 0xa12f_f48b),
            (Kind::PeerWelcome, 3, 0x7c6a_5e33),
            (Kind::Refused, 4, 0x656a_e6f9),
            (Kind::Request, 5, 0xb82f_4c41),
            (Kind::Reply, 6, 0xda0d_c578),
            (Kind::Raft, 7, 0x0748_6fc0),
            (Kind::Ping, 8, 0xe80c_b4ec),
            (Kind::Pong, 9, 0x3549_1e54),
            (Kind::SnapshotFetch, 10, 0x576b_976d),
            (Kind::SnapshotChunk, 11, 0x8a2e_3dd5),
            (Kind::StateDigest, 12, 0x932e_851f),
            (Kind::Progress, 13, 0x4e6b_2fa7),
        ] {
            let mut expected = header(code).to_vec();
            expected[4..8].copy_from_slice(&crc.to_le_bytes());
            expected.extend_from_slice(b"abc");
            assert_eq!(frame(kind, b"abc"), expected, "{kind:?}");
        }
        assert_eq!(Kind::from_code(0), None);
        assert_eq!(Kind::from_code(18), None);
    }

    #[test]
    fn encoding_a_frame_keeps_the_earlier_bytes_of_the_output_buffer() {
        let mut out = b"before".to_vec();
        encode_frame(&mut out, Kind::Pong, |out| out.push(7));
        assert_eq!(out, [b"before".as_slice(), &frame(Kind::Pong, &[7])].concat());
    }

    #[test]
    fn an_incomplete_frame_is_not_returned() {
        let bytes = frame(Kind::Reply, b"abc");
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        for byte in &bytes[..bytes.len() - 1] {
            feed(&mut buffer, &[*byte]);
            assert_eq!(buffer.next(), Ok(None));
        }
        assert_eq!(buffer.pending_len(), bytes.len() - 1);
        feed(&mut buffer, &bytes[bytes.len() - 1..]);
        assert_eq!(buffer.next(), Ok(Some(Frame { kind: Kind::Reply, body: b"abc" })));
        assert_eq!(buffer.next(), Ok(None));
        assert_eq!(buffer.pending_len(), 0);
    }

    #[test]
    fn pushing_a_stream_in_pieces_yields_its_frames_without_overallocating() {
        let bytes =
            [frame(Kind::Reply, b"abc"), frame(Kind::Ping, b""), frame(Kind::Reply, &[7; 300])]
                .concat();
        for piece_len in [1, 5, 12, 13, bytes.len()] {
            let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
            let mut body_lens = Vec::new();
            for piece in bytes.chunks(piece_len) {
                buffer.push(piece);
                while let Some(frame) = buffer.next().unwrap() {
                    body_lens.push(frame.body.len());
                }
            }
            assert_eq!(
                (body_lens, buffer.pending_len()),
                (vec![3, 0, 300], 0),
                "in pieces of {piece_len}"
            );
            assert!(
                buffer.allocated_len() <= 2 * bytes.len(),
                "{} bytes for {}",
                buffer.allocated_len(),
                bytes.len()
            );
        }
    }

    #[test]
    fn a_frame_is_assembled_from_a_mix_of_copied_bytes_and_direct_reads() {
        let bytes = frame(Kind::Reply, b"abc");
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        buffer.push(&bytes[..4]);
        assert_eq!(buffer.next(), Ok(None));
        feed(&mut buffer, &bytes[4..7]);
        buffer.push(&bytes[7..]);
        assert_eq!(buffer.next(), Ok(Some(Frame { kind: Kind::Reply, body: b"abc" })));
    }

    #[test]
    fn a_frame_longer_than_the_current_maximum_is_an_error() {
        let longest = frame(Kind::Hello, &vec![0; HELLO_BODY_LEN_MAX]);
        let mut buffer = FrameBuffer::new(HELLO_BODY_LEN_MAX);
        let mut rest = longest.as_slice();
        while !rest.is_empty() {
            assert_eq!(buffer.next(), Ok(None));
            rest = feed(&mut buffer, rest);
        }
        assert_eq!(buffer.next().unwrap().unwrap().body.len(), HELLO_BODY_LEN_MAX);

        let claim = u32::try_from(HELLO_BODY_LEN_MAX + 1).unwrap().to_le_bytes();
        feed(&mut buffer, &[claim.as_slice(), &[0; 5]].concat());
        let error = FrameError::TooLong { len: HELLO_BODY_LEN_MAX + 1, max: HELLO_BODY_LEN_MAX };
        assert_eq!(buffer.next(), Err(error));
        assert_eq!(buffer.next(), Err(error), "an error is final");

        buffer.set_body_len_max(FRAME_BODY_LEN_MAX);
        assert_eq!(buffer.next(), Ok(None), "after the greeting that length is fine");
    }

    #[test]
    fn memory_grows_with_the_received_bytes_and_not_with_the_claimed_length() {
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        assert_eq!(buffer.allocated_len(), 0);
        let claim = u32::try_from(FRAME_BODY_LEN_MAX).unwrap().to_le_bytes();
        feed(&mut buffer, &[claim.as_slice(), &[0; 5]].concat());
        assert_eq!(buffer.next(), Ok(None));
        buffer.space();
        assert_eq!(buffer.allocated_len(), READ_BUFFER_LEN);
    }

    #[test]
    fn a_frame_buffer_returns_borrowed_memory_unless_it_holds_a_partial_frame() {
        let bytes = frame(Kind::Ping, b"");
        let mut memory = Vec::new();
        let mut buffers = [(); 3].map(|()| FrameBuffer::new(FRAME_BODY_LEN_MAX));
        // The second one gets only a part of its frame, and keeps the memory until the rest has
        // come.
        for (buffer, len) in buffers.iter_mut().zip([9, 4, 9]) {
            buffer.borrow_memory(&mut memory);
            feed(buffer, &bytes[..len]);
            assert_eq!(buffer.next().unwrap().is_some(), len == 9);
            buffer.return_memory(&mut memory);
        }
        assert_eq!(buffers.each_ref().map(FrameBuffer::allocated_len), [0, READ_BUFFER_LEN, 0]);
        buffers[1].borrow_memory(&mut memory);
        feed(&mut buffers[1], &bytes[4..]);
        assert!(buffers[1].next().unwrap().is_some());
        buffers[1].return_memory(&mut memory);
        assert_eq!((buffers[1].allocated_len(), memory.len()), (0, READ_BUFFER_LEN));
    }

    #[test]
    fn the_buffer_offers_read_space_after_a_large_frame_is_consumed() {
        let bytes = frame(Kind::Request, &[0; READ_BUFFER_KEPT_LEN + 1]);
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        let mut rest = bytes.as_slice();
        while !rest.is_empty() {
            assert_eq!(buffer.next(), Ok(None));
            rest = feed(&mut buffer, rest);
        }
        assert!(buffer.next().unwrap().is_some());
        assert_eq!(buffer.next(), Ok(None));
        // A read into an empty slice would look like the end of the stream.
        assert!(!buffer.space().is_empty());
    }

    #[test]
    fn the_memory_of_a_large_frame_is_released() {
        let large = frame(Kind::Raft, &vec![1; FRAME_BODY_LEN_MAX]);
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        let mut rest = large.as_slice();
        while !rest.is_empty() {
            assert_eq!(buffer.next(), Ok(None));
            rest = feed(&mut buffer, rest);
        }
        assert!(buffer.next().unwrap().is_some());
        assert_eq!(buffer.allocated_len(), FRAME_HEADER_LEN + FRAME_BODY_LEN_MAX);
        buffer.space();
        assert_eq!(buffer.allocated_len(), READ_BUFFER_LEN);
    }

    #[test]
    fn a_stream_of_small_frames_does_not_grow_the_buffer() {
        let stream = frame(Kind::Request, &[5; 300]).repeat(4_000);
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        let mut rest = stream.as_slice();
        let mut count = 0;
        while !rest.is_empty() {
            rest = feed(&mut buffer, rest);
            while let Some(frame) = buffer.next().unwrap() {
                assert_eq!(frame.body, [5; 300]);
                count += 1;
            }
        }
        assert_eq!(count, 4_000);
        assert_eq!(
            buffer.allocated_len(),
            READ_BUFFER_KEPT_LEN,
            "full reads are answered with more space"
        );
    }

    #[test]
    fn a_frame_that_arrives_byte_by_byte_is_copied_at_most_once_per_buffer_growth() {
        let large = frame(Kind::Raft, &vec![1; 300_000]);
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        feed(&mut buffer, &[frame(Kind::Ping, &[]).as_slice(), &large[..20]].concat());
        assert!(buffer.next().unwrap().is_some());
        let mut places = Vec::new();
        let mut sizes = Vec::new();
        for byte in &large[20..] {
            assert_eq!(buffer.next(), Ok(None));
            feed(&mut buffer, &[*byte]);
            places.push(buffer.bytes[buffer.start..].as_ptr());
            sizes.push(buffer.allocated_len());
        }
        assert_eq!(buffer.next().unwrap().unwrap().body, &large[FRAME_HEADER_LEN..]);
        places.dedup();
        sizes.dedup();
        assert_eq!(sizes, [16 << 10, 32 << 10, 64 << 10, 128 << 10, large.len()]);
        assert!(places.len() <= sizes.len(), "{} moves", places.len());
    }

    #[test]
    fn a_long_frame_gets_exactly_its_memory_after_an_eighth_of_a_megabyte() {
        let large = frame(Kind::Reply, &vec![1; 1 << 20]);
        for is_pushed in [false, true] {
            let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
            for piece in large.chunks(READ_BUFFER_LEN) {
                assert_eq!(buffer.next(), Ok(None));
                if is_pushed {
                    buffer.push(piece);
                } else {
                    assert!(feed(&mut buffer, piece).is_empty());
                }
                let is_early = buffer.pending_len() <= 128 << 10;
                let expected = if is_early { 0..=128 << 10 } else { large.len()..=large.len() };
                assert!(expected.contains(&buffer.allocated_len()), "{}", buffer.allocated_len());
            }
            assert_eq!(buffer.next().unwrap().unwrap().body, &large[FRAME_HEADER_LEN..]);
        }
    }

    #[test]
    fn the_checksum_is_crc_32c() {
        let judge = crc::Crc::<u32>::new(&crc::CRC_32_ISCSI);
        let bytes: Vec<u8> = (0..=255).collect();
        for len in 0..bytes.len() {
            assert_eq!(crate::checksum(&bytes[..len]), judge.checksum(&bytes[..len]), "{len}");
        }
    }

    #[test]
    fn any_flipped_bit_after_the_length_is_detected() {
        let good = frame(Kind::Request, b"some bytes");
        for bit in 4 * 8..good.len() * 8 {
            let mut bad = good.clone();
            bad[bit / 8] ^= 1 << (bit % 8);
            let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
            feed(&mut buffer, &bad);
            assert!(matches!(buffer.next(), Err(FrameError::Checksum { .. })), "bit {bit}");
        }
    }

    #[test]
    fn a_frame_of_an_unknown_kind_is_skipped() {
        let mut bytes = Vec::new();
        for code in [0, 18, 255] {
            encode_kind_and_body(&mut bytes, |out| out.extend([code, 1, 2, 3]));
        }
        bytes.extend(frame(Kind::Ping, b""));
        let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
        feed(&mut buffer, &bytes);
        assert_eq!(buffer.next(), Ok(Some(Frame { kind: Kind::Ping, body: &[] })));
        assert_eq!(buffer.next(), Ok(None));
    }
}
