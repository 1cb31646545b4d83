//! One node of a deployed cluster, and the connection to the chaos agent on its host.

use std::net::{IpAddr, SocketAddr, UdpSocket};

use serde::de::DeserializeOwned;

use super::file::{ClusterFile, Entry};
use super::session::Session;
use crate::agent::node::Locator;
use crate::agent::{Greeting, Inspection, PROTOCOL, Request, look_up};
use crate::exit::{Exit, Failure};

/// A deployed node: its entry in the cluster file, the connection to the agent on its host, and its
/// last known state.
pub(super) struct Host {
    pub(super) entry: Entry,
    /// The command that starts the node's agent, or `None` if the node is on another machine and
    /// its entry has no `run` command.
    command: Option<Vec<String>>,
    greeting: Greeting,
    connection: Connection,
    /// The `chaos heal` command line that the error message about a lost host suggests.
    heal_command: String,
    /// The node's address for its peers, as the cluster's member list has it.
    pub(super) peer_addr: Option<String>,
    /// Whether `Deployed::verify` has confirmed that the agent runs on this node's host.
    pub(super) is_verified: bool,
    /// The node's process and faults, as the agent last reported them.
    pub(super) inspection: Inspection,
}

enum Connection {
    None,
    /// The greeting has been sent, but its reply has not been read yet.
    Opening(Session),
    Open(Session),
    /// The connection has failed. Requests return this failure until `Host::retry` is called,
    /// because each attempt to reconnect could take long.
    Failed(Failure),
}

impl Host {
    /// Creates a `Host` for each node in the cluster file, without connecting to any.
    pub(super) fn all_of(file: &ClusterFile) -> Vec<Host> {
        let addresses_of =
            |entry: &Entry| Vec::from_iter(look_up(&entry.client).iter().map(|it| it.ip()));
        let addresses = Vec::from_iter(file.entries.iter().map(addresses_of));
        let host = |(entry, own): (&Entry, &Vec<IpAddr>)| {
            let port = entry.client.rsplit(':').next().and_then(|port| port.parse().ok());
            let port = port.expect("the file is checked");
            let locator = Locator { port, own: own.clone(), others: addresses.concat() };
            let name = entry.name.clone();
            Host {
                entry: entry.clone(),
                command: agent_command(file, entry, own),
                greeting: Greeting {
                    protocol: PROTOCOL,
                    name,
                    locator,
                    start: entry.start.clone(),
                },
                connection: Connection::None,
                heal_command: format!("chaos heal {}", file.as_option()),
                peer_addr: None,
                is_verified: false,
                inspection: Inspection::default(),
            }
        };
        file.entries.iter().zip(&addresses).map(host).collect()
    }

    pub(super) fn name(&self) -> &str {
        &self.entry.name
    }

    /// Returns whether chaos can run commands on the host: it is this machine, or the node's entry
    /// has a `run` command.
    pub(super) fn has_access(&self) -> bool {
        self.command.is_some()
    }

    /// Returns why the connection to the host's agent has failed, or `None` if it has not.
    pub(super) fn failure(&self) -> Option<&Failure> {
        if let Connection::Failed(failure) = &self.connection { Some(failure) } else { None }
    }

    /// Returns how chaos reaches the host, for messages: the `run` command, such as `ssh db1 sudo`,
    /// or `this machine`.
    pub(super) fn way(&self) -> String {
        match &self.entry.run[..] {
            [] => "this machine".into(),
            words => cli::words::join(words.iter().map(AsRef::as_ref)),
        }
    }

    /// Returns whether the node ran, and was not paused, when it was last inspected.
    pub(super) fn is_running(&self) -> bool {
        self.inspection.process.as_ref().is_some_and(|node| !node.is_paused)
    }

    /// Returns whether the node had no process when its host was last inspected.
    pub(super) fn is_down(&self) -> bool {
        self.has_access() && self.inspection.process.is_none()
    }

    /// Returns the socket addresses to which the node's `client` address in the cluster file
    /// resolves.
    pub(super) fn usual_listeners(&self) -> Vec<SocketAddr> {
        let Locator { port, own, .. } = &self.greeting.locator;
        own.iter().map(|address| SocketAddr::new(*address, *port)).collect()
    }

    /// Returns the error which says that the node is on another machine and needs a `run` command.
    pub(super) fn no_access(&self) -> Failure {
        Exit::Unsupported.with_message(format!(
            "{} is not on this machine: give its entry a command such as run = \"ssh HOST sudo\"",
            self.name()
        ))
    }

    /// Sends a request to the host's agent, starting the agent first if necessary. `receive`
    /// returns the reply or the error.
    pub(super) fn send(&mut self, request: &Request) {
        if let Connection::None = self.connection {
            self.connection = match self.command.as_deref().map(Session::start) {
                None => Connection::Failed(self.no_access()),
                Some(Err(error)) if self.is_verified => {
                    Connection::Failed(self.lost(&error.to_string()))
                }
                Some(Err(error)) => {
                    let failure = Exit::Io.with_message(format!(
                        "cannot start its command on this machine: {error}. Check that TMPDIR can \
                         be written, and that setsid is installed"
                    ));
                    Connection::Failed(self.named(&failure))
                }
                Some(Ok(session)) => {
                    session.send(&self.greeting);
                    Connection::Opening(session)
                }
            };
        }
        if let Connection::Opening(session) | Connection::Open(session) = &self.connection {
            session.send(request);
        }
    }

    /// Waits for the reply to the request that was sent. An error names the node.
    pub(super) fn receive<T: DeserializeOwned>(&mut self) -> Result<T, Failure> {
        self.connection = match std::mem::replace(&mut self.connection, Connection::None) {
            Connection::Opening(mut session) => match session.receive() {
                Ok(Ok(_)) => Connection::Open(session),
                Ok(Err(refusal)) => Connection::Failed(self.named(&refusal)),
                Err(why) => Connection::Failed(self.unreachable(&why)),
            },
            other => other,
        };
        let reply = match &mut self.connection {
            Connection::Open(session) => session.receive(),
            Connection::Failed(failure) => return Err(failure.clone()),
            Connection::None | Connection::Opening(_) => unreachable!("no request was sent"),
        };
        let value =
            reply.map_err(|why| self.lose(&why))?.map_err(|refusal| self.named(&refusal))?;
        serde_json::from_value(value).map_err(|error| self.lose(&format!("a bad reply: {error}")))
    }

    pub(super) fn ask<T: DeserializeOwned>(&mut self, request: &Request) -> Result<T, Failure> {
        self.send(request);
        self.receive()
    }

    /// Fails if the connection to the host has failed, or if its agent has stopped sending
    /// heartbeats.
    pub(super) fn check_alive(&mut self) -> Result<(), Failure> {
        match &self.connection {
            // The request fails, and finds the cause.
            Connection::Open(session) if !session.is_alive() => {
                self.ask::<Inspection>(&Request::Inspect).map(drop)
            }
            Connection::Failed(failure) => Err(failure.clone()),
            _ => Ok(()),
        }
    }

    /// Forgets a failed connection, so that the next request connects again.
    pub(super) fn retry(&mut self) {
        if let Connection::Failed(_) = self.connection {
            self.connection = Connection::None;
        }
    }

    fn named(&self, failure: &Failure) -> Failure {
        failure.exit.with_message(format!("{} ({}): {failure}", self.name(), self.way()))
    }

    fn unreachable(&self, why: &str) -> Failure {
        if self.is_verified {
            return self.lost(why);
        }
        self.named(&Exit::Io.with_message(format!("cannot run chaos on its host: {why}. Check its `run`, and that chaos is installed there")))
    }

    fn lose(&mut self, why: &str) -> Failure {
        let failure = self.lost(why);
        self.connection = Connection::Failed(failure.clone());
        failure
    }

    fn lost(&self, why: &str) -> Failure {
        self.named(&Exit::Late.with_message(format!(
            "its host is lost: {why}. Any fault there ends at its deadline. To end it sooner, run \
             `{}` when the host is back, or `chaos heal --this-host` on it",
            self.heal_command
        )))
    }
}

/// Returns the command that starts the agent for `entry`. Returns `None` if the entry has no `run`
/// command and none of the node's `addresses` belongs to this machine.
fn agent_command(file: &ClusterFile, entry: &Entry, addresses: &[IpAddr]) -> Option<Vec<String>> {
    let is_ours = |address: &IpAddr| UdpSocket::bind((*address, 0)).is_ok();
    let program = match entry.run[..] {
        [] if addresses.iter().any(is_ours) => format!("/proc/{}/exe", std::process::id()),
        [] => return None,
        _ => file.chaos.clone(),
    };
    Some([entry.run.clone(), vec![program, "internal".into(), "agent".into()]].concat())
}
