//! A raw connection to a node: for bytes that our programs never send, and for a request to one
//! certain node.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::time::{Duration, Instant};

use data::Identity;
use launcher::Node;
use raft::{EntryId, Incarnation, Index, NodeId, Start, Term};
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::{
    FRAME_HEADER_LEN, Frame, FrameBuffer, Hello, Kind, PeerHello, Purpose, Reply, Request, Welcome,
};

use crate::wait::{WAIT_MAX, wait_for};

pub struct Raw {
    stream: TcpStream,
    buffer: FrameBuffer,
}

impl Raw {
    /// Connects, and retries until the process listens: it may have been started just before.
    ///
    /// # Panics
    ///
    /// Panics if nothing listens at `address` within [`WAIT_MAX`].
    pub fn connect(address: &str) -> Raw {
        let stream = wait_for(&format!("somebody listens at {address}"), WAIT_MAX, || {
            TcpStream::connect(address)
        });
        stream.set_read_timeout(Some(Duration::from_millis(100))).expect("a timeout");
        stream.set_write_timeout(Some(WAIT_MAX)).expect("a timeout");
        Raw { stream, buffer: FrameBuffer::new(FRAME_BODY_LEN_MAX) }
    }

    /// Connects and completes the handshake of a client.
    ///
    /// # Panics
    ///
    /// Panics if the node does not answer, or refuses the client.
    pub fn client(address: &str) -> (Raw, Welcome) {
        let mut raw = Raw::connect(address);
        let mut bytes = Vec::new();
        wire::encode_hello(&Hello::Client { cluster_id: None, token: None }, &mut bytes);
        raw.send(&bytes);
        let (kind, body) = raw.frame();
        let welcome =
            wire::decode_welcome(Frame { kind, body: &body }).expect("an answer to our hello");
        (raw, welcome.expect("a welcome"))
    }

    /// Returns the socket, and drops what has been read from it.
    pub fn into_stream(self) -> TcpStream {
        self.stream
    }

    /// Sends bytes as they are; ignores the error if the node has closed the connection.
    ///
    /// # Panics
    ///
    /// Panics if writing fails for another reason than a closed connection.
    pub fn send(&mut self, bytes: &[u8]) {
        match self.stream.write_all(bytes) {
            Err(error)
                if ![ErrorKind::BrokenPipe, ErrorKind::ConnectionReset].contains(&error.kind()) =>
            {
                panic!("cannot send: {error}")
            }
            _ => {}
        }
    }

    /// Sends a request and does not wait.
    ///
    /// # Panics
    ///
    /// Panics if writing fails for another reason than a closed connection.
    pub fn request(&mut self, id: u64, request: &Request<'_>) {
        let mut bytes = Vec::new();
        wire::encode_request(id, request, &mut bytes);
        self.send(&bytes);
    }

    /// Waits for the next reply.
    ///
    /// # Panics
    ///
    /// Panics if the connection is closed, or no valid reply arrives within [`WAIT_MAX`].
    pub fn reply(&mut self) -> (u64, Reply) {
        let (kind, body) = self.frame();
        wire::decode_reply(Frame { kind, body: &body }).expect("a reply")
    }

    /// Returns the next reply with its request id, or `None` if there is none within `limit`.
    ///
    /// # Panics
    ///
    /// Panics if the next frame is not a valid reply.
    pub fn reply_within(&mut self, limit: Duration) -> Option<(u64, Reply)> {
        let start = Instant::now();
        while start.elapsed() < limit {
            if let Some(frame) = self.buffer.next().expect("well-formed frames") {
                return Some(wire::decode_reply(frame).expect("a reply"));
            }
            self.fill();
        }
        None
    }

    /// Reads once into the buffer, waiting at most 100 ms. Returns whether the connection is still
    /// open.
    fn fill(&mut self) -> bool {
        match self.stream.read(self.buffer.space()) {
            Ok(0) => return false,
            Ok(count) => self.buffer.filled(count),
            Err(error) if error.kind() == ErrorKind::ConnectionReset => return false,
            // Interrupted: this process was stopped for a while.
            Err(error)
                if [ErrorKind::WouldBlock, ErrorKind::TimedOut, ErrorKind::Interrupted]
                    .contains(&error.kind()) => {}
            Err(error) => panic!("cannot read: {error}"),
        }
        true
    }

    /// Waits for the next frame, and returns its kind and body.
    ///
    /// # Panics
    ///
    /// Panics if the connection is closed, or no valid frame arrives within [`WAIT_MAX`].
    pub fn frame(&mut self) -> (Kind, Vec<u8>) {
        self.frame_or_end(WAIT_MAX).expect("a frame, not the end of the connection")
    }

    /// Waits for the next frame. Returns `None` if the node closes the connection instead.
    ///
    /// # Panics
    ///
    /// Panics on an invalid frame, or if neither happens within `limit`.
    pub fn frame_or_end(&mut self, limit: Duration) -> Option<(Kind, Vec<u8>)> {
        let start = Instant::now();
        loop {
            if let Some(frame) = self.buffer.next().expect("well-formed frames") {
                return Some((frame.kind, frame.body.to_vec()));
            }
            if !self.fill() {
                return None;
            }
            assert!(
                start.elapsed() < limit,
                "the connection said nothing for {limit:?} and was not closed"
            );
        }
    }

    /// Waits until the node closes the connection, and ignores all frames before that.
    ///
    /// # Panics
    ///
    /// Panics if the connection stays open and silent for [`WAIT_MAX`].
    pub fn wait_closed(mut self) {
        while self.frame_or_end(WAIT_MAX).is_some() {}
    }
}

/// Reads a node's identity from its data directory.
///
/// # Panics
///
/// Panics if the directory cannot be read, or was never initialised.
pub fn identity(node: &Node) -> Identity {
    let mut disk = data::RealDisk::open_read_only(&node.data_dir).expect("a directory");
    data::read_identity(&mut disk).expect("it can be read").expect("there is one")
}

/// Encodes a peer handshake message to the node `to` that pretends to come from `member`. Without
/// TLS a node accepts it if `identity` has the id of that member's data directory (its disk id).
pub fn forged_greeting(member: &Node, identity: &Identity, to: NodeId) -> Vec<u8> {
    let peer = PeerHello {
        name: identity.name.clone(),
        node: identity.node,
        to: Some(to),
        disk_id: identity.disk_id,
        incarnation: Incarnation(4711),
        client_addr: member.client_addr.clone(),
        peer_addr: member.peer_addr.clone(),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        level: wire::LEVEL_MAX,
        // This start must be later than any that the node has heard of.
        starts: vec![Start { number: 99, incarnation: Incarnation(4711) }],
        // Claim a long log, so that no entry that the member has acknowledged seems lost.
        term: Term(1 << 10),
        last_entry: EntryId { index: Index(1 << 10), term: Term(1 << 10) },
        http_addr: String::new(),
        max_data_bytes: 0,
        members: Vec::new(),
        origin: identity.origin,
        details: wire::hello::PeerDetails::default(),
    };
    let mut hello = Vec::new();
    wire::encode_hello(
        &Hello::Peer { cluster_id: identity.cluster_id, purpose: Purpose::Control, peer },
        &mut hello,
    );
    hello
}

/// Encodes a frame with any body and the correct checksum.
///
/// # Panics
///
/// Panics if the body's length does not fit into 32 bits.
pub fn frame(kind: Kind, body: &[u8]) -> Vec<u8> {
    let mut checked = vec![kind as u8];
    checked.extend_from_slice(body);
    let mut bytes = u32::try_from(body.len()).expect("a short body").to_le_bytes().to_vec();
    bytes.extend_from_slice(&wire::checksum(&checked).to_le_bytes());
    bytes.extend_from_slice(&checked);
    assert_eq!(bytes.len(), FRAME_HEADER_LEN + body.len());
    bytes
}
