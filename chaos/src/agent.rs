//! The agent: the part of chaos that runs on the host of a deployed node, as
//! `chaos internal agent`.
//!
//! The *controller*, which is the `chaos` command that the user runs, starts the agent with a
//! command such as `ssh db1 sudo`, and sends it requests on its standard input, one line of JSON
//! each. Names and addresses travel only in those lines, so no shell ever sees them. Both sides
//! send an empty line every second, by which each notices that the other is gone.
//!
//! An agent lives only as long as its connection. What must last longer belongs to the host: each
//! fault has a file in /run/chaos, and a process that undoes the fault at its deadline.

pub(crate) mod faults; // the faults of this host, and their deadlines
pub(crate) mod firewall; // rules for iptables
pub(crate) mod node; // the process of the node
pub(crate) mod sockets; // its listeners and connections

use std::io::{self, BufRead as _, Write as _};
use std::net::{IpAddr, SocketAddr, UdpSocket};
use std::sync::mpsc;
use std::time::Duration;

use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use wire::address::Address;

use self::faults::{Faults, Part, Report};
use self::node::{Locator, NodeProcess};
use crate::cluster::lock::Lock;
use crate::exit::{Exit, Failure, Reply};

/// The version of the protocol between `chaos` and its agents, which must be the same on both
/// sides.
pub(crate) const PROTOCOL: u32 = 1;
/// The interval between the empty lines that the agent sends to show that it is alive.
const HEARTBEAT: Duration = Duration::from_secs(1);
/// How long the agent waits for a line from the `chaos` that controls it before it exits. Exiting
/// releases the lock of [`Request::Claim`].
const SILENCE_MAX: Duration = Duration::from_secs(30);

/// The first message that `chaos` sends to an agent, which says what node the agent acts on.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Greeting {
    pub(crate) protocol: u32,
    /// The name of the node that this agent is for. A host with several nodes has one for each.
    pub(crate) name: String,
    pub(crate) locator: Locator,
    /// The command that starts the node. It is empty if systemd does that.
    pub(crate) start: Vec<String>,
}

/// A request from `chaos` to its agent on the host of a deployed node. The comment of each variant
/// ends with the type of the reply, if that has a value.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Request {
    /// Lock this node, so that no other `chaos` command can inject faults into it.
    Claim,
    /// Release the lock that `Claim` has taken.
    Release,
    /// Describe the node's process and faults: [`Inspection`].
    Inspect,
    /// List the addresses from which clients are connected to the node, or `None` if it is not
    /// running: `Option<Vec<SocketAddr>>`.
    Clients,
    /// Find the routes to these addresses, each `HOST:PORT`: `Vec<Vec<Route>>`.
    Routes(Vec<String>),
    /// Inject a fault on this host, which undoes it by itself at the deadline: [`Report`].
    Begin(Part),
    /// Undo the fault that `token` identifies on this host, unless it is over: `Option<Report>`,
    /// which is `None` if the host knows no such fault.
    End { token: u64 },
    /// Mark the fault that `token` identifies as verified to be healed. With `forget`, also delete
    /// its record, which is otherwise kept for the command that has injected the fault.
    Close { token: u64, forget: bool },
}

/// The reply to [`Request::Inspect`]: a node's process, if it is running, and its faults.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct Inspection {
    pub(crate) process: Option<NodeProcess>,
    /// The faults that are active, or have ended lately.
    pub(crate) faults: Vec<Report>,
}

/// An IP address to which a name resolves on the agent's host (`to`), and the source address from
/// which that host connects to it (`from`).
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Route {
    pub(crate) to: IpAddr,
    pub(crate) from: IpAddr,
}

struct Agent {
    greeting: Greeting,
    faults: Faults,
    claim: Option<Lock>,
}

/// Runs the agent: answers the requests on standard input until that is closed, or stays silent for
/// `SILENCE_MAX`.
pub(crate) fn serve() -> Result<Exit, Failure> {
    // A login script may have printed half a line.
    writeln!(io::stdout())?;
    let (sender, lines) = mpsc::channel();
    // A thread reads, because a read of standard input has no timeout.
    std::thread::spawn(move || {
        io::stdin().lock().lines().map_while(Result::ok).try_for_each(|line| sender.send(line))
    });
    // Another sends the heartbeats, which must go on while a request waits for a node to start.
    std::thread::spawn(|| {
        while writeln!(io::stdout()).is_ok() {
            // sleeps because a heartbeat is due at fixed times
            std::thread::sleep(HEARTBEAT);
        }
    });
    let mut agent = None;
    while let Ok(line) = lines.recv_timeout(SILENCE_MAX) {
        let outcome = match &mut agent {
            _ if line.is_empty() => continue,
            None => Agent::open(&line).map(|opened| agent = Some(opened)).map(|()| Value::Null),
            Some(agent) => agent.answer(&line),
        };
        writeln!(io::stdout(), "{}", json!(Reply::of(outcome)))?;
        if agent.is_none() {
            break;
        }
    }
    Ok(Exit::Passed)
}

impl Agent {
    fn open(line: &str) -> Result<Agent, Failure> {
        let greeting = serde_json::from_str::<Greeting>(line).ok();
        let greeting = greeting.filter(|it| it.protocol == PROTOCOL).ok_or_else(|| {
            Exit::Unsupported.with_message(format!(
                "its chaos has the version {}: use the same one on both machines",
                env!("CARGO_PKG_VERSION")
            ))
        })?;
        let faults = Faults::of_node(&greeting)?;
        Ok(Agent { greeting, faults, claim: None })
    }

    fn answer(&mut self, line: &str) -> Result<Value, Failure> {
        let request = serde_json::from_str(line).map_err(|why| Exit::Internal.with_message(why))?;
        let locator = &self.greeting.locator;
        Ok(match request {
            Request::Claim => {
                self.claim = Some(self.faults.claim()?);
                Value::Null
            }
            Request::Release => {
                self.claim = None;
                Value::Null
            }
            Request::Inspect => {
                json!(Inspection {
                    process: locator.describe(),
                    faults: self.faults.reports(locator.find().map(|it| it.listener))
                })
            }
            Request::Clients => json!(locator.clients()),
            Request::Routes(addresses) => {
                json!(Vec::from_iter(addresses.iter().map(|address| routes_to(address))))
            }
            Request::Begin(part) => json!(self.faults.begin(part, &self.greeting)?),
            Request::End { token } => json!(self.faults.end(token, &self.greeting.start)?),
            Request::Close { token, forget } => json!(self.faults.close(token, forget)?),
        })
    }
}

/// Returns the socket addresses of `HOST:PORT`, or none if it does not resolve.
pub(crate) fn look_up(address: &str) -> Vec<SocketAddr> {
    let Ok(address) = address.parse::<Address>() else { return Vec::new() };
    tls::look_up_all(&address).unwrap_or_default()
}

fn routes_to(address: &str) -> Vec<Route> {
    // Connecting a datagram socket sends nothing, but makes the kernel choose a source address.
    let route = |to: SocketAddr| {
        let any = if to.is_ipv4() { "0.0.0.0:0" } else { "[::]:0" };
        let socket = UdpSocket::bind(any).ok()?;
        socket.connect(to).ok()?;
        Some(Route { to: to.ip(), from: socket.local_addr().ok()?.ip() })
    };
    look_up(address).into_iter().filter_map(route).collect()
}
