//! The replies that wait in the kernel until their clients acknowledge them.
//!
//! Version 2 of Linux's control groups charges this memory to the process, and kills the process
//! when it is over its limit. Under such a limit, these bytes therefore count against the quota
//! `Output`. No event tells when they have left, so the node asks each socket until it is empty.

use std::collections::VecDeque;
use std::os::fd::AsRawFd as _;
use std::time::Instant;

use mio::net::TcpStream;
use nix::libc;
use nix::sys::socket::{setsockopt, sockopt};
use node::shares::{Hold, Resource};
use slotmap::SlotMap;

use super::connection::{Connection, ConnectionKey, ConnectionState};
use super::limits::{CLIENT_STALLED_WHEN_FULL_MAX, TINY_MESSAGE_LEN, TURN_SEND_QUEUES_MAX};

/// The bytes that were written to one socket, and may still be in the kernel.
#[derive(Debug)]
pub(crate) struct SendQueue {
    hold: Hold,
    /// When the queue began, or was last seen to shrink.
    waiting_since: Instant,
}

/// The connections that have a `SendQueue`, in the order in which they are measured.
#[derive(Default)]
pub(crate) struct SendQueues(VecDeque<ConnectionKey>);

impl SendQueues {
    /// Charges `len` bytes that were just written to a client's socket.
    pub(crate) fn add(
        &mut self,
        key: ConnectionKey,
        connection: &mut Connection,
        len: usize,
        now: Instant,
    ) {
        let ConnectionState::Client(client) = &connection.state else { return };
        let queue = connection.send_queue.get_or_insert_with(|| {
            self.0.push_back(key);
            SendQueue { hold: client.account().hold(Resource::Output, 0), waiting_since: now }
        });
        queue.hold.resize(queue.hold.amount() + len);
    }

    /// Asks the next few sockets how much they still hold, and frees the quota of the rest.
    pub(crate) fn measure(
        &mut self,
        connections: &mut SlotMap<ConnectionKey, Connection>,
        now: Instant,
    ) {
        for _ in 0..self.0.len().min(TURN_SEND_QUEUES_MAX) {
            let Some(key) = self.0.pop_front() else { return };
            let Some(connection) = connections.get_mut(key) else { continue };
            let len = unacknowledged_len(connection.stream.socket.tcp());
            match &mut connection.send_queue {
                Some(queue) if len > 0 => {
                    if len < queue.hold.amount() {
                        queue.waiting_since = now;
                    }
                    queue.hold.resize(len);
                    self.0.push_back(key);
                }
                queue => *queue = None,
            }
        }
    }
}

impl Connection {
    /// Returns whether the client has stopped reading, and its replies in the kernel hold memory
    /// that others are waiting for.
    pub(crate) fn has_stalled_send_queue(&self, now: Instant) -> bool {
        self.send_queue.as_ref().is_some_and(|SendQueue { hold, waiting_since }| {
            TINY_MESSAGE_LEN < hold.amount()
                && !hold.account.has_quota(Resource::Output)
                && CLIENT_STALLED_WHEN_FULL_MAX <= now.duration_since(*waiting_since)
        })
    }

    /// Makes the kernel drop the unsent replies when the socket is closed, instead of keeping them
    /// for minutes.
    pub(crate) fn reset_on_close(&self) {
        let at_once = libc::linger { l_onoff: 1, l_linger: 0 };
        // This fails only if the connection has ended, and then the kernel holds nothing.
        let _ = setsockopt(self.stream.socket.tcp(), sockopt::Linger, &at_once);
    }
}

/// Returns how many of the bytes written to `socket` the other side has not acknowledged.
#[expect(unsafe_code, reason = "no safe interface has `SIOCOUTQ`")]
fn unacknowledged_len(socket: &TcpStream) -> usize {
    let mut len: libc::c_int = 0;
    // SAFETY: the descriptor is open, and this request, which is the same as `SIOCOUTQ`, writes one
    // `int`. After an error that stays 0.
    unsafe { libc::ioctl(socket.as_raw_fd(), libc::TIOCOUTQ, &raw mut len) };
    usize::try_from(len).unwrap_or(0)
}
