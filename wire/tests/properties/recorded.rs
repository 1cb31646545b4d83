//! Tests that frames recorded by earlier versions can still be decoded. See
//! `tests/formats/README.md`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::path::Path;

use proptest::strategy::{Strategy, ValueTree};
use proptest::test_runner::TestRunner;
use wire::limits::FRAME_BODY_LEN_MAX;
use wire::{Command, FRAME_HEADER_LEN, Frame, FrameBuffer, Kind, Op, PeerFrame, Reply, Request};

use crate::{checks, strategies};

/// The maximum length, in bytes, of the example frames that are written to a file to test that
/// later versions still decode them.
const RECORDED_LEN_MAX: usize = 600;

/// The recorded frames that only a node of version 0.3.0 sends or receives. They are refused.
const RETIRED: [(&str, &str); 4] =
    [("0.3.0", "Hello Peer"), ("0.3.0", "PeerWelcome"), ("0.3.0", "Pong"), ("0.4.0", "Pong")];

/// Passes the first frame in `bytes` to `read`.
fn with_frame<T>(bytes: &[u8], read: impl FnOnce(Frame<'_>) -> T) -> T {
    let mut buffer = FrameBuffer::new(FRAME_BODY_LEN_MAX);
    buffer.push(bytes);
    read(buffer.next().expect("a good checksum").expect("a whole frame"))
}

/// Names a frame by its kind and the variants in it, as in `Request Write Key Put`.
fn name(frame: Frame<'_>) -> String {
    let variant = |value: &dyn Debug| {
        format!("{value:?}")
            .split(|c: char| !c.is_alphanumeric())
            .next()
            .unwrap_or_default()
            .to_owned()
    };
    let is_decoded = "an encoder wrote it";
    let inner = match frame.kind {
        Kind::Hello => variant(&wire::decode_hello(frame).expect(is_decoded)),
        Kind::Request => match wire::decode_request(frame).expect(is_decoded).1 {
            Request::Write { command } => match Command::decode(command) {
                Ok(Command::Write { op, .. }) => {
                    let inner = match op {
                        Op::Key { write, .. } => variant(&write),
                        Op::Lease(op) => variant(&op),
                        Op::Lock(op) => variant(&op),
                        Op::User(op) => variant(&op),
                        Op::History(op) => variant(&op),
                        Op::Import(op) => variant(&op),
                        Op::Archive(op) => variant(&op),
                        Op::Txn { .. } => String::new(),
                    };
                    format!("Write {} {inner}", variant(&op))
                }
                Ok(command) => format!("Write {}", variant(&command)),
                Err(_) => "Write Membership".to_owned(),
            },
            Request::ChangeMembers { change, .. } => format!("ChangeMembers {}", variant(&change)),
            Request::Read(query) => format!("Read {}", variant(&query)),
            request => variant(&request),
        },
        Kind::Reply => match wire::decode_reply(frame).expect(is_decoded).1 {
            Reply::Written(written) => format!("Written {}", variant(&written.outcome)),
            reply => variant(&reply),
        },
        Kind::Raft => match wire::decode_peer(frame).expect(is_decoded) {
            PeerFrame::Raft { message, .. } => variant(&message),
            other => panic!("{other:?}"),
        },
        _ => String::new(),
    };
    format!("{:?} {inner}", frame.kind).trim_end().to_owned()
}

/// Writes one example frame for each [`name`] to `file`. The examples are deterministic.
fn record(file: &Path) {
    assert!(!file.exists(), "this version is already recorded: see tests/formats/README.md");
    let mut runner = TestRunner::deterministic();
    let frames = strategies::frame();
    let mut recorded = BTreeMap::new();
    for _ in 0..100_000 {
        let bytes = frames.new_tree(&mut runner).expect("nothing is filtered").current();
        if bytes.len() <= RECORDED_LEN_MAX {
            recorded.entry(with_frame(&bytes, name)).or_insert(bytes);
        }
    }
    let hex = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>();
    let lines: String =
        recorded.iter().map(|(name, bytes)| format!("{name}: {}\n", hex(bytes))).collect();
    std::fs::create_dir_all(file.parent().expect("a directory")).expect("a directory");
    std::fs::write(file, lines).expect("it can be written");
}

#[test]
fn recorded_frames_of_every_version_are_decoded() {
    let versions = Path::new(env!("CARGO_MANIFEST_DIR")).join("../tests/formats");
    if std::env::var_os("RECORD_FORMATS").is_some() {
        record(&versions.join(env!("CARGO_PKG_VERSION")).join("frames"));
    }
    let mut kinds = Vec::new();
    for version in std::fs::read_dir(&versions)
        .expect("a directory")
        .map(|entry| entry.expect("an entry").path())
    {
        let Ok(frames) = std::fs::read_to_string(version.join("frames")) else { continue };
        for (recorded, hex) in frames.lines().filter_map(|line| line.split_once(": ")) {
            let digits =
                |at: usize| u8::from_str_radix(&hex[at..at + 2], 16).expect("hexadecimal digits");
            let bytes: Vec<u8> = (0..hex.len()).step_by(2).map(digits).collect();
            with_frame(&bytes, |frame| {
                kinds.push(frame.kind);
                let mut again = Vec::new();
                if RETIRED.iter().any(|(of, name)| version.ends_with(of) && *name == recorded) {
                    assert_eq!(checks::encode_again(frame, &mut again), None, "{recorded}");
                    return;
                }
                assert_eq!(name(frame), recorded, "{}", version.display());
                assert!(
                    checks::encode_again(frame, &mut again).is_some(),
                    "{} {recorded} is refused",
                    version.display()
                );
                // Only a later field may follow.
                assert!(
                    again[FRAME_HEADER_LEN..].starts_with(frame.body),
                    "{} {recorded} is misread",
                    version.display()
                );
            });
        }
    }
    assert!(
        Kind::ALL.iter().all(|kind| kinds.contains(kind)),
        "some kinds were never recorded: {kinds:?}"
    );
}
