//! Connects all hosts through our own switch, and sets the policies of their links.
//!
//! A new policy takes effect between two packets, on all links at once. Random choices come from a
//! seed; the arrival times of packets do not.

use std::net::Ipv4Addr;
use std::sync::Arc;
use std::thread;
use std::time::Instant;

use parking_lot::Mutex;

use super::link::{Counters, LinkChange};
use super::switch::Switch;
use super::transit::Links;
use super::tun::Tun;
use crate::exit::{Exit, Failure};

/// The links between all hosts, and the switching thread, which ends when this is dropped.
#[derive(Debug)]
pub(crate) struct Fabric {
    links: Arc<Mutex<Links>>,
}

impl Fabric {
    /// Starts the thread that forwards packets between the TUN devices of these hosts.
    ///
    /// # Errors
    ///
    /// The thread cannot be started.
    pub(crate) fn start(ports: Vec<(Ipv4Addr, Tun)>, seed: u64) -> Result<Fabric, Failure> {
        let (addresses, tuns): (Vec<_>, Vec<_>) = ports.into_iter().unzip();
        let links = Arc::new(Mutex::new(Links::new(addresses, seed)));
        let watched = Arc::downgrade(&links);
        let switch = thread::Builder::new()
            .name("fabric".into())
            .spawn(move || Switch::new(tuns).work(&watched));
        switch.map_err(|error| {
            Exit::Unsupported.with_message(format!("cannot start the network: {error}"))
        })?;
        Ok(Fabric { links })
    }

    /// Replaces the faults (loss, delay and so on) of the links in `changes`, all at the same
    /// instant.
    pub(crate) fn set(&self, changes: &[LinkChange]) {
        let mut links = self.links.lock();
        let now = Instant::now();
        for LinkChange { from, to, policy } in changes {
            links.set(*from, *to, *policy, now);
        }
    }

    /// Returns the counters of a link since the beginning.
    pub(crate) fn counters(&self, from: usize, to: usize) -> Counters {
        self.links.lock().counters(from, to, Instant::now())
    }
}
