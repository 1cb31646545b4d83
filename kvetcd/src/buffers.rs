//! Memory for replies and events, from the first page that is read until the last byte is sent.
//!
//! Their size is not known before they are read. One that outgrows the share of its connection may
//! go on outside the limit, but only one at a time. Any other drops what it has, waits, and starts
//! again. Since those that wait hold nothing, they cannot block each other. While some wait,
//! connections that hold much and read nothing are closed.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use parking_lot::Mutex;
use tokio::sync::{OwnedSemaphorePermit, Semaphore};
use tokio::time::{Duration, Instant, sleep, timeout};

use crate::errors::{Error, Result};
use crate::gateway::RETRY_PAUSE;
use crate::limits::{CALL_BYTES, SHORT_LEN_MAX};
use crate::shares::{Account, Share};
use crate::users::Peer;

/// The state shared by the memory accounting of all responses of one kind: either replies or watch
/// events.
pub(crate) struct Buffers {
    wait_max: Duration,
    unread_max: Duration,
    /// The memory limit of the response that exceeds its quota.
    oversize_bytes: usize,
    /// A semaphore with one permit, whose holder is the only response that may exceed its memory
    /// quota.
    oversize: Arc<Semaphore>,
    /// The id of the connection that most recently had a finished response above its memory quota,
    /// and thus held the `oversize` permit.
    oversize_peer: AtomicU64,
    /// The chunks that clients have not taken yet, the oldest first.
    unsent: Mutex<BTreeMap<u64, (Instant, Arc<Buffer>)>>,
    next_chunk: AtomicU64,
    /// The smallest memory use, in bytes, among the connections that have had to wait for memory
    /// since `close_unread` last ran. It is the yardstick for closing connections that hold much
    /// more.
    smallest_waiter_bytes: AtomicUsize,
}

/// Accounts for the memory of one response.
pub(crate) struct Buffer {
    all: Arc<Buffers>,
    peer: Arc<Peer>,
    len: usize,
    share: Share,
    oversize: Option<OwnedSemaphorePermit>,
    /// The bytes of memory that the last `wait_for` requested for this response. A retry requests
    /// at least twice as many.
    reserved: usize,
}

/// A response together with the buffer that accounts for its memory.
pub(crate) struct Buffered<T> {
    pub(crate) value: T,
    pub(crate) buffer: Arc<Buffer>,
}

/// A guard that lists a chunk of a response as unsent until it is dropped.
pub(crate) struct Unsent {
    all: Arc<Buffers>,
    chunk_id: u64,
}

impl Buffers {
    /// Creates the shared memory accounting for replies or for watch events. A response waits at
    /// most `wait_max` for memory. While others wait, a client may leave a response unread for
    /// `unread_max`. One response at a time may take up to `oversize_bytes` beyond its quota.
    pub(crate) fn new(
        wait_max: Duration,
        unread_max: Duration,
        oversize_bytes: usize,
    ) -> Arc<Buffers> {
        let oversize = Arc::new(Semaphore::new(1));
        let smallest_waiter_bytes = usize::MAX.into();
        Arc::new(Buffers {
            wait_max,
            unread_max,
            oversize_bytes,
            oversize,
            oversize_peer: AtomicU64::new(0),
            unsent: Mutex::default(),
            next_chunk: AtomicU64::new(0),
            smallest_waiter_bytes,
        })
    }

    pub(crate) fn open(self: &Arc<Buffers>, user: &Arc<Account>, peer: &Arc<Peer>) -> Buffer {
        let share = user.child(peer.id).charge(0);
        Buffer { all: self.clone(), peer: peer.clone(), len: 0, share, oversize: None, reserved: 0 }
    }

    /// Periodically closes connections that leave responses unread, and hold over twice as much
    /// memory as a connection that waits for some.
    pub(crate) async fn close_unread(&self) {
        loop {
            sleep(self.unread_max / 4).await;
            let smallest_waiter_bytes = self.smallest_waiter_bytes.swap(usize::MAX, Relaxed);
            for (since, buffer) in self.unsent.lock().values() {
                let is_oversize = self.oversize.available_permits() == 0
                    && self.oversize_peer.load(Relaxed) == buffer.peer.id;
                let held = if is_oversize { usize::MAX } else { buffer.share.account.held() };
                if smallest_waiter_bytes.max(CALL_BYTES) < held / 2
                    && self.unread_max < since.elapsed()
                {
                    buffer.peer.close.notify_one();
                }
            }
        }
    }
}

impl Buffer {
    /// Accounts for `len` more bytes of the response. After `Error::NoMemory`, drop what was read
    /// and call `recover`.
    pub(crate) fn grow(&mut self, len: usize) -> Result<()> {
        self.len += len;
        if self.len > self.all.oversize_bytes {
            let message = "kvetcd: the reply is too large for the gateway's memory or for gRPC: \
                           read with a limit";
            return Err(Error::Other(tonic::Code::ResourceExhausted, message.into()));
        }
        let is_covered = self.len <= SHORT_LEN_MAX || self.oversize.is_some();
        if !is_covered && self.share.grow_to(self.len).is_err() {
            self.share = self.share.account.charge(0);
            let permit = self.all.oversize.clone().try_acquire_owned();
            self.oversize = Some(permit.map_err(|_| Error::NoMemory)?);
        }
        Ok(())
    }

    /// Handles `Error::NoMemory` by waiting until there is more memory for another attempt. Any
    /// error but `NoMemory` is returned.
    pub(crate) async fn recover(&mut self, error: Error) -> Result<()> {
        if error != Error::NoMemory {
            return Err(error);
        }
        self.wait_for(self.len.max(2 * self.reserved)).await
    }

    /// Empties the buffer, and waits until it has memory for this many bytes.
    pub(crate) async fn wait_for(&mut self, len: usize) -> Result<()> {
        self.len = 0;
        self.reserved = len;
        self.share = self.share.account.charge(0);
        let Buffer { all, share, oversize: oversize @ None, .. } = self else { return Ok(()) };
        let available = async {
            while share.grow_to(len).is_err() {
                all.smallest_waiter_bytes.fetch_min(share.account.held(), Relaxed);
                sleep(RETRY_PAUSE).await;
            }
        };
        tokio::select! {
            biased;
            permit = all.oversize.clone().acquire_owned() => *oversize = permit.ok(),
            found = timeout(all.wait_max, available) => found.map_err(|_| Error::TooManyRequests)?,
        }
        Ok(())
    }

    /// Attaches the buffer to its complete response. If the response fits its memory quota after
    /// all, the permit to exceed the quota is released for another response.
    pub(crate) fn with<T>(mut self, response: T) -> Buffered<T> {
        if self.oversize.is_some() && self.share.grow_to(self.len).is_ok() {
            self.oversize = None;
        }
        if self.oversize.is_some() {
            self.all.oversize_peer.store(self.peer.id, Relaxed);
        }
        Buffered { value: response, buffer: Arc::new(self) }
    }

    /// Registers a chunk of this buffer's response as not yet taken by the client, until the
    /// returned guard is dropped.
    pub(crate) fn unsent(self: &Arc<Buffer>) -> Unsent {
        let id = self.all.next_chunk.fetch_add(1, Relaxed);
        self.all.unsent.lock().insert(id, (Instant::now(), self.clone()));
        Unsent { all: self.all.clone(), chunk_id: id }
    }
}

impl Drop for Unsent {
    fn drop(&mut self) {
        self.all.unsent.lock().remove(&self.chunk_id);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: usize = 1 << 20;

    #[tokio::test]
    async fn only_one_response_may_exceed_the_memory_limit_and_waiting_responses_hold_no_memory() {
        let all = Buffers::new(Duration::ZERO, Duration::MAX, 1000 * MIB);
        let user = Account::root(4 * MIB);
        let peer = Arc::new(crate::users::tests::peer([127, 0, 0, 1]));
        let [mut lone, mut second] = [(); 2].map(|()| all.open(&user, &peer));
        assert_eq!([lone.grow(MIB), lone.grow(999 * MIB)], [Ok(()), Ok(())]);
        assert_eq!([second.grow(2 * MIB), second.grow(MIB)], [Ok(()), Err(Error::NoMemory)]);
        assert_eq!(user.held(), 0);
        assert_eq!(second.recover(Error::NoMemory).await, Err(Error::TooManyRequests));
        assert!(lone.grow(1).is_err());
        drop(lone);
        assert_eq!([second.recover(Error::NoMemory).await, second.grow(MIB)], [Ok(()), Ok(())]);
        let _fits_after_all = second.with(());
        assert_eq!(all.open(&user, &peer).grow(9 * MIB), Ok(()));
    }
}
