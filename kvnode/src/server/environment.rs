//! The steps of a turn on real sockets, and the time that each takes.

use std::time::{Duration, Instant};

use mio::Events;
use nix::sys::signal::Signal;

use super::Server;
use super::connection::ListenerKind;
use super::limits::{GAP_PASSES_MAX, POLL_AGAIN_AFTER, TURN_REQUEST_BYTES_MAX};
use super::slow_turns::{Step, Turn};
use crate::exit::Failure;
use crate::turn::{Environment, finish_work, turn};
use crate::{Node, NodeError};

impl Server {
    /// Waits for events, then runs one turn. Returns the signal that stops the node, if there was one.
    pub(super) fn turn(&mut self, events: &mut Events) -> Result<Option<Signal>, Failure> {
        self.take_events(events, self.until_next_turn(Instant::now()))?;
        let mut sockets = Sockets::new(self, events);
        turn(&mut sockets)?;
        let mut times = sockets.times;
        self.log.flush();
        times.end_step(Step::Files);
        if self.node.replica.must_wait_for_save(TURN_REQUEST_BYTES_MAX) {
            self.wait_for_save()?;
            times.end_step(Step::Sync);
        }
        self.slow_turns.add(times);
        Ok(self.signalled)
    }

    /// Drives the node until it has no work left and no save is running, without reading a socket.
    pub(super) fn finish_work(&mut self) -> Result<(), NodeError> {
        loop {
            finish_work(&mut Sockets::new(self, &mut Events::with_capacity(0)))?;
            if !self.node.store().is_syncing() {
                return Ok(());
            }
            self.wait_for_save()?;
        }
    }

    /// The writer still wakes the next poll.
    fn wait_for_save(&mut self) -> Result<(), NodeError> {
        self.is_woken = true;
        Ok(self.node.replica.store.wait_for_background()?)
    }
}

/// The server during one turn.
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
    type Error = Failure;

    fn node(&mut self) -> &mut Node {
        &mut self.server.node
    }

    fn now_us(&self) -> u64 {
        self.server.clock.micros(self.now)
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

    fn catch_up(&mut self) -> Result<(), Failure> {
        for _ in 0..GAP_PASSES_MAX {
            self.server.take_events(self.events, Duration::ZERO)?;
            if self.server.network.queues(ListenerKind::Peer).ready.is_empty() {
                break;
            }
            self.now = Instant::now();
            self.read_peers();
        }
        self.server.links.reset_silence(self.now);
        Ok(())
    }

    fn read_clients(&mut self) -> Result<(), Failure> {
        // Clients that got their replies early in this turn may have sent new requests. These share the next sync or round of reads.
        if self.now.elapsed() >= POLL_AGAIN_AFTER {
            self.server.take_events(self.events, Duration::ZERO)?;
        }
        self.server.accept(self.now);
        self.server.read_ready(ListenerKind::Client, self.now);
        self.server.gather(self.events, self.now)?;
        self.times.end_step(Step::Clients);
        Ok(())
    }

    fn has_work(&mut self) -> bool {
        self.server.is_woken || self.server.node.has_work()
    }

    fn drive(&mut self) -> Result<(), NodeError> {
        self.server.is_woken = false;
        let Server { node, network, .. } = self.server;
        if node.store().is_syncing() {
            node.poll_save(network)?; // `drive` does this too, but there its time would count as applying
            self.times.end_step(Step::Files);
        }
        let synced_us = node.counters.blocking_syncs_us;
        node.drive(network)?;
        self.times.add(Step::Sync, Duration::from_micros(node.counters.blocking_syncs_us - synced_us));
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
        }
        self.server.close_ended(self.now);
        self.server.resume_replies();
        self.server.serve_links(self.now);
        self.times.end_step(Step::Send);
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use data::{SaveMode, SaveStatus};

    use super::*;
    use crate::fixture::request_write;
    use crate::server::turns::{greeted_client, in_flight, server};

    #[test]
    fn the_log_can_be_sealed_at_a_stop_during_a_background_save() {
        let dir = tempfile::tempdir().unwrap();
        let (mut server, mut events) = (server(dir.path()), Events::with_capacity(8));
        while !server.node.raft().is_leader() || server.node.has_work() {
            server.turn(&mut events).unwrap();
        }
        request_write(&mut server.node);
        // A sole voter would not choose this mode.
        let save = server.node.replica.raft.take_ready().save.unwrap();
        assert_eq!(server.node.replica.store.save_with(&save, SaveMode::Background).unwrap(), SaveStatus::Pending);

        server.finish_work().unwrap();
        assert!(server.node.store().needs_seal());
        assert_eq!(server.node.state().last_applied(), server.node.raft().log().last());
    }

    #[test]
    fn a_long_turn_reads_a_request_that_came_after_its_first_poll() {
        let dir = tempfile::tempdir().unwrap();
        let (mut server, mut events) = (server(dir.path()), Events::with_capacity(8));
        let (mut client, mut get) = (greeted_client(&mut server), Vec::new());
        let mut turn = Sockets::new(&mut server, &mut events);
        turn.read_clients().unwrap();

        wire::encode_request(1, &wire::Request::Get { key: b"k" }, &mut get);
        client.write_all(&get).unwrap();
        while in_flight(turn.server) != [1] {
            assert!(turn.now.elapsed() < Duration::from_secs(20), "the turn does not poll again");
            turn.read_clients().unwrap();
        }
    }
}
