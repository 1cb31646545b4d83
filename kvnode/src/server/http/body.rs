//! The body of a request, of a known length or in chunks (RFC 9112, sections 6 and 7.1).

use httparse::{Status, parse_chunk_size};

use super::refusal::too_long;
use super::response::Response;
use crate::server::limits::HTTP_BODY_LEN_MAX;

/// The longest line with the size of a chunk, or with a trailer field.
const LINE_LEN_MAX: usize = 1024;

/// The state of the parser of a request body: what it expects next.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Framing {
    /// This many bytes remain of a body with a `Content-Length`.
    Length(usize),
    ChunkSize,
    /// This many bytes remain of the current chunk, followed by a line end.
    Chunk(usize),
    /// The trailer fields after the last chunk, which are skipped up to an empty line.
    Trailer,
}

impl Framing {
    pub(crate) const END: Framing = Framing::Length(0);

    /// Returns the greatest length that the body can have, if `read_len` bytes of it have arrived.
    pub(crate) fn len_max(self, read_len: usize) -> usize {
        if let Framing::Length(left) = self { read_len + left } else { HTTP_BODY_LEN_MAX }
    }

    /// Adds the content of `input` to `body`, and returns how many bytes were used. Fails with the
    /// error response if a chunk is invalid or the body is too long.
    pub(crate) fn read(
        &mut self,
        input: &[u8],
        body: &mut Vec<u8>,
    ) -> Result<usize, Response<'static>> {
        let invalid = || Response::text("400 Bad Request", "the chunks of the body are invalid");
        let mut rest = input;
        while *self != Framing::END && !rest.is_empty() {
            if let Framing::Length(left) | Framing::Chunk(left) = self
                && *left > 0
            {
                let (content, later) = rest.split_at(rest.len().min(*left));
                body.extend_from_slice(content);
                *left -= content.len();
                rest = later;
                continue;
            }
            let line = match rest.iter().take(LINE_LEN_MAX).position(|byte| *byte == b'\n') {
                Some(end) => &rest[..=end],
                None if rest.len() < LINE_LEN_MAX => break,
                None => return Err(invalid()),
            };
            rest = &rest[line.len()..];
            *self = match (*self, line) {
                (Framing::Chunk(_), b"\r\n") => Framing::ChunkSize,
                (Framing::Trailer, b"\r\n") => Framing::END,
                (Framing::Trailer, [.., b'\r', _]) => Framing::Trailer,
                (Framing::ChunkSize, [first, ..]) if first.is_ascii_hexdigit() => {
                    match parse_chunk_size(line) {
                        Ok(Status::Complete((_, 0))) => Framing::Trailer,
                        Ok(Status::Complete((_, len))) => Framing::Chunk(
                            usize::try_from(len)
                                .ok()
                                .filter(|len| *len <= HTTP_BODY_LEN_MAX - body.len())
                                .ok_or_else(too_long)?,
                        ),
                        _ => return Err(invalid()),
                    }
                }
                _ => return Err(invalid()),
            };
        }
        Ok(input.len() - rest.len())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_chunked_body_is_parsed_wherever_its_input_is_split() {
        let input = b"2;a=b\r\nh\n\r\nA\r\n0123456789\r\n0\r\nField: x\r\n\r\nnext";
        for cut in 0..input.len() {
            let mut framing = Framing::ChunkSize;
            let mut body = Vec::new();
            let mut used = framing.read(&input[..cut], &mut body).unwrap();
            used += framing.read(&input[used..], &mut body).unwrap();
            assert_eq!(
                (framing, &body[..], &input[used..]),
                (Framing::END, &b"h\n0123456789"[..], &b"next"[..]),
                "{cut}"
            );
        }
    }

    #[test]
    fn invalid_chunks_and_too_long_ones_are_refused() {
        let long = "0".repeat(LINE_LEN_MAX);
        for (input, status) in [
            ("\r\n", "400"),
            ("1\n", "400"),
            ("1\r\nab\r\n", "400"),
            (&long, "400"),
            ("1\r\na\r\n180000\r\n", "413"),
        ] {
            assert_eq!(
                &Framing::ChunkSize.read(input.as_bytes(), &mut Vec::new()).unwrap_err().status
                    [..3],
                status,
                "{input:?}"
            );
        }
    }
}
