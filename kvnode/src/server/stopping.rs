//! A planned stop on real sockets. The node decides how long it hands over, repairs and waits for
//! writes. This module finds the requests that clients have already sent, and closes connections
//! so that no reply is lost.

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, Instant};

use mio::Events;
use node::{ClientId, Outbox as _, StopStatus};
use wire::Reply;

use super::connection::{Client, Connection, ConnectionKey, ConnectionState, ListenerKind};
use super::limits::{STOP_FLUSH_MAX, STOP_NEXT_REQUEST_MAX, STOP_STALLED_MAX};
use super::network::client_id;
use super::notify::{self, StopExtension};
use super::{CLIENT_LISTENER, HTTP_LISTENER, Halt, Server};

/// The clients of the native protocol whose requests from before the stop have all been read, each
/// with the time of its last one.
type Dismissed = BTreeMap<ConnectionKey, Instant>;

impl Server {
    /// Stops the node: answers the requests that it has received, closes the connections, and marks
    /// the log as completely synced for the next start.
    pub(super) fn stop(mut self, events: &mut Events) -> Result<(), Halt> {
        notify::stopping();
        self.drain(events)?;
        self.finish_work()?;
        self.node.abandon_writes();
        self.finish_work()?;
        self.abandon_http_requests();
        self.send_last_replies(events)?;
        self.finish_work()?;
        self.node.requests.audit.skip_to(raft::Index(u64::MAX));
        self.finish_work()?;
        self.close_clients(events)?;
        let audit = self.network.audit.take();
        // The rest waits for disks. If they stall, peers must not take this node for a silent one.
        drop((self.listeners, self.network));
        if let Some(audit) = audit {
            audit.finish();
        }
        Ok(self.node.seal()?)
    }

    /// Runs turns until the node, its clients and its stopping peers have nothing left to wait for,
    /// or the stop times out.
    fn drain(&mut self, events: &mut Events) -> Result<(), Halt> {
        let mut extension = StopExtension::default();
        let mut dismissed = Dismissed::new();
        loop {
            // Only a poll shows what has arrived during the last turn.
            self.take_events(events, Duration::ZERO)?;
            let now = Instant::now();
            if self.is_draining {
                self.close_listeners(now);
                self.dismiss_clients(&mut dismissed);
            }
            let awaits_clients = !self.is_draining || self.awaits_clients(now);
            match self.node.advance_stop(self.served_clients(&dismissed), awaits_clients) {
                StopStatus::Repairing => extension.renew(now),
                // The service manager ends a stalled repair once the last extension has run out.
                StopStatus::RepairStalled | StopStatus::HandingOver => {}
                _ if !self.is_draining => {
                    self.is_draining = true;
                    continue;
                }
                StopStatus::Draining | StopStatus::AwaitingPeers => {}
                StopStatus::Drained | StopStatus::TimedOut => return Ok(()),
            }
            self.turn(events)?;
        }
    }

    /// Accepts the waiting clients, and then lets the kernel refuse new ones, which tells them that
    /// nothing was done. A listener with more clients than one turn accepts stays open for now.
    fn close_listeners(&mut self, now: Instant) {
        self.accept(now);
        for token in [CLIENT_LISTENER, HTTP_LISTENER] {
            if let Some(listener) = self.listeners.get_mut(token.0)
                && !listener.pending
            {
                listener.close(self.poll.registry());
            }
        }
    }

    /// Ends the service for the clients whose requests have all been read. One that speaks HTTP is
    /// told with its response that the connection closes. The others are added to `dismissed`, and
    /// their connections close right after a later request has been turned away, which is when they
    /// are least likely to send another.
    fn dismiss_clients(&mut self, dismissed: &mut Dismissed) {
        for key in self.client_keys(|connection| !connection.has_unread_input()) {
            let Some(Connection { stream, state: ConnectionState::Client(client), .. }) =
                self.network.get_mut(key)
            else {
                continue;
            };
            match &mut client.http {
                Some(exchange) if client.in_flight > 0 => exchange.make_last(),
                Some(_) => {}
                None => {
                    let has_sent_more =
                        *dismissed.entry(key).or_insert(stream.received) < stream.received;
                    if has_sent_more && client.in_flight == 0 && !stream.is_unsent() {
                        self.node.client_gone(client_id(key));
                        self.network.linger(key);
                    }
                }
            }
        }
    }

    /// Returns the clients whose requests the node must still serve. HTTP clients cannot be sent to
    /// another node, so they are served until their connection closes.
    fn served_clients(&self, dismissed: &Dismissed) -> BTreeSet<ClientId> {
        let keys = self.client_keys(|connection| !is_http_watch(connection));
        keys.into_iter().filter(|key| !dismissed.contains_key(key)).map(client_id).collect()
    }

    fn client_keys(&self, is_wanted: impl Fn(&Connection) -> bool) -> Vec<ConnectionKey> {
        let clients =
            self.network.iter().filter(|(_, connection)| connection.kind() == ListenerKind::Client);
        clients.filter(|(_, connection)| is_wanted(connection)).map(|(key, _)| key).collect()
    }

    fn awaits_clients(&self, now: Instant) -> bool {
        self.has_more_to_accept
            || !self.client_keys(|connection| is_awaited(connection, now)).is_empty()
    }

    /// Answers the HTTP requests that are still open after the node has given up on its writes.
    fn abandon_http_requests(&mut self) {
        let stopping = Reply::Unavailable { message: format!("{} is stopping", self.name) };
        // Only of these is it known that the node does not work on them.
        let between_attempts = BTreeSet::from_iter(std::mem::take(&mut self.network.retries));
        for key in self.client_keys(|_| true) {
            let Some(Client { http: Some(exchange), in_flight: 1.., .. }) =
                self.network.client(key)
            else {
                continue;
            };
            if between_attempts.contains(&key) || exchange.is_endless() {
                exchange.closes = true;
                self.network.reply(client_id(key), 0, &stopping);
            } else {
                self.network.time_out_request(key);
            }
        }
    }

    /// Runs turns for a short while, until the requests that are still unread have been refused and
    /// all replies are sent.
    fn send_last_replies(&mut self, events: &mut Events) -> Result<(), Halt> {
        let until = Instant::now() + STOP_FLUSH_MAX;
        let is_unfinished = |connection: &Connection| {
            matches!(connection.state, ConnectionState::Client(_))
                && (connection.has_unread_input() || connection.stream.is_unsent())
        };
        while !self.client_keys(is_unfinished).is_empty() && Instant::now() < until {
            self.turn(events)?;
            self.abandon_http_requests();
        }
        Ok(())
    }

    /// Closes the connections of clients. Their input is read first: closing with unread input
    /// would send a reset, and drop the replies that the kernel has not sent yet.
    fn close_clients(&mut self, events: &mut Events) -> Result<(), Halt> {
        self.network.slice = Duration::MAX;
        self.network.flush_all();
        self.take_events(events, Duration::ZERO)?;
        let until = Instant::now() + STOP_FLUSH_MAX;
        for key in self.client_keys(|_| true) {
            let Some(mut connection) = self.network.remove(key) else { continue };
            connection.stream.finish();
            connection.stream.input = wire::FrameBuffer::new(0);
            while connection.stream.readable
                && Instant::now() < until
                && connection.drop_input().is_ok()
            {}
        }
        Ok(())
    }
}

fn is_http_watch(connection: &Connection) -> bool {
    matches!(
        &connection.state,
        ConnectionState::Client(Client { http: Some(exchange), .. }) if exchange.is_endless()
    )
}

/// Returns whether a stopping node must keep this client's connection open, because a request or a
/// reply is under way, or a request is about to come.
fn is_awaited(connection: &Connection, now: Instant) -> bool {
    let is_within = |since: Instant, max: Duration| now.duration_since(since) < max;
    let client = match &connection.state {
        ConnectionState::Client(client) if !is_http_watch(connection) => client,
        ConnectionState::Handshaking { since } => return is_within(*since, STOP_NEXT_REQUEST_MAX),
        _ => return false,
    };
    if let Some(since) = connection.stream.output.waiting_since() {
        return is_within(since, STOP_STALLED_MAX);
    }
    if client.unfinished_since.is_some() && client.in_flight == 0 && !connection.stream.readable {
        return is_within(client.used, STOP_STALLED_MAX);
    }
    // Without this wait, the next request of a busy client would cross the closing of its
    // connection, and the client could not tell whether it has run.
    let may_send_more = is_within(client.used, STOP_NEXT_REQUEST_MAX);
    client.in_flight > 0
        || connection.has_unread_input()
        || connection.stream.is_unsent()
        || may_send_more
}
