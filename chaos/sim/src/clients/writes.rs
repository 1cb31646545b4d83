//! Draws every kind of write and condition, alone and in transactions. The kinds come from their
//! definitions, and the matches have no default arm, so a new one cannot be forgotten.

use fastrand::Rng;
use raft::Index;
use wire::{
    At, Compare, Condition, NewLease, Op, Operand, OwnedOp, RangeRead, Relation, Step, Txn, Write,
};

use super::past::{chosen_lease, recent};

/// The values that writes and compares use. They are few, so that compares often hold. Some are
/// numbers.
const VALUES: [&[u8]; 4] = [b"a", b"b", b"7", b"-1"];

/// The list of a `Versions` condition: no key, and two versions that new keys often have.
static LOW_VERSIONS: [[u8; 8]; 3] = [[0; 8], 1_u64.to_le_bytes(), 3_u64.to_le_bytes()];

/// A generator of random writes, with the keys, versions and lock token that they may refer to.
pub(crate) struct Writes<'a> {
    /// The keys to write, sorted. The linearizability checker does not see them. The last one
    /// serves only as the exclusive end of ranges.
    pub(crate) keys: &'a [&'a [u8]],
    /// A function that returns the last seen version of a key.
    pub(crate) version_of: &'a dyn Fn(&[u8]) -> u64,
    /// The name of the lock that the generated `Locked` conditions refer to.
    pub(crate) lock: &'a [u8],
    /// The fencing token with which the generated `Locked` conditions expect the lock to be held.
    pub(crate) token: Index,
    /// The last log position that any node has applied.
    pub(crate) last: Index,
}

fn write(rng: &mut Rng) -> Write<'static> {
    let value = any(VALUES, rng);
    let lease = chosen_lease(rng);
    let ttl_ms = 1_000;
    match any(Write::kinds(), rng) {
        Write::Put { .. } => {
            let own = NewLease::Ttl { ttl_ms };
            Write::Put { lease: any([None, None, Some(own), Some(lease.into())], rng), value }
        }
        Write::Append { .. } => Write::Append { value },
        Write::Delete => Write::Delete,
        Write::Incr { .. } => Write::Incr { amount: any([1, -8, i64::MAX], rng) },
        Write::IncrWithTtl { .. } => Write::IncrWithTtl { amount: 1, ttl_ms },
        Write::Expire { .. } => Write::Expire { ttl_ms },
        Write::Update { .. } => Write::Update {
            value: rng.bool().then_some(value),
            lease: any([None, Some(None), Some(Some(lease))], rng),
        },
    }
}

impl<'a> Writes<'a> {
    pub(crate) fn draw(&self, rng: &mut Rng) -> OwnedOp {
        if rng.bool() {
            return OwnedOp::from(&self.txn(2, rng));
        }
        let (key, _) = self.range(rng);
        let only_if = rng.bool().then(|| self.condition(key, rng));
        Op::Key { key, only_if, write: write(rng) }.into()
    }

    /// Draws a transaction with up to `depth` levels of nested transactions.
    pub(crate) fn txn(&self, depth: u32, rng: &mut Rng) -> Txn<'a> {
        let mut steps = || (0..rng.u32(..5)).map(|_| self.step(depth, rng)).collect();
        let then = steps();
        let otherwise = steps();
        Txn { compares: (0..rng.u32(..3)).map(|_| self.compare(rng)).collect(), then, otherwise }
    }

    fn range(&self, rng: &mut Rng) -> (&'a [u8], Option<&'a [u8]>) {
        let first = rng.usize(..self.keys.len() - 1);
        (self.keys[first], Some(self.keys[rng.usize(first + 1..self.keys.len())]))
    }

    fn condition(&self, key: &[u8], rng: &mut Rng) -> Condition<'a> {
        let position = Index(recent(self.last, rng));
        match any(Condition::kinds(), rng) {
            plain @ (Condition::Absent | Condition::Present) => plain,
            Condition::Value(_) => Condition::Value(any(VALUES, rng)),
            Condition::Version(_) => Condition::Version((self.version_of)(key)),
            Condition::Versions { .. } => {
                Condition::Versions { list: LOW_VERSIONS.as_flattened(), excluded: rng.bool() }
            }
            Condition::UnchangedSince(_) => Condition::UnchangedSince(position),
            Condition::AbsentSince(_) => Condition::AbsentSince(position),
            Condition::Locked(_) => Condition::Locked(self.token),
        }
    }

    fn compare(&self, rng: &mut Rng) -> Compare<'a> {
        let (from, to) = self.range(rng);
        let position = recent(self.last, rng);
        if rng.bool() {
            let condition = self.condition(from, rng);
            let key = if let Condition::Locked(_) = condition { self.lock } else { from };
            return Compare::Key { key, condition };
        }
        let relations = [Relation::Equal, Relation::Greater, Relation::Less, Relation::NotEqual];
        let operands = [
            Operand::Writes(rng.u64(..3)),
            Operand::Created(position),
            Operand::Modified(position),
            Operand::Value(any(VALUES, rng)),
            Operand::Lease(any([0, chosen_lease(rng).0.get()], rng)),
        ];
        Compare::Range { from, to, relation: any(relations, rng), operand: any(operands, rng) }
    }

    fn step(&self, depth: u32, rng: &mut Rng) -> Step<'a> {
        let (key, to) = self.range(rng);
        match rng.u32(..16) {
            0..7 => Step::Write { key, write: write(rng) },
            7 => Step::DeleteRange { from: key, to },
            8 | 9 if depth > 0 => Step::Nested(self.txn(depth - 1, rng)),
            _ => Step::Read(RangeRead {
                from: key.to_vec(),
                to: to.map(<[u8]>::to_vec),
                at: if rng.u32(..8) == 0 { At::Position(recent(self.last, rng)) } else { At::Now },
                limit: rng.bool().then(|| rng.u64(..3)),
                keys_only: rng.u32(..8) == 0,
                descending: rng.bool(),
                count: rng.bool(),
            }),
        }
    }
}

fn any<T: Copy>(choices: impl AsRef<[T]>, rng: &mut Rng) -> T {
    *rng.choice(choices.as_ref()).expect("there is a choice")
}
