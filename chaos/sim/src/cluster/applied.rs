//! The commands of a script that took effect, in order. They are read from the ledger, which is
//! compared with the states of all nodes at every step: APPLY-CHECK.

use std::collections::BTreeMap;

use raft::Index;
use wire::command::SessionId;

use crate::checks::ledger::Ledger;

/// The commands that a script has proposed, and the order in which they took effect.
#[derive(Default)]
pub(crate) struct Applied {
    /// The sequence number of each proposed command, by the session that was created for it.
    numbers: BTreeMap<SessionId, u32>,
    values: Vec<Vec<u8>>,
    /// The last index that was read from the reference model (`Ledger`).
    last: Index,
    /// Position and number of each command that took effect, in the order of the log.
    order: Vec<(Index, u32)>,
    ordinals: BTreeMap<u32, usize>,
}

impl Applied {
    /// Registers a proposed command; returns its number.
    pub(super) fn proposed(&mut self, session: SessionId, value: &[u8]) -> u32 {
        let number = u32::try_from(self.values.len()).expect("a few");
        self.numbers.insert(session, number);
        self.values.push(value.to_vec());
        number
    }

    /// Records which proposed commands took effect in the log entries that were applied since the
    /// last call. Panics if a command was applied twice or without effect.
    pub(super) fn read(&mut self, ledger: &Ledger) {
        while self.last < ledger.last_index() {
            self.last = self.last.next();
            let Some(identity) = ledger.identity_at(self.last) else { continue };
            let (session, _) = identity;
            let Some(number) = self.numbers.get(&session).copied() else { continue };
            assert_eq!(
                ledger.effect(&identity),
                Some(self.last),
                "a command is applied and does nothing"
            );
            self.order.push((self.last, number));
            let twice = self.ordinals.insert(number, self.order.len());
            assert_eq!(twice, None, "command {number} was applied twice");
        }
    }

    /// Returns the number of proposed commands that took effect at or before this log index.
    pub(super) fn count(&self, index: Index) -> usize {
        self.order.partition_point(|(at, _)| *at <= index)
    }

    /// Returns the rank of a command among all applied commands, from 1.
    pub(super) fn ordinal(&self, number: u32) -> Option<usize> {
        self.ordinals.get(&number).copied()
    }

    /// Returns the key and the value written by the `ordinal`-th applied command, counted from 1.
    pub(super) fn left_by(&self, ordinal: usize) -> Option<(Vec<u8>, &[u8])> {
        let (_, number) = *self.order.get(ordinal.checked_sub(1)?)?;
        Some((key(number), &self.values[number as usize]))
    }
}

/// Returns the key that the command with this number writes. Each has its own.
pub(super) fn key(number: u32) -> Vec<u8> {
    format!("l{number}").into_bytes()
}
