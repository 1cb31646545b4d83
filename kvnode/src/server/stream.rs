//! A socket with its input and output buffers.

use std::collections::VecDeque;
use std::io::{self, Read, Write};
use std::ops::Range;
use std::time::Instant;

use mio::net::TcpStream;
use tls::Socket;
use wire::FrameBuffer;

use super::compact_json;
use super::limits::BUFFER_KEPT_LEN;

/// How many bytes of compact JSON are expanded for one write.
const EXPANDED_AT_ONCE_LEN: usize = 16 << 10;

/// A non-blocking socket with its input and output buffers. The poll is edge-triggered: `readable`
/// and `read_closed` keep what its last event said.
#[derive(Debug)]
pub(crate) struct Stream {
    pub(crate) socket: Socket<TcpStream>,
    pub(crate) input: FrameBuffer,
    pub(crate) output: Output,
    pub(crate) readable: bool,
    /// Whether the remote has closed its side. Read until end of file: a short read does not mean
    /// that the socket is empty.
    pub(crate) read_closed: bool,
    /// The time of the last read from the socket, by which all bytes of `input` had arrived.
    pub(crate) received: Instant,
    /// The most bytes that one read may take. It limits what is left in `input` if the node stops
    /// between two requests.
    pub(crate) read_len_max: usize,
}

#[derive(Debug)]
pub(crate) enum StreamEnd {
    Eof,
    Error(io::Error),
}

impl StreamEnd {
    /// Returns whether the remote process or its kernel closed the stream (end of file, reset), not
    /// a timeout or an error on our side.
    pub(crate) fn by_peer(&self) -> bool {
        match self {
            StreamEnd::Eof => true,
            StreamEnd::Error(error) => {
                matches!(error.kind(), io::ErrorKind::ConnectionReset | io::ErrorKind::BrokenPipe)
            }
        }
    }
}

impl std::fmt::Display for StreamEnd {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            StreamEnd::Eof => f.write_str("closed by the other side"),
            StreamEnd::Error(error) => write!(f, "{error}"),
        }
    }
}

impl Stream {
    pub(crate) fn new(socket: Socket<TcpStream>, body_len_max: usize) -> Stream {
        let mut input = FrameBuffer::new(body_len_max);
        input.set_kept_len(BUFFER_KEPT_LEN);
        Stream {
            socket,
            input,
            output: Output::default(),
            readable: false,
            read_closed: false,
            received: Instant::now(),
            read_len_max: usize::MAX,
        }
    }

    /// Reads from the socket into `input` once, and returns the number of bytes. Call it when
    /// `input` has no whole frame and `readable` is set.
    pub(crate) fn fill(&mut self) -> Result<usize, StreamEnd> {
        let space = self.input.space();
        let space_len = space.len().min(self.read_len_max);
        loop {
            match self.socket.read(&mut space[..space_len]) {
                Ok(0) => return Err(StreamEnd::Eof),
                Ok(count) => {
                    self.received = Instant::now();
                    self.input.filled(count);
                    // A short read has emptied the kernel's buffer, with TLS not always, and more
                    // data causes a new event. But an end of file that came in the same event as
                    // the data causes none.
                    self.readable =
                        count == space_len || !self.socket.is_drained() || self.read_closed;
                    return Ok(count);
                }
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                    self.readable = false;
                    return Ok(0);
                }
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(StreamEnd::Error(error)),
            }
        }
    }

    /// Frees empty buffers.
    pub(crate) fn release(&mut self) {
        self.input.release();
        self.output.release();
    }

    /// Shuts down the sending side of the socket. An error does not matter: the connection is
    /// closed soon.
    pub(crate) fn finish(&mut self) {
        self.socket.finish();
        let _ = self.socket.tcp().shutdown(std::net::Shutdown::Write);
    }

    /// Returns whether anything waits for the socket to be writable: output, or a part of a TLS
    /// handshake.
    pub(crate) fn is_unsent(&self) -> bool {
        !self.output.is_empty() || self.socket.is_unflushed()
    }

    /// Writes output until the socket is full.
    pub(crate) fn send(&mut self, now: Instant) -> Result<usize, StreamEnd> {
        if self.socket.is_unflushed() {
            let _ = self.socket.flush(); // the next read or write returns the error
        }
        self.output.send(&mut self.socket, now).map_err(StreamEnd::Error)
    }
}

/// Unsent output. One write per event-loop turn sends many replies.
#[derive(Debug, Default)]
pub(crate) struct Output {
    bytes: Vec<u8>,
    sent: usize,
    /// The unsent parts of `bytes` that are compact JSON, in order.
    compact: VecDeque<Range<usize>>,
    /// How much has been sent of the escape that the byte at `sent` stands for.
    escape_sent_len: usize,
    /// When the unsent output last made progress, or began to wait.
    waiting_since: Option<Instant>,
    /// Whether the socket was full, and the poll has not reported it as writable since.
    blocked: bool,
}

impl Output {
    /// Returns the buffer to which outgoing frames are appended.
    pub(crate) fn buffer(&mut self) -> &mut Vec<u8> {
        &mut self.bytes
    }

    /// Notes that the bytes of the buffer from `start` on are compact JSON.
    pub(crate) fn mark_compact_json(&mut self, start: usize) {
        let json = &self.bytes[start..];
        if json.len() < compact_json::expanded_len(json) {
            self.compact.push_back(start..self.bytes.len());
        }
    }

    /// Returns the number of unsent bytes.
    pub(crate) fn len(&self) -> usize {
        self.bytes.len() - self.sent
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Returns the capacity of the buffer, in bytes.
    pub(crate) fn allocated_len(&self) -> usize {
        self.bytes.capacity()
    }

    /// Frees the buffer if it is empty.
    pub(crate) fn release(&mut self) {
        if self.is_empty() {
            self.bytes = Vec::new();
        }
    }

    /// Allows writing again after the poll has reported the socket as writable.
    pub(crate) fn unblock(&mut self) {
        self.blocked = false;
    }

    /// Returns since when unsent bytes wait without any progress.
    pub(crate) fn waiting_since(&self) -> Option<Instant> {
        self.waiting_since
    }

    /// Writes until the buffer is empty or the sink is full. Returns the number of bytes written.
    pub(crate) fn send(&mut self, sink: &mut impl Write, now: Instant) -> io::Result<usize> {
        let mut count = 0;
        while !self.blocked && self.sent < self.bytes.len() {
            match self.write_once(sink) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(written) => count += written,
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => self.blocked = true,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        if self.is_empty() {
            self.waiting_since = None;
            self.bytes.clear();
            self.bytes.shrink_to(BUFFER_KEPT_LEN);
            self.sent = 0;
        } else {
            if count > 0 || self.waiting_since.is_none() {
                self.waiting_since = Some(now);
            }
            // Move the rest to the front only once it is less than half, so that moving stays
            // cheap.
            if self.sent > self.bytes.len() / 2 {
                self.bytes.drain(..self.sent);
                for part in &mut self.compact {
                    *part = part.start.saturating_sub(self.sent)..part.end - self.sent;
                }
                self.sent = 0;
            }
        }
        Ok(count)
    }

    /// Makes one write of the unsent bytes, and returns its length.
    fn write_once(&mut self, sink: &mut impl Write) -> io::Result<usize> {
        let next = self.compact.front();
        let Some(end) = next.filter(|part| part.start <= self.sent).map(|part| part.end) else {
            let end = next.map_or(self.bytes.len(), |part| part.start);
            return sink.write(&self.bytes[self.sent..end]).inspect(|count| self.sent += count);
        };
        let piece = &self.bytes[self.sent..end.min(self.sent + EXPANDED_AT_ONCE_LEN)];
        let count = sink.write(&compact_json::expand(piece)[self.escape_sent_len..])?;
        self.escape_sent_len += count;
        for len in piece.chunks(1).map(compact_json::expanded_len) {
            let Some(rest) = self.escape_sent_len.checked_sub(len) else { break };
            self.escape_sent_len = rest;
            self.sent += 1;
        }
        if self.sent == end {
            self.compact.pop_front();
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    /// A writer that accepts `capacity` more bytes, and then fails with `WouldBlock`.
    struct Sink {
        taken: Vec<u8>,
        capacity: usize,
    }

    impl Write for Sink {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            let count = bytes.len().min(self.capacity);
            if count == 0 {
                return Err(io::ErrorKind::WouldBlock.into());
            }
            self.capacity -= count;
            self.taken.extend_from_slice(&bytes[..count]);
            Ok(count)
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn partial_writes_send_every_byte_once_and_in_order() {
        let now = Instant::now();
        let mut output = Output::default();
        let mut sink = Sink { taken: Vec::new(), capacity: 0 };
        let mut expected = Vec::new();
        for round in 0..200_usize {
            let bytes: Vec<u8> =
                (0..round % 37).map(|i| u8::try_from((round + i) % 251).unwrap()).collect();
            output.buffer().extend_from_slice(&bytes);
            expected.extend_from_slice(&bytes);
            sink.capacity = round % 23;
            output.unblock();
            output.send(&mut sink, now).unwrap();
            assert_eq!(output.len(), expected.len() - sink.taken.len());
        }
        sink.capacity = usize::MAX;
        output.unblock();
        output.send(&mut sink, now).unwrap();
        assert!(output.is_empty());
        assert_eq!(sink.taken, expected);
    }

    #[test]
    fn only_compact_json_is_expanded_wherever_the_writes_end() {
        for capacity in 1..30 {
            let mut output = Output::default();
            let mut sink = Sink { taken: Vec::new(), capacity: 0 };
            for _ in 0..3 {
                output.buffer().extend_from_slice(b"raw\x01");
                let start = output.buffer().len();
                output.buffer().extend_from_slice(b"\x01\x1fa\n\x02");
                output.mark_compact_json(start);
            }
            while !output.is_empty() {
                sink.capacity = capacity;
                output.unblock();
                output.send(&mut sink, Instant::now()).unwrap();
            }
            assert_eq!(sink.taken, b"raw\x01\\u0001\\u001fa\n\\u0002".repeat(3));
        }
    }

    #[test]
    fn a_full_socket_is_not_written_before_it_is_reported_writable() {
        let now = Instant::now();
        let mut output = Output::default();
        let mut sink = Sink { taken: Vec::new(), capacity: 1 };
        output.buffer().extend_from_slice(b"abc");
        assert_eq!(output.send(&mut sink, now).unwrap(), 1);
        sink.capacity = 10;
        assert_eq!(output.send(&mut sink, now).unwrap(), 0);
        output.unblock();
        assert_eq!(output.send(&mut sink, now).unwrap(), 2);
    }

    #[test]
    fn the_send_timeout_restarts_whenever_bytes_are_sent() {
        let start = Instant::now();
        let later = start + Duration::from_secs(1);
        let mut output = Output::default();
        let mut sink = Sink { taken: Vec::new(), capacity: 0 };
        output.buffer().extend_from_slice(b"abc");
        output.send(&mut sink, start).unwrap();
        output.unblock();
        output.send(&mut sink, later).unwrap();
        assert_eq!(output.waiting_since(), Some(start));
        sink.capacity = 1;
        output.unblock();
        output.send(&mut sink, later).unwrap();
        assert_eq!(output.waiting_since(), Some(later));
        sink.capacity = 2;
        output.unblock();
        output.send(&mut sink, later).unwrap();
        assert_eq!(output.waiting_since(), None);
    }

    #[test]
    fn a_large_buffer_is_released_after_it_was_sent() {
        let mut output = Output::default();
        output.buffer().resize(8 << 20, 0);
        output.send(&mut Sink { taken: Vec::new(), capacity: usize::MAX }, Instant::now()).unwrap();
        assert!(output.buffer().capacity() <= BUFFER_KEPT_LEN);
    }

    #[test]
    fn the_memory_of_the_longest_value_is_kept_for_the_next_reply_until_it_is_released() {
        let mut output = Output::default();
        output.buffer().resize(wire::limits::VALUE_LEN_MAX + 100, 0);
        let allocated_len = output.allocated_len();
        output.send(&mut Sink { taken: Vec::new(), capacity: usize::MAX }, Instant::now()).unwrap();
        assert_eq!(output.allocated_len(), allocated_len);
        output.release();
        assert_eq!(output.allocated_len(), 0);
    }
}
