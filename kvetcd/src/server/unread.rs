//! Bounds the memory of HTTP/2 frames that have arrived, and that their call has not read yet.
//!
//! The flow-control windows are larger than any request, so that a distant client sends as fast as
//! TCP allows. That rules them out as a limit on memory. Instead, the frames of every call are
//! moved into a queue as they arrive, and count there against `--max-buffer-bytes`. A connection
//! reads its socket in short bursts, between which its calls can empty their queues.

use std::hash::Hash;
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::sync::atomic::AtomicUsize;
use std::sync::atomic::Ordering::Relaxed;
use std::task::{Context, Poll, ready};

use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use http_body_util::BodyExt as _;
use hyper::body::{Bytes, Incoming};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};
use tokio::sync::mpsc;
use tonic::Code;

use super::exchange::holding;
use crate::api::Messages;
use crate::errors::{Error, Result};
use crate::limits::{READ_BURST_LEN, UNREAD_CHUNK_BYTES, UNREAD_GRANTED_BYTES};
use crate::shares::{Account, Share};

/// The most frames that are joined into one chunk of a queue.
const JOINED_FRAMES_MAX: usize = 1024;

/// Returns the bytes of a request body as its reader asks for them. That suits HTTP/1, where the
/// rest waits in the socket.
pub(super) fn on_demand(body: Incoming) -> Messages<Bytes> {
    body.into_data_stream()
        .map_err(|error| Error::Other(Code::Cancelled, error.to_string()))
        .boxed()
}

/// Returns the bytes of a request body from a queue, which a task fills as they arrive. Each chunk
/// is charged to the account that `connection_memory` then returns, and the bytes end with
/// `Error::TooManyRequests` if there is no room for one.
pub(super) fn queued(
    body: Incoming,
    connection_memory: impl Fn() -> Arc<Account> + Send + Sync + 'static,
) -> Messages<Bytes> {
    let (queue, mut chunks) = mpsc::unbounded_channel();
    tokio::spawn(async move {
        let mut arrived = on_demand(body).ready_chunks(JOINED_FRAMES_MAX);
        let fill = async {
            while let Some(frames) = arrived.next().await {
                let chunk = join(frames, &connection_memory(), tokio::task::id());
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
    stream::poll_fn(move |context| chunks.poll_recv(context)).boxed()
}

/// Copies frames of a call into one chunk, which is charged to the memory of its `connection`. A
/// frame by itself would keep all of the buffer into which it was read.
fn join(frames: Vec<Result<Bytes>>, connection: &Arc<Account>, call: impl Hash) -> Result<Bytes> {
    let bytes = frames.into_iter().collect::<Result<Vec<Bytes>>>()?.concat();
    let share = charge(connection, call, UNREAD_CHUNK_BYTES + bytes.len())?;
    Ok(holding(bytes, share))
}

/// Charges unread bytes to a call, which may take half of what the other calls of its `connection`
/// leave. A connection always gets a little, however much other connections hold.
fn charge(connection: &Arc<Account>, call: impl Hash, bytes: usize) -> Result<Share> {
    let call = connection.child(call);
    let is_granted = connection.held() + bytes <= UNREAD_GRANTED_BYTES;
    if is_granted { Ok(call.charge(bytes)) } else { call.take(bytes) }
}

/// The number of bytes that a connection may still read before it must let the other tasks run.
#[derive(Clone, Default)]
pub(super) struct Burst(Arc<AtomicUsize>);

impl Burst {
    /// Returns `socket`, with its reads limited by this burst.
    pub(super) fn limit<S>(&self, socket: S) -> Limited<S> {
        Limited { socket, burst: self.clone() }
    }

    /// Runs the future that reads the socket, and begins a new burst whenever it is resumed.
    pub(super) async fn run(&self, mut serving: Pin<&mut (dyn Future<Output = ()> + Send)>) {
        let resume = |context: &mut Context<'_>| {
            self.0.store(READ_BURST_LEN, Relaxed);
            serving.as_mut().poll(context)
        };
        std::future::poll_fn(resume).await;
    }
}

/// A socket that is read in bursts.
pub(super) struct Limited<S> {
    socket: S,
    burst: Burst,
}

impl<S: AsyncRead + Unpin> AsyncRead for Limited<S> {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let left = self.burst.0.load(Relaxed);
        if left == 0 {
            context.waker().wake_by_ref();
            return Poll::Pending;
        }
        // The last read may exceed the burst by the length of the caller's buffer.
        let len_before = buffer.filled().len();
        ready!(Pin::new(&mut self.socket).poll_read(context, buffer))?;
        self.burst.0.store(left.saturating_sub(buffer.filled().len() - len_before), Relaxed);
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
    fn a_connection_may_keep_a_little_unread_even_if_all_memory_is_taken() {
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
    fn a_socket_that_never_runs_dry_gives_one_burst_each_time_its_task_is_resumed() {
        let burst = Burst::default();
        let mut socket = burst.limit(tokio::io::repeat(0));
        for _ in 0..2 {
            // Like hyper, this reader tries again after a read that was not ready.
            let mut read_count = 0;
            let read = async {
                for _ in 0..100 {
                    read_count += usize::from(socket.read(&mut [0; 1024]).now_or_never().is_some());
                }
            };
            burst.run(std::pin::pin!(read)).now_or_never();
            assert_eq!(read_count, READ_BURST_LEN / 1024);
        }
    }
}
