//! Bounds the memory of HTTP/2 frames that have arrived, and that their call has not read yet.
//!
//! The flow-control windows are larger than any request, so that a distant client sends as fast as
//! TCP allows. That rules them out as a limit on memory. Instead, the frames of every call are
//! moved into a queue as they arrive, and count there against `--max-buffer-bytes`. A connection
//! reads its socket in short bursts, between which its calls can empty their queues.
//!
//! A connection that has no user yet gets little memory, and is not read while that is full. Its
//! calls wait at most for the check of a token, which needs nothing more from the client. A user's
//! connection must always be read, because its streams may be waiting for a window update.

use std::hash::Hash;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::task::AtomicWaker;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use parking_lot::Mutex;
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tonic::Code;

use super::authority::AuthorityMask;
use super::exchange::holding;
use crate::api::Messages;
use crate::errors::{Error, Result};
use crate::limits::{READ_BURST_LEN, UNREAD_CHUNK_BYTES, UNREAD_GRANTED_BYTES};
use crate::shares::{Account, Share};

/// The maximum number of HTTP/2 frames that are copied into one `Chunk`.
const JOINED_FRAMES_MAX: usize = 1024;

/// Returns a request body as a stream of bytes that is read only when it is polled. That suits
/// HTTP/1, where the rest waits in the socket. The stream ends after the first error, which a
/// broken body would repeat for ever.
pub(super) fn on_demand(body: Incoming) -> Messages<Bytes> {
    let chunks = stream::try_unfold(body.into_data_stream(), async |mut body| {
        body.try_next().await.map(|bytes| Some((bytes?, body)))
    });
    chunks.map_err(|error| Error::Other(Code::Cancelled, error.to_string())).boxed()
}

/// The state that limits the memory of one connection's unread HTTP/2 frames: the quotas that they
/// are charged to, and whether the socket may be read.
pub(super) struct Unread {
    /// The quota for unread HTTP/2 frames until the connection makes an authenticated call.
    open_memory: Arc<Account>,
    /// The quota that frames are charged to after an authenticated call: a part of the quota of the
    /// user who made the latest one.
    user_memory: Mutex<Option<Arc<Account>>>,
    /// The number of bytes that may still be read before the other tasks get their turn.
    burst_left: AtomicUsize,
    pause_count: AtomicUsize,
    /// The waker of the task that reads the socket, used to resume it when a `Pause` ends.
    reader: AtomicWaker,
}

/// A piece of a request body that waits in a queue until its gRPC call reads it.
struct Chunk {
    bytes: Bytes,
    _pause: Option<Pause>,
}

/// A guard that keeps a connection from reading its socket.
struct Pause(Arc<Unread>);

impl Unread {
    pub(super) fn new(open_memory: Arc<Account>) -> Arc<Unread> {
        Arc::new(Unread {
            open_memory,
            user_memory: Mutex::default(),
            burst_left: AtomicUsize::default(),
            pause_count: AtomicUsize::default(),
            reader: AtomicWaker::new(),
        })
    }

    /// Charges the frames that arrive from now on to `memory`, which is part of a user's quota.
    pub(super) fn charge_to(&self, memory: Arc<Account>) {
        *self.user_memory.lock() = Some(memory);
    }

    /// Spawns a task that queues the bytes of a request body as they arrive, and returns the stream
    /// that reads this queue. The stream ends with `Error::TooManyRequests` if the queue would
    /// exceed its memory quota.
    pub(super) fn queued(self: Arc<Unread>, body: Incoming) -> Messages<Bytes> {
        let (queue, mut chunks) = mpsc::unbounded_channel();
        tokio::spawn(async move {
            let mut arrived = on_demand(body).ready_chunks(JOINED_FRAMES_MAX);
            let fill = async {
                while let Some(frames) = arrived.next().await {
                    let chunk = self.join(frames, tokio::task::id());
                    let has_failed = chunk.is_err();
                    let _ = queue.send(chunk);
                    if has_failed {
                        // `h2` would close the whole connection over many frames that nobody takes.
                        while arrived.next().await.is_some() {}
                        break;
                    }
                }
            };
            tokio::select! {
                biased;
                () = queue.closed() => {}
                () = fill => {}
            }
        });
        stream::poll_fn(move |context| chunks.poll_recv(context))
            .map_ok(|chunk| chunk.bytes)
            .boxed()
    }

    /// Copies `frames` into one chunk, and charges its memory to the gRPC call that `call`
    /// identifies. A frame that is not copied would keep its entire read buffer alive.
    ///
    /// Over the quota, this fails if the connection has a user. Otherwise the chunk pauses the
    /// reading of the socket until it is consumed.
    fn join(self: &Arc<Unread>, frames: Vec<Result<Bytes>>, call: impl Hash) -> Result<Chunk> {
        let bytes = frames.into_iter().collect::<Result<Vec<Bytes>>>()?.concat();
        let amount = UNREAD_CHUNK_BYTES + bytes.len();
        if let Some(memory) = &*self.user_memory.lock() {
            let share = charge(memory, call, amount)?;
            return Ok(Chunk { bytes: holding(bytes, share), _pause: None });
        }
        let share = self.open_memory.charge(amount);
        let is_full = UNREAD_GRANTED_BYTES < self.open_memory.held();
        Ok(Chunk { bytes: holding(bytes, share), _pause: is_full.then(|| self.pause()) })
    }

    fn pause(self: &Arc<Unread>) -> Pause {
        self.pause_count.fetch_add(1, Relaxed);
        Pause(self.clone())
    }

    /// Wraps `socket` so that it is read only in bursts of `READ_BURST_LEN` bytes, and not at all
    /// while this connection is paused.
    pub(super) fn limit<S>(self: &Arc<Unread>, socket: S) -> Limited<S> {
        Limited { socket, unread: self.clone(), mask: AuthorityMask::default() }
    }

    /// Runs `serving`, the future that serves the connection, and lets it read another
    /// `READ_BURST_LEN` bytes from the socket each time it is polled.
    pub(super) async fn run(&self, mut serving: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        let resume = |context: &mut Context<'_>| {
            self.burst_left.store(READ_BURST_LEN, Relaxed);
            serving.as_mut().poll(context)
        };
        std::future::poll_fn(resume).await;
    }
}

impl Drop for Pause {
    fn drop(&mut self) {
        self.0.pause_count.fetch_sub(1, Relaxed);
        self.0.reader.wake();
    }
}

/// Charges `bytes` of unread frames to a gRPC call's part of the quota `connection`. Fails if the
/// call would hold more than the connection has left afterwards, except that a connection always
/// gets `UNREAD_GRANTED_BYTES`, however much other connections hold.
fn charge(connection: &Arc<Account>, call: impl Hash, bytes: usize) -> Result<Share> {
    let call = connection.child(call);
    let is_granted = connection.held() + bytes <= UNREAD_GRANTED_BYTES;
    if is_granted { Ok(call.charge(bytes)) } else { call.take(bytes) }
}

/// A socket whose reads yield after each burst of `READ_BURST_LEN` bytes, and wait while the
/// connection is paused. Writes are not limited. What it reads has passed an `AuthorityMask`.
pub(super) struct Limited<S> {
    socket: S,
    unread: Arc<Unread>,
    mask: AuthorityMask,
}

impl<S: AsyncRead + Unpin> AsyncRead for Limited<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        // All tasks run on one thread, so no pause can end between these two steps.
        if self.unread.pause_count.load(Relaxed) > 0 {
            self.unread.reader.register(context.waker());
            return Poll::Pending;
        }
        let left = self.unread.burst_left.load(Relaxed);
        if left == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        // The last read may exceed the burst by the length of the caller's buffer.
        let len_before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.mask.apply(&mut buffer.filled_mut()[len_before..]);
        let len = buffer.filled().len() - len_before;
        self.unread.burst_left.store(left.saturating_sub(len), Relaxed);
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Limited<S> {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write(context, bytes)
    }

    fn poll_write_vectored(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        parts: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.socket).poll_write_vectored(context, parts)
    }

    fn is_write_vectored(&self) -> bool {
        self.socket.is_write_vectored()
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.socket).poll_shutdown(context)
    }
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt as _;
    use tokio::io::AsyncReadExt as _;

    use super::*;

    #[test]
    fn a_connection_gets_its_guaranteed_memory_for_unread_frames_even_if_the_quota_is_used_up() {
        let pool = Account::root(0);
        let connection = pool.child("connection");
        let held = Vec::from_iter(std::iter::from_fn(|| charge(&connection, "call", 1024).ok()));
        assert_eq!(1024 * held.len(), UNREAD_GRANTED_BYTES);
    }

    #[test]
    fn a_call_that_has_used_up_its_memory_leaves_some_for_the_others_of_its_connection() {
        let connection = Account::root(16 << 20).child("connection");
        let _held = Vec::from_iter(std::iter::from_fn(|| charge(&connection, "idle", 1024).ok()));
        assert!(charge(&connection, "other", 1 << 20).is_ok());
    }

    #[test]
    fn a_connection_without_a_user_is_not_read_while_its_memory_is_full() {
        let unread = Unread::new(Account::root(usize::MAX));
        unread.burst_left.store(READ_BURST_LEN, Relaxed);
        let mut socket = unread.limit(tokio::io::repeat(0));
        let mut can_read = || socket.read(&mut [0]).now_or_never().is_some();
        let arrive = |len| unread.join(vec![Ok(vec![0; len].into())], "call").unwrap();
        let _short = arrive(UNREAD_GRANTED_BYTES / 2);
        assert!(can_read());
        let long = arrive(UNREAD_GRANTED_BYTES);
        assert!(!can_read());
        drop(long);
        assert!(can_read());
        unread.charge_to(Account::root(usize::MAX));
        let _long = arrive(UNREAD_GRANTED_BYTES);
        assert!(can_read());
    }

    #[test]
    fn a_socket_with_endless_input_is_read_for_only_one_burst_each_time_its_task_is_polled() {
        let unread = Unread::new(Account::root(0));
        let mut socket = unread.limit(tokio::io::repeat(0));
        for _ in 0..2 {
            // Like hyper, this reader tries again after a read that was not ready.
            let mut read_count = 0;
            let read = async {
                for _ in 0..100 {
                    read_count += usize::from(socket.read(&mut [0; 1024]).now_or_never().is_some());
                }
            };
            unread.run(std::pin::pin!(read)).now_or_never();
            assert_eq!(read_count, READ_BURST_LEN / 1024);
        }
    }
}
