//! The faults that the user has caused in the demo's nodes, and the commands that end them.
//!
//! The demo's HTTP server publishes this, so that the status page and `kvcli doctor` can advise
//! `\restart n3` where they would tell an operator to run `kvnode`.

use std::collections::BTreeSet;
use std::io::{self, Write as _};
use std::net::{SocketAddr, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::Duration;

use clerk::internal::Overview;
use serde::{Deserialize, Serialize};

/// The environment variable with the address of the demo's HTTP server.
pub(super) const VARIABLE: &str = "KVRAFT_DEMO";
/// How long `kvcli` waits for the demo's HTTP server when it asks for the active faults.
const ANSWER_WAIT_MAX: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(super) enum Fault {
    Down,
    Paused,
    CutOff,
}

impl Fault {
    pub(super) const ALL: [Fault; 3] = [Fault::Down, Fault::Paused, Fault::CutOff];

    /// Returns the state of a node with this fault, as in "n1 is paused".
    pub(super) fn state(self) -> &'static str {
        match self {
            Fault::Down => "down",
            Fault::Paused => "paused",
            Fault::CutOff => "cut off",
        }
    }

    /// Returns the command of the demo's shell that ends this fault on the node `name`.
    pub(super) fn cure(self, name: &str) -> String {
        match self {
            Fault::Down => format!(r"\restart {name}"),
            Fault::Paused => format!(r"\resume {name}"),
            Fault::CutOff => format!(r"\heal {name}"),
        }
    }
}

/// The set of active faults, each with the name of its node. The demo's shell changes the set, and
/// the threads of the relays and of the HTTP server read it. Clones share one set.
#[derive(Clone, Default)]
pub(super) struct Faults(Arc<Mutex<BTreeSet<(String, Fault)>>>);

impl Faults {
    pub(super) fn has(&self, name: &str, fault: Fault) -> bool {
        self.0.lock().expect("no holder panics").contains(&(name.to_owned(), fault))
    }

    pub(super) fn set(&self, name: &str, fault: Fault, is_present: bool) {
        let mut faults = self.0.lock().expect("no holder panics");
        match is_present {
            true => faults.insert((name.to_owned(), fault)),
            false => faults.remove(&(name.to_owned(), fault)),
        };
    }
}

/// An active fault of a node and how to end it, as the demo's HTTP server lists it at `/faults`.
#[derive(Serialize, Deserialize)]
pub(crate) struct Advice {
    pub(crate) name: String,
    /// The node's address for clients.
    address: String,
    state: String,
    /// The advice on how to end the fault, such as `type in the demo's shell: \heal n1`.
    pub(crate) next: String,
}

impl Advice {
    pub(super) fn new(name: &str, address: &str, fault: Fault) -> Advice {
        let state = fault.state().to_owned();
        let next = format!("type in the demo's shell: {}", fault.cure(name));
        Advice { name: name.to_owned(), address: address.to_owned(), state, next }
    }

    /// Fetches the active faults of the members in `overview` from the demo's HTTP server, whose
    /// address is in `KVRAFT_DEMO`. Returns an empty list if no demo answers, or if the members
    /// belong to another cluster.
    pub(crate) fn fetch(overview: &Overview) -> Vec<Advice> {
        let demo = std::env::var(VARIABLE).ok().and_then(|address| address.parse().ok());
        let mut all = demo.and_then(|demo| get_faults(demo).ok()).unwrap_or_default();
        all.retain(|advice| overview.rows.iter().any(|row| row.address == advice.address));
        all
    }
}

fn get_faults(demo: SocketAddr) -> io::Result<Vec<Advice>> {
    let mut stream = TcpStream::connect_timeout(&demo, ANSWER_WAIT_MAX)?;
    stream.set_read_timeout(Some(ANSWER_WAIT_MAX))?;
    stream.write_all(b"GET /faults HTTP/1.0\r\n\r\n")?;
    let response = io::read_to_string(stream)?;
    let (_, body) = response.split_once("\r\n\r\n").unwrap_or_default();
    Ok(serde_json::from_str(body)?)
}
