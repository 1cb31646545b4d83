//! The greeting: the first frame on every connection, in both directions. It identifies each side,
//! and refuses wrong ones.

use raft::{ClusterId, DiskId, EntryId, Incarnation, Index, Message, NodeId, Start, Term};

use crate::codec::{
    Address, DecodeError, Explanation, Field, Name, Reader, Reason, Version, decode_start,
};
use crate::command::member::Member;
use crate::command::user::AccessToken;
use crate::frame::kind::Kind;
use crate::frame::{Frame, encode_frame};

/// Version of the protocol, for clients and between nodes. A node speaks only this one. Lower
/// numbers belong to builds from before the first release.
pub const PROTOCOL_VERSION: u16 = 5;

const MAGIC: &[u8; 6] = b"kvraft";

encoded! {
    /// The first frame of the side that dialled, after the magic and the version of its protocol.
    #[derive(Clone, PartialEq, Eq, Debug)]
    #[expect(clippy::large_enum_variant, reason = "there is one per connection")]
    pub enum Hello {
        /// The greeting of a client.
        Client {
            /// The expected cluster, if known from a resume token or an earlier reply.
            cluster_id: Option<ClusterId>,
            /// The token of the user, if it has one.
            token: Option<AccessToken>,
        } = 1,
        /// The greeting of a node that dials a peer.
        Peer {
            /// The cluster of the node.
            cluster_id: ClusterId,
            /// What the connection is used for.
            purpose: Purpose,
            /// The identity of the node that dials.
            peer: PeerHello,
        } = 2,
        /// The greeting of `kvnode init --join`, which is accepted on either port.
        Join {
            /// The name under which the member was added.
            name: String as Name,
        } = 3,
    }

    /// The use of a connection between nodes. Appends and snapshots have their own, so that they
    /// never delay a heartbeat.
    #[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Debug)]
    pub enum Purpose {
        /// Carries heartbeats, votes, reads and acknowledgements.
        Control = 1,
        /// Carries appends, and forwarded requests with their replies.
        Entries = 2,
        /// Carries the chunks of snapshots.
        Snapshot = 3,
    }
}

impl Purpose {
    /// All purposes, in the order of [`Purpose::number`].
    pub const ALL: [Purpose; 3] = [Purpose::Control, Purpose::Entries, Purpose::Snapshot];

    /// Returns a number from 0 to 2, for arrays with one element per purpose.
    pub fn number(self) -> usize {
        self as usize
    }

    /// Returns the connection that carries a Raft message.
    pub fn of_message(message: &Message) -> Purpose {
        if matches!(message, Message::Append { .. }) { Purpose::Entries } else { Purpose::Control }
    }
}

encoded! {
    /// The identity of a node, in `Hello` and in the answer to it.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct PeerHello {
        /// The node's id.
        pub node: NodeId,
        /// The node's name.
        pub name: String as Name,
        /// Identifies the node's data directory.
        pub disk_id: DiskId,
        /// A random number that identifies this start of the node's process.
        pub incarnation: Incarnation,
        /// The node that the sender wants to reach. `None` in the answer.
        pub to: Option<NodeId>,
        /// The node's address for clients.
        pub client_addr: String as Address,
        /// The node's address for peers.
        pub peer_addr: String as Address,
        /// The version of the node's program.
        pub version: String as Version,
        /// The highest cluster feature level that the node's program supports.
        pub level: u16,
        /// The numbers and random ids of the latest starts of the node's process, this one
        /// included, as its data directory records them. Peers use them to detect an outdated copy
        /// of the directory.
        pub starts: Vec<Start>,
        /// The node's term when its process started.
        pub term: Term,
        /// The last entry of the node's log when its process started.
        pub last_entry: EntryId,
        /// Where the node serves HTTP. Empty: nowhere.
        pub http_addr: String as Address,
        /// The node's limit of memory for keys and values, in bytes.
        pub max_data_bytes: u64,
        /// The members that the node knows. A receiver whose own log lags learns from this list the
        /// names of members that were added since.
        pub members: Vec<MemberAddress>,
        /// The [origin](Origin) of the node's cluster: a hash that tells a recreated cluster from
        /// an earlier one with the same id. `None`: the node is an initial member, and has not yet
        /// seen the cluster start serving.
        pub origin: Option<u64>,
        /// The node's clock and its wish to lead. A field that is added after this one is encoded
        /// as `Later`, because the previous release does not send it.
        pub details: PeerDetails as RequiredDetails,
    }

    /// The last part of a `PeerHello`.
    #[derive(Clone, Copy, Default, PartialEq, Eq, Debug)]
    pub struct PeerDetails {
        /// Whether the node runs with `--avoid-leading`.
        pub avoids_leading: bool,
        /// The node's wall clock, in milliseconds since 1970.
        pub wall_ms: u64,
    }

    /// The identity of a node that refuses a peer, sent after the `Refused` so that the peer can
    /// tell whether to believe it. It lacks the disk id, which a refused peer must not learn.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Refuser {
        /// The node that refuses.
        pub node: NodeId,
        /// The [origin](Origin) of the refusing node's cluster, if it knows one: a hash that tells
        /// a recreated cluster from an earlier one with the same id.
        pub origin: Option<u64>,
        /// The numbers and random ids of the latest starts of the refusing node's process, as in
        /// its `PeerHello`.
        pub starts: Vec<Start>,
    }

    /// The answer to a new member's `Hello`: all that it needs to begin with an empty log.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Invitation {
        /// The id of the cluster to join.
        pub cluster_id: ClusterId,
        /// The id of the new member.
        pub node: NodeId,
        /// All members, the new one included.
        pub members: Vec<Member>,
        /// The [origin](Origin) of the cluster: a hash that tells a recreated cluster from an
        /// earlier one with the same id. `None`: the cluster is being founded, and the invited node
        /// is one of its first members.
        pub origin: Option<u64>,
        /// Whether the inviting node was given `--admin-token-file`. All first members must agree
        /// on that.
        pub has_first_admin: bool,
    }

    /// The answer to a client's `Hello`.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Welcome {
        /// The cluster of this node.
        pub cluster_id: ClusterId,
        /// The node that answers.
        pub node: NodeId,
        /// The last entry that this node has applied. A client sends it as the `birth_index` of a
        /// new session, which shows that the session is not an old, evicted one.
        pub applied_index: Index,
        /// The leader; `None`: unknown.
        pub leader: Option<NodeId>,
        /// The version of the node's program.
        pub version: String as Version,
        /// All members, so that a client needs the address of only one node.
        pub members: Vec<MemberAddress>,
        /// The cluster's origin, a hash that tells a recreated cluster from an earlier one with the
        /// same id, or the reason why the node has none.
        pub origin: Origin,
        /// By how much slow disks and links have raised the node's election timeout, in
        /// microseconds.
        pub extra_timeout_us: u64,
        /// Whether the node has met a node of another cluster in the last seconds.
        pub has_foreign_peers: bool,
    }

    /// A hash that tells clusters with the same id apart, or the reason why a node has none. The id
    /// of a cluster follows from the arguments of `kvnode init`, so a cluster that was deleted and
    /// created again has the same id. Its origin differs.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub enum Origin {
        /// The hash that identifies this cluster among those with the same id. All members share it
        /// for the life of the cluster.
        Known(u64) = 1,
        /// The cluster has no identifying hash yet, because it still waits for all its initial
        /// members to start.
        Forming {
            /// The names of the members that have not been up yet.
            missing: Vec<String> as Vec<Name>,
        } = 2,
        /// This node cannot tell the cluster's identifying hash, for example because it has not
        /// received the cluster's state yet.
        Unavailable {
            /// An explanation for the user, with advice on what to do.
            message: String as Explanation,
        } = 3,
    }

    /// A member's address for clients.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct MemberAddress {
        /// The member's id.
        pub id: NodeId,
        /// The member's name.
        pub name: String as Name,
        /// The member's address for clients, as `HOST:PORT`. Empty: not announced yet.
        pub client_addr: String as Address,
    }

    /// The answer that refuses a `Hello`. Then the connection is closed.
    #[derive(Clone, PartialEq, Eq, Debug)]
    pub struct Refused {
        /// The machine-readable reason.
        pub reason: RefusedReason as Reason,
        /// An explanation for the user: what was found, what was expected, and what to do.
        pub message: String as Explanation,
    }

    /// Why a connection is refused.
    #[derive(Clone, Copy, PartialEq, Eq, Hash, Default, Debug)]
    #[cfg_attr(not(feature = "exhaustive"), non_exhaustive)]
    pub enum RefusedReason {
        /// A reason that this version does not know. The message explains it.
        #[default]
        Other = 0,
        /// The other side belongs to another cluster.
        WrongCluster = 1,
        /// This node does not speak that version of the protocol.
        WrongVersion = 2,
        /// The member has another data directory than the one it has announced.
        #[doc(hidden)] // only between nodes
        WrongDisk = 3,
        /// The other side wanted to reach another node.
        #[doc(hidden)] // only between nodes
        WrongNode = 4,
        /// The node is not a member of this cluster.
        #[doc(hidden)] // only between nodes
        NotAMember = 5,
        /// The first frame was not a `Hello`, or not one for this port.
        NotHello = 6,
        /// The node has reached its limit of connections.
        TooManyConnections = 7,
        /// The message is one that no correct node of this version sends.
        BadMessage = 8,
        /// The node is still loading its data. Try again later.
        Loading = 9,
        /// The member was replaced by one with a new disk. The refused node may be that
        /// replacement, and should ask for an `Invitation`.
        #[doc(hidden)] // only between nodes
        Invited = 10,
        /// The data directory is an older copy: it does not remember the last start of the member,
        /// or lacks entries that the member has acknowledged. The original directory is refused in
        /// the same way once a node has run on a copy of it.
        #[doc(hidden)] // only between nodes
        OldCopy = 11,
        /// The token of the client is wrong, or travels without TLS; or the client has neither a
        /// certificate nor a token.
        NoUser = 12,
        /// The node has no data, and belongs to no cluster that has started to serve.
        Fresh = 13,
    }
}

/// The encoding of a greeting's `PeerDetails`. Their absence identifies a node of version 0.3.0,
/// which has the same protocol version.
struct RequiredDetails;

impl Field<'_, PeerDetails> for RequiredDetails {
    fn read(reader: &mut Reader<'_>, what: &'static str) -> Result<PeerDetails, DecodeError> {
        if reader.is_empty() { Err(DecodeError::OldPeer) } else { PeerDetails::read(reader, what) }
    }

    fn write(details: &PeerDetails, out: &mut Vec<u8>) {
        PeerDetails::write(details, out);
    }

    #[cfg(test)]
    fn type_name() -> String {
        PeerDetails::type_name()
    }
}

impl Refuser {
    /// Decodes the refusing node from the body of a `Refused` frame. Returns `None` if the frame
    /// does not name one.
    pub fn decode(body: &[u8]) -> Option<Refuser> {
        let mut reader = Reader::new(body);
        Refused::read(&mut reader, "refused").ok()?;
        Refuser::read(&mut reader, "refuser").ok()
    }
}

impl Refused {
    /// Decodes the body of a `Refused` frame.
    ///
    /// # Errors
    /// If the body is truncated, or its message is too long or not UTF-8.
    pub fn decode(body: &[u8]) -> Result<Refused, DecodeError> {
        decode_start(body)
    }

    /// Returns the refusal of a first frame that is not a valid `Hello`.
    pub fn unreadable(error: &DecodeError) -> Refused {
        let reason = match error {
            DecodeError::OldPeer => {
                return Refused { reason: RefusedReason::WrongVersion, message: error.to_string() };
            }
            DecodeError::ProtocolVersion { .. } => RefusedReason::WrongVersion,
            _ => RefusedReason::NotHello,
        };
        let message = format!(
            "{error}; this node speaks protocol version {PROTOCOL_VERSION}: install the same \
             version everywhere"
        );
        Refused { reason, message }
    }
}

/// Appends a `Hello` frame to `out`.
///
/// # Panics
/// If a text or a list exceeds its [limit](crate::limits).
pub fn encode_hello(hello: &Hello, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Hello, |out| {
        out.extend_from_slice(MAGIC);
        u16::write(&PROTOCOL_VERSION, out);
        Hello::write(hello, out);
    });
}

/// Decodes the first frame of the side that dialled.
///
/// # Errors
/// `NotKvraft` or `ProtocolVersion` if the other side speaks another protocol or version, and other
/// errors if the frame is of another kind or malformed.
pub fn decode_hello(frame: Frame<'_>) -> Result<Hello, DecodeError> {
    let mut reader = Reader::new(frame.expect(Kind::Hello)?);
    if reader.take("magic", MAGIC.len())? != MAGIC {
        return Err(DecodeError::NotKvraft);
    }
    match u16::read(&mut reader, "protocol_version")? {
        PROTOCOL_VERSION => Hello::read(&mut reader, "who"),
        found => Err(DecodeError::ProtocolVersion { found }),
    }
}

/// Appends a `Welcome` frame to `out`.
///
/// # Panics
/// If a text or a list exceeds its [limit](crate::limits).
pub fn encode_welcome(welcome: &Welcome, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Welcome, |out| Welcome::write(welcome, out));
}

/// Appends a `PeerWelcome` frame to `out`.
///
/// # Panics
/// If a text or a list exceeds its [limit](crate::limits).
pub fn encode_peer_welcome(peer: &PeerHello, out: &mut Vec<u8>) {
    encode_frame(out, Kind::PeerWelcome, |out| PeerHello::write(peer, out));
}

/// Appends an `Invitation` frame to `out`.
///
/// # Panics
/// If a text or a list exceeds its [limit](crate::limits).
pub fn encode_invitation(invitation: &Invitation, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Invitation, |out| Invitation::write(invitation, out));
}

/// Decodes the answer to a new member's `Hello`.
///
/// # Errors
/// If the frame is malformed, or is no answer to that `Hello`. A valid refusal is `Ok(Err(_))`.
pub fn decode_invitation(frame: Frame<'_>) -> Result<Result<Invitation, Refused>, DecodeError> {
    match frame.kind {
        Kind::Refused => decode_start(frame.body).map(Err),
        _ => decode_start(frame.expect(Kind::Invitation)?).map(Ok),
    }
}

/// Appends a `Refused` frame to `out`.
pub fn encode_refused(refused: &Refused, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Refused, |out| Refused::write(refused, out));
}

/// Appends the frame that refuses another node.
///
/// # Panics
/// If `by` lists more than `MEMBERS_MAX` starts.
pub fn encode_peer_refused(refused: &Refused, by: &Refuser, out: &mut Vec<u8>) {
    encode_frame(out, Kind::Refused, |out| {
        Refused::write(refused, out);
        Refuser::write(by, out);
    });
}

/// Decodes the answer to a client's `Hello`.
///
/// # Errors
/// If the frame is malformed, or is no answer to that `Hello`. A valid refusal is `Ok(Err(_))`.
pub fn decode_welcome(frame: Frame<'_>) -> Result<Result<Welcome, Refused>, DecodeError> {
    match frame.kind {
        Kind::Refused => decode_start(frame.body).map(Err),
        _ => decode_start(frame.expect(Kind::Welcome)?).map(Ok),
    }
}

/// Decodes the answer to a node's `Hello`.
///
/// # Errors
/// If the frame is malformed, or is no answer to that `Hello`. A valid refusal is `Ok(Err(_))`.
pub fn decode_peer_welcome(frame: Frame<'_>) -> Result<Result<PeerHello, Refused>, DecodeError> {
    match frame.kind {
        Kind::Refused => decode_start(frame.body).map(Err),
        _ => decode_start(frame.expect(Kind::PeerWelcome)?).map(Ok),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::member::MemberRole;
    use crate::hex::hex;
    use crate::limits::{
        ADDRESS_LEN_MAX, HELLO_BODY_LEN_MAX, MEMBERS_MAX, MESSAGE_LEN_MAX, NAME_LEN_MAX,
        VERSION_LEN_MAX,
    };

    fn peer() -> PeerHello {
        PeerHello {
            node: NodeId(2),
            name: "n2".into(),
            to: Some(NodeId(3)),
            disk_id: DiskId(0x0f0e_0d0c_0b0a_0908_0706_0504_0302_0100),
            incarnation: Incarnation(0x8877_6655_4433_2211),
            client_addr: "c:1".into(),
            peer_addr: "p:22".into(),
            version: "0.1.0".into(),
            level: 1,
            starts: vec![Start { number: 3, incarnation: Incarnation(4) }],
            term: Term(5),
            last_entry: EntryId { index: Index(6), term: Term(5) },
            http_addr: "h:3".into(),
            max_data_bytes: 7,
            members: Vec::new(),
            origin: Some(8),
            details: PeerDetails { avoids_leading: true, wall_ms: 9 },
        }
    }

    const PEER_FIELDS: &str = "0200000000000000 # node
        0200 6e32 # name
        00 01 02 03 04 05 06 07 08 09 0a 0b 0c 0d 0e 0f # disk id
        11 22 33 44 55 66 77 88 # incarnation
        01 0300000000000000 # to
        0300 633a31 # client addr
        0400 703a3232 # peer addr
        0500 302e312e30 # version
        0100 0100 03000000 0400000000000000 # level, starts
        0500000000000000 0600000000000000 0500000000000000 # term, last entry
        0300 683a33 0700000000000000 0000 # http addr, max data bytes, members
        01 0800000000000000 01 0900000000000000"; // origin, details

    /// Returns the body of the frame written by `encode`.
    fn body<T>(encode: impl FnOnce(&T, &mut Vec<u8>), message: &T) -> Vec<u8> {
        let mut out = Vec::new();
        encode(message, &mut out);
        out.split_off(crate::FRAME_HEADER_LEN)
    }

    fn read_hello(body: &[u8]) -> Result<Hello, DecodeError> {
        decode_hello(Frame { kind: Kind::Hello, body })
    }

    fn assert_hello_encoding(hello: &Hello, bytes: &str) {
        assert_eq!(body(encode_hello, hello), hex(bytes));
        assert_eq!(read_hello(&hex(bytes)).as_ref(), Ok(hello));
    }

    #[test]
    fn the_encoding_of_a_hello_message_never_changes() {
        assert_hello_encoding(
            &Hello::Client { cluster_id: None, token: None },
            "6b7672616674 0500 01 00 00",
        );
        let cluster_id = ClusterId(0x0102_0304_0506_0708_090a_0b0c_0d0e_0f10);
        let id = "100f0e0d0c0b0a090807060504030201";
        assert_hello_encoding(
            &Hello::Client { cluster_id: Some(cluster_id), token: None },
            &format!("6b7672616674 0500 01 01 {id} 00"),
        );
        let token = AccessToken("t".to_owned());
        assert_hello_encoding(
            &Hello::Client { cluster_id: None, token: Some(token) },
            "6b7672616674 0500 01 00 01 0100 74",
        );
        for (purpose, code) in
            [(Purpose::Control, "01"), (Purpose::Entries, "02"), (Purpose::Snapshot, "03")]
        {
            let bytes = format!("6b7672616674 0500 02 {id} {code} {PEER_FIELDS}");
            assert_hello_encoding(&Hello::Peer { cluster_id, purpose, peer: peer() }, &bytes);
        }
    }

    #[test]
    fn the_encoding_of_a_peer_welcome_message_never_changes() {
        assert_eq!(body(encode_peer_welcome, &peer()), hex(PEER_FIELDS));
        assert_eq!(
            decode_peer_welcome(Frame { kind: Kind::PeerWelcome, body: &hex(PEER_FIELDS) }),
            Ok(Ok(peer()))
        );
    }

    #[test]
    fn a_peer_of_version_0_3_is_refused_with_the_advice_to_upgrade_to_0_4_first() {
        let fields = hex(PEER_FIELDS);
        let frame = Frame { kind: Kind::PeerWelcome, body: &fields[..fields.len() - 9] };
        let refused = Refused::unreadable(&decode_peer_welcome(frame).unwrap_err());
        assert_eq!(refused.reason, RefusedReason::WrongVersion);
        assert!(refused.message.contains("upgrade to 0.4.0 first"), "{}", refused.message);
    }

    #[test]
    fn fields_of_a_later_version_at_the_end_of_a_greeting_are_ignored() {
        let longer = |body: Vec<u8>| [&body[..], b"later"].concat();
        let hello =
            Hello::Peer { cluster_id: ClusterId(1), purpose: Purpose::Control, peer: peer() };
        assert_eq!(read_hello(&longer(body(encode_hello, &hello))), Ok(hello));
        let answer = longer(body(encode_peer_welcome, &peer()));
        let frame = Frame { kind: Kind::PeerWelcome, body: &answer };
        assert_eq!(decode_peer_welcome(frame), Ok(Ok(peer())));
    }

    #[test]
    fn the_encoding_of_an_invitation_message_never_changes() {
        assert_hello_encoding(&Hello::Join { name: "n4".into() }, "6b7672616674 0500 03 0200 6e34");
        let member = Member {
            id: NodeId(9),
            role: MemberRole::Joining,
            name: "n4".into(),
            peer_addr: "p:22".into(),
        };
        let invitation = Invitation {
            cluster_id: ClusterId(1),
            node: NodeId(9),
            members: vec![member],
            origin: None,
            has_first_admin: true,
        };
        let bytes = "01000000000000000000000000000000 0900000000000000 0100 0900000000000000 02 \
                     0200 6e34 0400 703a3232 00 01";
        assert_eq!(body(encode_invitation, &invitation), hex(bytes));
        assert_eq!(
            decode_invitation(Frame { kind: Kind::Invitation, body: &hex(bytes) }),
            Ok(Ok(invitation))
        );
    }

    #[test]
    fn the_encoding_of_a_welcome_message_never_changes() {
        let welcome = Welcome {
            cluster_id: ClusterId(1),
            node: NodeId(2),
            applied_index: Index(0x0304),
            leader: Some(NodeId(5)),
            members: vec![
                MemberAddress { id: NodeId(2), name: "n2".into(), client_addr: "c:1".into() },
                MemberAddress { id: NodeId(5), name: "n5".into(), client_addr: String::new() },
            ],
            version: "0.1.0".into(),
            origin: Origin::Known(6),
            has_foreign_peers: false,
            extra_timeout_us: 0,
        };
        let bytes = "01000000000000000000000000000000 # cluster id
            0200000000000000 # node
            0403000000000000 # applied index
            01 0500000000000000 # leader
            0500 302e312e30 # version
            0200 # members
            0200000000000000 0200 6e32 0300 633a31
            0500000000000000 0200 6e35 0000
            01 0600000000000000 0000000000000000 00 # origin, extra timeout, foreign peers";
        assert_eq!(body(encode_welcome, &welcome), hex(bytes));
        assert_eq!(
            decode_welcome(Frame { kind: Kind::Welcome, body: &hex(bytes) }),
            Ok(Ok(welcome))
        );
    }

    #[test]
    fn the_encoding_of_a_connection_refusal_never_changes() {
        for (reason, code) in [
            (RefusedReason::WrongCluster, "01"),
            (RefusedReason::WrongVersion, "02"),
            (RefusedReason::WrongDisk, "03"),
            (RefusedReason::WrongNode, "04"),
            (RefusedReason::NotAMember, "05"),
            (RefusedReason::NotHello, "06"),
            (RefusedReason::TooManyConnections, "07"),
            (RefusedReason::BadMessage, "08"),
            (RefusedReason::Loading, "09"),
            (RefusedReason::Invited, "0a"),
            (RefusedReason::Fresh, "0d"),
            (RefusedReason::OldCopy, "0b"),
            (RefusedReason::NoUser, "0c"),
        ] {
            let refused = Refused { reason, message: "no".into() };
            let out = body(encode_refused, &refused);
            assert_eq!(out, hex(&format!("{code} 0200 6e6f")));
            assert_eq!(Refused::decode(&out), Ok(refused));
        }
        // A later version may have other reasons. Its message explains them.
        assert_eq!(
            Refused::decode(&hex("7f 0200 6e6f")),
            Ok(Refused { reason: RefusedReason::Other, message: "no".into() })
        );
    }

    #[test]
    fn a_long_explanation_is_truncated_between_characters() {
        let sent = |message| {
            let body = body(encode_refused, &Refused { reason: RefusedReason::WrongDisk, message });
            Refused::decode(&body).unwrap().message
        };
        assert_eq!(sent("ä".repeat(MESSAGE_LEN_MAX) + "x"), "ä".repeat(MESSAGE_LEN_MAX / 2));
        assert_eq!(sent("x".to_owned() + &"ä".repeat(MESSAGE_LEN_MAX)).len(), MESSAGE_LEN_MAX - 1);
    }

    #[test]
    fn a_foreign_protocol_and_a_wrong_protocol_version_give_different_errors() {
        assert_eq!(read_hello(b"GET / HTTP/1.1"), Err(DecodeError::NotKvraft));
        let newer = hex("6b7672616674 0600 ff");
        let error = read_hello(&newer).unwrap_err();
        assert_eq!(error, DecodeError::ProtocolVersion { found: 6 });
        let refused = Refused::unreadable(&error);
        assert_eq!(refused.reason, RefusedReason::WrongVersion);
        assert_eq!(
            refused.message,
            "the greeting is of protocol version 6; this node speaks protocol version 5: install \
             the same version everywhere"
        );
        assert_eq!(Refused::unreadable(&DecodeError::NotKvraft).reason, RefusedReason::NotHello);
    }

    #[test]
    fn the_longest_hello_and_welcome_fit_into_the_handshake_limit() {
        let longest = |len| "x".repeat(len);
        let member = MemberAddress {
            id: NodeId(1),
            name: longest(NAME_LEN_MAX),
            client_addr: longest(ADDRESS_LEN_MAX),
        };
        let welcome = Welcome {
            cluster_id: ClusterId(1),
            node: NodeId(1),
            applied_index: Index(1),
            leader: Some(NodeId(1)),
            members: vec![member; MEMBERS_MAX],
            origin: Origin::Known(1),
            has_foreign_peers: false,
            extra_timeout_us: 0,
            version: longest(VERSION_LEN_MAX),
        };
        let len = body(encode_welcome, &welcome).len();
        assert!(len <= HELLO_BODY_LEN_MAX, "{len}");
    }

    #[test]
    fn a_refusal_is_decoded_as_the_answer_to_either_a_client_or_a_peer_hello() {
        let refused = Refused { reason: RefusedReason::WrongCluster, message: String::new() };
        let body = hex("01 0000");
        let frame = Frame { kind: Kind::Refused, body: &body };
        assert_eq!(decode_welcome(frame), Ok(Err(refused.clone())));
        assert_eq!(decode_peer_welcome(frame), Ok(Err(refused)));
        let error = DecodeError::WrongKind { expected: Kind::Hello, found: Kind::Refused };
        assert_eq!(decode_hello(frame), Err(error));
    }
}
