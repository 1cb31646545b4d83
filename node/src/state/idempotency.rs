//! The idempotency keys of the last hour, a part of the replicated state from level 7 on.
//!
//! A keyed write is a session with one write, which keeps its reply. Newer sessions evict it, so
//! the write also leaves a fingerprint that only cluster time removes. Cluster time never runs
//! ahead of real time, so the hour never ends early.
//!
//! A user gets memory for another fingerprint only while it has fewer than are still free. Beyond
//! that, only writes with `since` run, because the horizon of the session table refuses their late
//! retries. Such a write is *skipped*: instead of a fingerprint it has a session that is named
//! after its key alone, and until its hour is over, all keyed writes of its user need `since`.

mod fingerprints; // the set of fingerprints
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::rc::Rc;

use fingerprints::Fingerprints;
use raft::Index;
use wire::snapshot::{Fingerprint, SavedKeyUsage};
use wire::{IdempotencyKey, SessionId, WriteId, Written};

use super::hash::{mix, mix_name};
use super::sessions::{Admission, Sessions};
use super::snapshot::{Table, encoded};
use crate::limits::{IDEMPOTENCY_KEY_BYTES, IDEMPOTENCY_KEY_KEPT_S};

/// Writes expire together with the others of their minute, so that they can be counted together.
const MINUTE_S: u64 = 60;

const FINGERPRINTS_PER_RECORD: usize = 1024;

/// Stands in for a user in the count of the sessions that were open when the cluster reached level
/// 7. No name has a space.
const BEFORE_LEVEL_7: &str = " ";

#[derive(Default)]
pub(crate) struct IdempotencyKeys {
    fingerprints: Fingerprints,
    /// The writes of each minute and user. A minute is named by the cluster time, in seconds, at
    /// which its writes are forgotten.
    by_minute: Table<(u32, Rc<str>), Usage>,
    /// The sums of `by_minute` for each user.
    by_user: BTreeMap<Rc<str>, Usage>,
    /// The number of fingerprints.
    count: u64,
    /// The part of the digest that each minute contributes.
    digests: BTreeMap<u32, u64>,
}

/// Numbers of keyed writes that have run.
#[derive(Clone, Copy, Default, PartialEq)]
struct Usage {
    /// The writes that have a fingerprint.
    kept: u64,
    /// The writes that ran without memory for one.
    skipped: u64,
}

/// The decision whether a keyed write may run.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum Verdict {
    /// The write may run, if the session table admits it.
    Run(Permit),
    /// The write has run before, with this result.
    Repeated(Written),
    Refused(KeyRefusal),
}

/// How to run a keyed write, and what to remember of it.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Permit {
    pub(crate) write_id: WriteId,
    /// The hash of the user and the key, or `None` if there is no memory for a fingerprint.
    key: Option<u64>,
}

/// Why a write with an idempotency key does not run.
#[derive(Clone, Copy, PartialEq, Eq, Debug, strum::IntoStaticStr)]
#[strum(serialize_all = "snake_case")]
pub enum KeyRefusal {
    /// The user has made another request with this key.
    KeyReused,
    /// The write has run before, and its result is no longer kept.
    AlreadyRan,
    /// The write has no `since`, and the user's share of the memory for keys is full.
    KeysFull,
}

impl IdempotencyKeys {
    /// Decides whether a keyed write may run. `write_id` has the session that its key and operation
    /// give.
    pub(crate) fn check(
        &self,
        sessions: &Sessions,
        key: &IdempotencyKey<'_>,
        write_id: &WriteId,
    ) -> Verdict {
        let hash = key.hash();
        let has_run = match self.fingerprints.request_of(low_half(hash)) {
            Some(request) if request != request_hash(write_id) => {
                return Verdict::Refused(KeyRefusal::KeyReused);
            }
            Some(_) => true,
            None => self.ran_before_level_7(write_id.session),
        };
        let own = self.by_user.get(key.user).copied().unwrap_or_default();
        let has_memory = own.kept + self.count < u64::from(key.keys_max);
        let kept = Verdict::Run(Permit { write_id: *write_id, key: Some(low_half(hash)) });
        // The usual case needs no search among the sessions.
        if !has_run && !key.has_since && own.skipped == 0 && has_memory {
            return kept;
        }
        match sessions.check(key.user, write_id) {
            Admission::Repeated(written) => return Verdict::Repeated(written),
            _ if has_run => return Verdict::Refused(KeyRefusal::AlreadyRan),
            _ => {}
        }
        // The sequence number of a skipped write tells its request from others with the same key.
        let seq = (low_half(write_id.session.0) >> 1) + 1;
        let by_key = WriteId { session: SessionId(hash), seq, first_unanswered: seq, ..*write_id };
        let skipped = Verdict::Run(Permit { write_id: by_key, key: None });
        match sessions.first_unanswered(key.user, by_key.session) {
            Some(first) if first != seq => Verdict::Refused(KeyRefusal::KeyReused),
            Some(_) => match sessions.check(key.user, &by_key) {
                Admission::Repeated(written) => Verdict::Repeated(written),
                _ => skipped, // it is being applied in slices
            },
            None if !key.has_since => Verdict::Refused(KeyRefusal::KeysFull),
            None if has_memory => kept,
            None => skipped,
        }
    }

    /// Remembers a write of `user` that has run at the cluster time `time_ms`.
    pub(crate) fn add(&mut self, user: &str, permit: Permit, time_ms: u64) {
        let until_s = (time_ms.div_ceil(1000) + IDEMPOTENCY_KEY_KEPT_S).next_multiple_of(MINUTE_S);
        let until_s = u32::try_from(until_s).unwrap_or(u32::MAX);
        let usage = match permit.key {
            Some(key) => {
                self.push(Fingerprint { key, request: request_hash(&permit.write_id), until_s });
                Usage { kept: 1, skipped: 0 }
            }
            None => Usage { kept: 0, skipped: 1 },
        };
        self.add_usage(until_s, user, usage);
    }

    /// Remembers the keyed writes that ran below level 7, and whose sessions are still open. These
    /// cannot be told from other sessions with one write, so it takes them all.
    pub(crate) fn add_sessions(&mut self, sessions: &Sessions, time_ms: u64) {
        for session in sessions.with_first_write() {
            let write_id = WriteId { session, birth_index: Index(0), seq: 1, first_unanswered: 1 };
            self.add(BEFORE_LEVEL_7, Permit { write_id, key: Some(key_of(session)) }, time_ms);
        }
    }

    fn ran_before_level_7(&self, session: SessionId) -> bool {
        self.by_user.contains_key(BEFORE_LEVEL_7)
            && self.fingerprints.request_of(key_of(session)).is_some()
    }

    fn push(&mut self, fingerprint: Fingerprint) {
        let Fingerprint { key, request, until_s } = fingerprint;
        self.add_digest(until_s, mix(mix(key) ^ (u64::from(request) << 32 | u64::from(until_s))));
        self.fingerprints.push(fingerprint);
        self.count += 1;
    }

    fn add_usage(&mut self, until_s: u32, user: &str, usage: Usage) {
        let hash = mix_name(mix(until_s.into()), user);
        let of_kept = hash.wrapping_mul(usage.kept);
        self.add_digest(until_s, of_kept.wrapping_add(mix(hash).wrapping_mul(usage.skipped)));
        let known = self.by_user.get_key_value(user);
        let user = known.map_or_else(|| user.into(), |(name, _)| Rc::clone(name));
        let of_minute = self.by_minute.entry((until_s, Rc::clone(&user))).or_default();
        for sum in [of_minute, self.by_user.entry(user).or_default()] {
            sum.kept = sum.kept.wrapping_add(usage.kept);
            sum.skipped = sum.skipped.wrapping_add(usage.skipped);
        }
    }

    fn add_digest(&mut self, until_s: u32, hash: u64) {
        let digest = self.digests.entry(until_s).or_default();
        *digest = digest.wrapping_add(hash);
    }

    /// Returns whether the hour of some keys is over at the cluster time `time_ms`.
    pub(crate) fn has_expired(&self, time_ms: u64) -> bool {
        // `u32::MAX` stands for any later time.
        let is_over = |until_s: u32| u64::from(until_s) * 1000 <= time_ms && until_s < u32::MAX;
        self.digests.first_key_value().is_some_and(|(until_s, _)| is_over(*until_s))
    }

    /// Forgets the keys whose hour is over at the cluster time `time_ms`.
    pub(crate) fn expire(&mut self, time_ms: u64) {
        while self.has_expired(time_ms)
            && let Some((until_s, _)) = self.digests.pop_first()
        {
            self.fingerprints.expire(until_s);
            while let Some((minute, usage)) =
                self.by_minute.get_min().filter(|((first, _), _)| *first == until_s).cloned()
            {
                self.by_minute.remove(&minute);
                let (_, user) = minute;
                let sum = self.by_user.get_mut(&user).expect("it has the sums of all minutes");
                sum.kept -= usage.kept;
                sum.skipped -= usage.skipped;
                self.count -= usage.kept;
                if *sum == Usage::default() {
                    self.by_user.remove(&user);
                }
            }
        }
    }

    /// Frees a limited amount of the memory of forgotten keys.
    pub(crate) fn free_some(&mut self) {
        self.fingerprints.free_some();
    }

    /// Returns whether a key of a client with a name is remembered.
    pub(crate) fn has_users(&self) -> bool {
        self.by_user.keys().any(|user| !["", BEFORE_LEVEL_7].contains(&&**user))
    }

    pub(crate) fn count(&self) -> u64 {
        self.count
    }

    /// Estimates the memory of the keys, which is also an upper bound for their records.
    pub(crate) fn bytes(&self) -> u64 {
        const USAGE_BYTES: u64 = 128;
        self.count * IDEMPOTENCY_KEY_BYTES + self.by_minute.len() as u64 * USAGE_BYTES
    }

    /// Returns a hash of all that is remembered, or 0 if that is nothing.
    pub(crate) fn digest(&self) -> u64 {
        self.digests.values().fold(0, |sum, digest| sum.wrapping_add(*digest))
    }

    /// Returns the encoded records of the keys as they are now. Later changes do not affect them.
    pub(crate) fn records(&self) -> impl Iterator<Item = Vec<u8>> + use<> {
        let usages = self.by_minute.clone().into_iter().map(|((until_s, user), usage)| {
            let Usage { kept, skipped } = usage;
            encoded(|out| SavedKeyUsage { until_s, user: &user, kept, skipped }.encode(out))
        });
        let mut fingerprints = self.fingerprints.frozen();
        usages.chain(std::iter::from_fn(move || {
            let next = Vec::from_iter(fingerprints.by_ref().take(FINGERPRINTS_PER_RECORD));
            (!next.is_empty()).then(|| encoded(|out| Fingerprint::encode_all(&next, out)))
        }))
    }

    /// Adds the numbers of one user and minute from a snapshot.
    pub(crate) fn restore_usage(&mut self, saved: SavedKeyUsage<'_>) {
        let SavedKeyUsage { until_s, user, kept, skipped } = saved;
        self.add_usage(until_s, user, Usage { kept, skipped });
    }

    /// Adds fingerprints from a snapshot.
    pub(crate) fn restore_fingerprints(&mut self, fingerprints: Vec<Fingerprint>) {
        for fingerprint in fingerprints {
            self.push(fingerprint);
        }
    }
}

/// Returns what stands in for the hash of a user and a key, if only a write's session is known.
fn key_of(session: SessionId) -> u64 {
    mix(mix(low_half(session.0)) ^ (session.0 >> 64) as u64)
}

/// Returns the bits of a keyed write's session id that its fingerprint keeps.
fn request_hash(write_id: &WriteId) -> u32 {
    (write_id.session.0 & 0xffff_ffff) as u32
}

fn low_half(hash: u128) -> u64 {
    (hash & 0xffff_ffff_ffff_ffff) as u64
}
