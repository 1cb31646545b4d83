/// The kind of a frame.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Debug)]
#[repr(u8)]
pub enum Kind {
    /// The first frame of the side that dialled.
    Hello = 1,
    /// The answer to a client's `Hello`.
    Welcome = 2,
    /// The answer to a node's `Hello`.
    PeerWelcome = 3,
    /// Refuses a `Hello`.
    Refused = 4,
    /// A request from a client.
    Request = 5,
    /// A node's reply to a client.
    Reply = 6,
    /// A message of Raft.
    Raft = 7,
    /// Asks whether the connection is alive.
    Ping = 8,
    /// Answers `Ping`.
    Pong = 9,
    /// Requests a part of a snapshot.
    SnapshotFetch = 10,
    /// A part of a snapshot.
    SnapshotChunk = 11,
    /// A hash of a node's state machine at a log index, by which nodes check that they agree.
    StateDigest = 12,
    /// Tells the sender of a long frame that part of it has arrived, so that a slow connection does
    /// not seem dead.
    Progress = 13,
    /// The answer to a new member's `Hello`.
    Invitation = 14,
    /// The new address of a member.
    Moved = 15,
    /// A client's request, which a follower passes to the leader.
    Forward = 16,
    /// The leader's reply to a `Forward`.
    ForwardReply = 17,
}

impl Kind {
    /// All kinds in order of their codes.
    pub const ALL: [Kind; 17] = [
        Kind::Hello,
        Kind::Welcome,
        Kind::PeerWelcome,
        Kind::Refused,
        Kind::Request,
        Kind::Reply,
        Kind::Raft,
        Kind::Ping,
        Kind::Pong,
        Kind::SnapshotFetch,
        Kind::SnapshotChunk,
        Kind::StateDigest,
        Kind::Progress,
        Kind::Invitation,
        Kind::Moved,
        Kind::Forward,
        Kind::ForwardReply,
    ];

    pub(crate) fn from_code(code: u8) -> Option<Kind> {
        Kind::ALL.get(usize::from(code).checked_sub(1)?).copied()
    }
}
