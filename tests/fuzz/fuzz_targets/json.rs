//! A fuzz target that parses arbitrary bytes as the JSON of a transaction, as `POST /txn` does.
#![no_main]

use documents::{TxnError, TxnRequest};
use raft::Index;
use wire::{Command, SessionId, WriteId};

const WRITE_ID: WriteId =
    WriteId { session: SessionId(1), birth_index: Index(1), seq: 1, first_unanswered: 1 };

libfuzzer_sys::fuzz_target!(|body: &[u8]| match TxnRequest::parse(body, b"") {
    // The write goes into the log, so every node must be able to decode it.
    Ok(request) => {
        let mut command = Vec::new();
        wire::encode_write(&WRITE_ID, &request.op.borrow().expect("it is valid"), &mut command);
        Command::decode(&command).expect("a node can read it");
    }
    // The response must not grow with the request.
    Err(TxnError::Malformed(message)) => assert!(message.len() < 1000, "{message}"),
    Err(TxnError::Rejected { .. }) => {}
});
