//! The steps of a turn on real sockets, and the time that each takes.

use std::sync::LazyLock;
use std::time::{Duration, Instant};

use mio::Events;
use nix::sys::signal::Signal;
use nix::time::{ClockId, clock_gettime};
use node::turn::{Environment, Uptime, finish_work, turn};
use node::{Node, NodeError};

use super::connection::ListenerKind;
use super::limits::{GAP_PASSES_MAX, POLL_AGAIN_AFTER};
use super::slow_turns::{Step, Turn};
use super::{Halt, Server};

/// The first half of the kernel's random id of this boot. Our systemd unit hides that file, and
/// passes the id in a variable instead.
static BOOT_ID: LazyLock<Option<u64>> = LazyLock::new(|| {
    let id = std::fs::read_to_string("/proc/sys/kernel/random/boot_id");
    let id = id.or_else(|_| std::env::var("BOOT_ID")).ok()?;
    u64::from_str_radix(id.replace('-', "").get(..16)?, 16).ok()
});

impl Server {
    /// Waits for events, then runs one event-loop turn. Returns the signal that stops the node, if
    /// there was one.
    pub(crate) fn turn(&mut self, events: &mut Events) -> Result<Option<Signal>, Halt> {
        self.take_events(events, self.until_next_turn(Instant::now()))?;
        self.has_completion = false;
        let mut sockets = Sockets::new(self, events);
        turn(&mut sockets)?;
        let mut times = sockets.times;
        self.network.resume_deferred();
        self.log.flush();
        times.end_step(Step::Files);
        self.slow_turns.add(times);
        Ok(self.signalled)
    }

    /// Drives the node until it has no work left, without reading a socket.
    pub(crate) fn finish_work(&mut self) -> Result<(), NodeError> {
        finish_work(&mut Sockets::new(self, &mut Events::with_capacity(0)))
    }
}

/// The implementation of `Environment` with which one event-loop turn does its I/O on the server's
/// real sockets.
struct Sockets<'a> {
    server: &'a mut Server,
    events: &'a mut Events,
    now: Instant,
    has_ticked: bool,
    times: Turn,
}

impl<'a> Sockets<'a> {
    fn new(server: &'a mut Server, events: &'a mut Events) -> Sockets<'a> {
        let now = Instant::now();
        server.network.set_now(now);
        server.request_bytes = 0;
        Sockets { server, events, now, has_ticked: false, times: Turn::begin(now) }
    }
}

impl Environment for Sockets<'_> {
    type Error = Halt;

    fn node(&mut self) -> &mut Node {
        &mut self.server.node
    }

    fn now_us(&self) -> u64 {
        self.server.clock.micros(self.now)
    }

    fn wall_us(&self) -> u64 {
        let wall = std::time::UNIX_EPOCH.elapsed().unwrap_or_default();
        u64::try_from(wall.saturating_sub(self.now.elapsed()).as_micros()).unwrap_or(0)
    }

    fn uptime(&self) -> Uptime {
        let uptime = clock_gettime(ClockId::CLOCK_BOOTTIME).expect("every Linux has this clock");
        let uptime = Duration::from(uptime).saturating_sub(self.now.elapsed());
        Uptime { boot_id: *BOOT_ID, us: u64::try_from(uptime.as_micros()).unwrap_or(0) }
    }

    fn take_ticks(&mut self) -> u32 {
        let ticks = self.server.clock.due(self.now);
        self.has_ticked = ticks > 0;
        ticks
    }

    fn read_peers(&mut self) {
        self.server.read_ready(ListenerKind::Peer, self.now);
        self.times.end_step(Step::Peers);
    }

    fn catch_up(&mut self) -> Result<(), Halt> {
        for _ in 0..GAP_PASSES_MAX {
            self.server.take_events(self.events, Duration::ZERO)?;
            if self.server.network.queues(ListenerKind::Peer).ready.is_empty() {
                break;
            }
            self.now = Instant::now();
            self.read_peers();
        }
        Ok(())
    }

    fn read_clients(&mut self) -> Result<(), Halt> {
        // Clients that got their replies early in this turn may have sent new requests. These share
        // the next sync or round of reads.
        if self.now.elapsed() >= POLL_AGAIN_AFTER {
            self.server.take_events(self.events, Duration::ZERO)?;
        }
        self.server.accept(self.now);
        self.server.read_ready(ListenerKind::Client, self.now);
        self.server.gather(self.events, self.now)?;
        self.times.end_step(Step::Clients);
        Ok(())
    }

    fn drive(&mut self) -> Result<(), NodeError> {
        let Server { node, network, .. } = self.server;
        let blocked_us = |node: &Node| node.store().disk_usage().took_us();
        let before_us = blocked_us(node);
        node.drive(network)?;
        self.times.add(Step::Sync, Duration::from_micros(blocked_us(node) - before_us));
        self.times.end_step(Step::Apply);
        Ok(())
    }

    fn send(&mut self) {
        self.server.handle_node_events(self.now);
        self.server.network.flush_all();
        self.times.end_step(Step::Send);
    }

    fn serve_connections(&mut self) {
        if self.has_ticked {
            self.server.run_timers(self.now);
            self.server.releaser.follow(self.server.node.state_bytes());
            self.server.releaser.follow_clients(self.server.clients_bytes());
        }
        self.server.close_queued(self.now);
        self.server.network.measure_send_queues(self.has_ticked);
        self.server.resume_replies();
        self.now = Instant::now(); // the round trip of a ping must not include the work before it
        self.server.serve_links(self.now);
        self.server.node.process.audit_stalled =
            self.server.network.audit.as_mut().is_some_and(|audit| audit.release_written(self.now));
        self.times.end_step(Step::Send);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use wire::Query;

    use super::*;
    use crate::server::tests::{greeted_client, in_flight, server};

    #[test]
    fn a_long_event_loop_turn_polls_again_and_reads_a_request_that_arrived_meanwhile() {
        let dir = tempfile::tempdir().unwrap();
        let mut server = server(dir.path());
        let mut events = Events::with_capacity(8);
        let mut client = greeted_client(&mut server);
        let mut get = Vec::new();
        let mut turn = Sockets::new(&mut server, &mut events);
        turn.read_clients().unwrap();

        wire::encode_request(1, &wire::Request::Read(Query::get(b"k")), &mut get);
        client.write_all(&get).unwrap();
        while in_flight(turn.server) != [1] {
            assert!(turn.now.elapsed() < Duration::from_secs(20), "the turn does not poll again");
            turn.read_clients().unwrap();
        }
    }
}
