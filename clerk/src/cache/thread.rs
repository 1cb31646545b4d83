//! The thread of a cache, which makes all its requests.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, TryRecvError};
use std::time::Duration;

use nix::sys::eventfd::EventFd;
use raft::Index;
use wire::{Condition, KeyRecord, Query, Reply, TxnBuilder, WriteOutcome, limits};

use super::upkeep::{DueRequest, Job, Upkeep};
use crate::answer::Answer;
use crate::core::RequestNumber;
use crate::driver::Driver;
use crate::error::ClerkError;
use crate::keep_alive::since_boot;
use crate::request::{Range, Request};
use crate::transport::micros;

/// The longest interval between two checks of the clock: a timeout does not advance while the
/// machine is suspended.
const LOOK_AGAIN: Duration = Duration::from_secs(1);
/// An upper bound of the encoded length of one check or write of a transaction, in bytes, without
/// its key and value.
pub(super) const ITEM_OVERHEAD: usize = 16;

/// Events for the thread that writes the buffer.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum BufferEvent {
    /// The buffer is no longer empty, so a flush must be scheduled.
    Written,
    /// The buffer must be flushed so that its prefix can be released, for example because other
    /// clients want to write these keys.
    Unwanted,
    /// The buffer was dropped.
    Closed,
}

#[derive(Debug)]
pub(super) struct QueuedTask {
    pub(super) task: Task,
    pub(super) answer: Answered,
}

#[derive(Clone, Debug)]
pub(super) enum Task {
    /// A read, or a write that does not fit into a transaction.
    Plain(Request),
    /// A read of all pages of a range.
    Scan(Range),
    /// A transaction that may commit whether or not the cache has reserved its prefix, with the
    /// keys that it writes.
    Write(TxnBuilder, Vec<Vec<u8>>),
    /// A transaction that commits only while the cache's reservation with this fencing token is
    /// valid, with the keys that it writes.
    WriteUnder(Index, TxnBuilder, Vec<Vec<u8>>),
    /// Releases the cache's reservation of its prefix if other clients wait for it, or if the cache
    /// is idle.
    Leave,
}

#[inline]
pub(super) fn now_us() -> u64 {
    micros(since_boot())
}

/// The state of the background thread that sends all requests of a cache.
pub(super) struct Thread {
    pub(super) clerk: Driver,
    pub(super) prefix: Vec<u8>,
    pub(super) upkeep: Upkeep,
    pub(super) in_flight: BTreeMap<RequestNumber, PendingTask>,
    pub(super) received: Receiver<QueuedTask>,
    pub(super) wake: Arc<EventFd>,
    /// The channel that tells a write buffer to flush, because its reservation of the prefix must
    /// be released.
    pub(super) buffer: Option<Sender<BufferEvent>>,
    pub(super) was_unwanted: bool,
}

/// The channel for the result of a request.
type Answered = Sender<Result<Answer, ClerkError>>;

pub(super) enum PendingTask {
    Job(Job),
    Plain(Request, Answered),
    /// A scan of this range, with the pages so far.
    Scan(Range, Vec<KeyRecord>, Answered),
    Write(OwnWrite, Answered),
}

/// A write in flight by the cache's own client, whose transaction checks that the cache's
/// reservation of its prefix is still valid.
pub(super) struct OwnWrite {
    token: Index,
    keys: Vec<Vec<u8>>,
    /// The index, among the transaction's checks, of the one that tests the cache's reservation of
    /// its prefix.
    own_check: usize,
    /// The same transaction without the check of the cache's reservation, to be sent if that
    /// reservation is gone.
    again: Option<TxnBuilder>,
}

impl Thread {
    pub(super) fn run(mut self) {
        // Set when the cache is dropped: the deadline for ending the claim.
        let mut until = None;
        loop {
            let _ = self.wake.read(); // only resets the event
            loop {
                match self.received.try_recv() {
                    Ok(request) => self.begin(request),
                    Err(TryRecvError::Empty) => break,
                    Err(TryRecvError::Disconnected) => {
                        until = until.or(Some(since_boot() + LOOK_AGAIN));
                        self.upkeep.end();
                        break;
                    }
                }
            }
            while let Some(DueRequest { job, request, timeout_us }) = self.upkeep.next(now_us()) {
                let number = self.clerk.submit(request, Duration::from_micros(timeout_us));
                self.in_flight.insert(number, PendingTask::Job(job));
            }
            if until.is_some_and(|until| {
                self.in_flight.is_empty() && self.upkeep.has_ended() || until <= since_boot()
            }) {
                return;
            }
            let is_unwanted = self.upkeep.is_unwanted();
            if is_unwanted && !self.was_unwanted {
                // Without its thread, the claim ends by itself.
                if let Some(buffer) = &self.buffer {
                    let _ = buffer.send(BufferEvent::Unwanted);
                }
            }
            self.was_unwanted = is_unwanted;
            let due = self
                .upkeep
                .due_us()
                .map(|due_us| Duration::from_micros(due_us.saturating_sub(now_us())));
            // If polling fails, waiting callers see that the thread has ended
            let Ok(finished) = self.clerk.turn(due.unwrap_or(LOOK_AGAIN).min(LOOK_AGAIN)) else {
                return;
            };
            for (number, outcome) in finished {
                if let Some(pending) = self.in_flight.remove(&number) {
                    self.finished(pending, outcome);
                }
            }
        }
    }

    fn submit(&mut self, request: Request, pending: PendingTask) {
        let timeout = self.clerk.options.timeout;
        let number = self.clerk.submit(request, timeout);
        self.in_flight.insert(number, pending);
    }

    fn begin(&mut self, QueuedTask { task, answer }: QueuedTask) {
        match task {
            Task::Scan(range) => self
                .submit(Request::from(range.clone()), PendingTask::Scan(range, Vec::new(), answer)),
            Task::Plain(request) => {
                self.submit(request.clone(), PendingTask::Plain(request, answer))
            }
            Task::Write(transaction, keys) => {
                // If the check does not fit, the cluster revokes the claim first.
                let token = if has_capacity(&transaction, &self.prefix) {
                    self.upkeep.writes(&keys)
                } else {
                    None
                };
                let Some(token) = token else {
                    let request = Request::from(transaction.build());
                    return self.submit(request.clone(), PendingTask::Plain(request, answer));
                };
                let mut checked = transaction.clone();
                let own_check = transaction.check_count();
                checked.check(&self.prefix, Condition::Locked(token));
                let write = OwnWrite { token, keys, own_check, again: Some(transaction) };
                self.submit(checked.build().into(), PendingTask::Write(write, answer));
            }
            Task::WriteUnder(token, ..) if self.upkeep.token() != Some(token) => {
                drop(answer.send(Err(ClerkError::BufferLost { unknown: false })))
            }
            Task::WriteUnder(token, mut transaction, keys) => {
                self.upkeep.writes(&keys);
                let own_check = transaction.check_count();
                transaction.check(&self.prefix, Condition::Locked(token));
                let write = OwnWrite { token, keys, own_check, again: None };
                self.submit(transaction.build().into(), PendingTask::Write(write, answer));
            }
            Task::Leave => self.upkeep.leave(now_us()),
        }
    }

    fn finished(&mut self, pending: PendingTask, outcome: Result<Answer, ClerkError>) {
        // A caller that does not wait any more needs no answer.
        match (pending, outcome) {
            (PendingTask::Job(job), outcome) => {
                self.upkeep.finished(now_us(), job, &outcome.map(|answer| answer.reply))
            }
            (
                PendingTask::Scan(range, mut items, answer),
                Ok(Answer { reply: Reply::Range(mut page), next }),
            ) => {
                items.append(&mut page.records);
                if let Some(request) = next {
                    return self.submit(request, PendingTask::Scan(range, items, answer));
                }
                if range == Range::prefix(&self.prefix[..]) {
                    self.upkeep.has_read_all(page.position, items.clone());
                }
                page.records = items;
                drop(answer.send(Ok(Reply::Range(page).into())));
            }
            (
                PendingTask::Plain(Request::Read(Query::Get { ref keys, stale: false }), answer),
                Ok(read),
            ) if let Some(key) = keys.single() => {
                if let Reply::Records { position, records, .. } = &read.reply {
                    self.upkeep.has_read(*position, key.to_vec(), records.last().cloned());
                }
                drop(answer.send(Ok(read)));
            }
            (PendingTask::Plain(_, answer) | PendingTask::Scan(_, _, answer), outcome) => {
                drop(answer.send(outcome))
            }
            (PendingTask::Write(OwnWrite { token, keys, own_check, again }, answer), outcome) => {
                let written = match &outcome {
                    Ok(Answer { reply: Reply::Written(written), .. }) => match written.outcome {
                        WriteOutcome::Decided { .. } => Ok(Some(written.position)),
                        WriteOutcome::CheckFailed { check, .. }
                            if usize::from(check) == own_check =>
                        {
                            self.upkeep.has_written(token, &keys, Err(())); // the claim has ended
                            return match again {
                                Some(transaction) => self.begin(QueuedTask {
                                    task: Task::Write(transaction, keys),
                                    answer,
                                }),
                                None => drop(answer.send(outcome)),
                            };
                        }
                        _ => Ok(None),
                    },
                    Err(ClerkError::Unknown { .. }) => Err(()),
                    _ => Ok(None),
                };
                self.upkeep.has_written(token, &keys, written);
                drop(answer.send(outcome));
            }
        }
    }
}

/// Returns whether a check of the cache's reservation of `prefix` still fits into the transaction.
fn has_capacity(transaction: &TxnBuilder, prefix: &[u8]) -> bool {
    transaction.check_count() < limits::KEYS_MAX
        && transaction.encoded_len() + prefix.len() + ITEM_OVERHEAD <= limits::TRANSACTION_LEN_MAX
}
