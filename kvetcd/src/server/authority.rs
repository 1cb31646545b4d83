//! Overwrites the `:authority` of HTTP/2 requests before `h2` sees it.
//!
//! gRPC's C core sends its whole list of addresses in that field. etcd accepts any text there, but
//! `h2` resets a stream unless it is one host, and has no option for that. The gateway never reads
//! the field, so its bytes are replaced in place. That keeps the length of the frame, and the sizes
//! in the tables of HPACK (RFC 7541), on which both sides must agree.
//!
//! Only the form that the C core sends is replaced: a literal without Huffman coding, near the
//! start of a `HEADERS` frame without padding or priority. All other bytes pass unchanged.

use std::ops::Range;

/// The first bytes that an HTTP/2 client sends (RFC 9113, section 3.4).
const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const FRAME_HEAD_LEN: usize = 9;
const HEADERS: u8 = 1;
const PADDED_OR_PRIORITY: u8 = 0x08 | 0x20;
/// How far into a frame the value may begin. Only the method, scheme and path can precede it.
const SEARCHED_LEN: usize = 160;
/// The place of `:authority` in the static table of HPACK.
const AUTHORITY_INDEX: usize = 1;

/// Follows the frames that a client sends on one connection.
#[derive(Default)]
pub(super) struct AuthorityMask {
    /// The number of bytes of the preface that have arrived.
    preface_len: usize,
    is_http1: bool,
    /// The number of bytes of the current frame that have arrived.
    offset: usize,
    /// The head of the current frame, and the start of its header fields.
    start: Vec<u8>,
}

impl AuthorityMask {
    /// Overwrites the values of `:authority` in the next bytes of the connection.
    pub(super) fn apply(&mut self, bytes: &mut [u8]) {
        let expected = &PREFACE[self.preface_len..];
        let (preface, mut frames) = bytes.split_at_mut(expected.len().min(bytes.len()));
        self.is_http1 |= !expected.starts_with(preface);
        self.preface_len += preface.len();
        while !self.is_http1 && !frames.is_empty() {
            let len = (self.frame_len() - self.offset).min(frames.len());
            let (part, later) = frames.split_at_mut(len);
            self.apply_in_frame(part);
            frames = later;
        }
    }

    /// Returns the length of the current frame, or that of its head until the head is complete.
    fn frame_len(&self) -> usize {
        let Some(&[high, middle, low, ..]) = self.start.get(..FRAME_HEAD_LEN) else {
            return FRAME_HEAD_LEN;
        };
        FRAME_HEAD_LEN + u32::from_be_bytes([0, high, middle, low]) as usize
    }

    fn apply_in_frame(&mut self, part: &mut [u8]) {
        let is_head = self.offset < FRAME_HEAD_LEN;
        if is_head {
            self.start.extend_from_slice(part);
        } else if self.start[3] == HEADERS && self.start[4] & PADDED_OR_PRIORITY == 0 {
            let room = SEARCHED_LEN - self.start.len();
            self.start.extend_from_slice(&part[..room.min(part.len())]);
            if let Some(value) = find_authority(&self.start) {
                let [start, end] = [value.start, value.end]
                    .map(|at| at.saturating_sub(self.offset).min(part.len()));
                part[start..end].fill(b'x');
            }
        }
        self.offset += part.len();
        if self.offset == self.frame_len() {
            self.offset = 0;
            self.start.clear();
        }
    }
}

/// Returns where the value of `:authority` is in a `HEADERS` frame, given the frame's first bytes.
fn find_authority(frame: &[u8]) -> Option<Range<usize>> {
    let mut fields = Fields { frame, at: FRAME_HEAD_LEN };
    loop {
        let name_index = match frame.get(fields.at)? {
            0x80.. => {
                fields.integer(7)?; // a whole field from a table
                continue;
            }
            0x40.. => fields.integer(6)?,
            0x20.. => {
                fields.integer(5)?; // a new size of the table
                continue;
            }
            _ => fields.integer(4)?,
        };
        let is_authority = match name_index {
            0 => fields.string()?.plain().and_then(|name| frame.get(name)) == Some(b":authority"),
            index => index == AUTHORITY_INDEX,
        };
        let value = fields.string()?;
        if is_authority {
            return value.plain();
        }
    }
}

/// A cursor in the header fields of a frame. Its methods return `None` if they need more bytes.
struct Fields<'a> {
    frame: &'a [u8],
    at: usize,
}

/// The place of a name or value in a frame.
struct Text {
    bytes: Range<usize>,
    is_huffman_coded: bool,
}

impl Text {
    fn plain(self) -> Option<Range<usize>> {
        (!self.is_huffman_coded).then_some(self.bytes)
    }
}

impl Fields<'_> {
    fn byte(&mut self) -> Option<usize> {
        self.at += 1;
        self.frame.get(self.at - 1).map(|byte| usize::from(*byte))
    }

    /// Reads an integer that begins in the lowest `bits` of the next byte (RFC 7541, section 5.1).
    fn integer(&mut self, bits: u32) -> Option<usize> {
        let all_set = (1 << bits) - 1;
        let mut sum = self.byte()? & all_set;
        if sum < all_set {
            return Some(sum);
        }
        for shift in [0, 7, 14] {
            let byte = self.byte()?;
            sum += (byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(sum);
            }
        }
        None
    }

    fn string(&mut self) -> Option<Text> {
        let is_huffman_coded = *self.frame.get(self.at)? >= 0x80;
        let len = self.integer(7)?;
        self.at += len;
        Some(Text { bytes: self.at - len..self.at, is_huffman_coded })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const DATA: u8 = 0;

    fn frame(kind: u8, flags: u8, payload: &[u8]) -> Vec<u8> {
        let len = u32::try_from(payload.len()).unwrap().to_be_bytes();
        [&len[1..], &[kind, flags, 0, 0, 0, 1], payload].concat()
    }

    fn masked(bytes: &[u8], piece_len: usize) -> Vec<u8> {
        let mut mask = AuthorityMask::default();
        let mut bytes = bytes.to_vec();
        for piece in bytes.chunks_mut(piece_len) {
            mask.apply(piece);
        }
        bytes
    }

    #[test]
    fn only_the_authority_is_overwritten_however_the_bytes_are_cut() {
        let connection = |filler: u8| {
            let short =
                |filler| [b"\x83\x40\x05:path\x02/a\x41\x03", &[filler; 3][..], b"\x86"].concat();
            let long =
                [b"\x3f\x01\x00\x0a:authority\x7f\xad\x01", &[filler; 300][..], b"\x86"].concat();
            [
                PREFACE.to_vec(),
                frame(DATA, 0, b""),
                frame(HEADERS, 4, &short(filler)),
                frame(DATA, 0, &frame(HEADERS, 4, &short(b','))),
                frame(HEADERS, 4 | 0x20, &short(b',')),
                frame(HEADERS, 4, b"\x41\x83,,,"),
                frame(HEADERS, 4, &long),
            ]
            .concat()
        };
        for piece_len in 1..600 {
            assert_eq!(masked(&connection(b','), piece_len), connection(b'x'), "{piece_len}");
        }
    }

    #[test]
    fn the_bytes_of_http1_and_of_other_frames_than_headers_never_change() {
        let mut rng = fastrand::Rng::with_seed(1);
        for _ in 0..2000 {
            let random = Vec::from_iter((0..rng.usize(..200)).map(|_| rng.u8(..) >> rng.u8(..8)));
            let headers = frame(HEADERS, 4, &random);
            let data = frame(DATA, 0, &headers);
            assert!(
                masked(&[PREFACE, &headers, &data].concat(), rng.usize(1..99)).ends_with(&data)
            );
            let http1 = [&[b'P'; PREFACE.len()][..], &headers].concat();
            assert_eq!(masked(&http1, rng.usize(1..99)), http1);
        }
    }
}
