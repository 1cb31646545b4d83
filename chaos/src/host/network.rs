//! Hosts, their addresses, and the links between them.
//!
//! Nodes have the addresses 10.117.0.1 and so on, clients 10.117.0.101 and so on. This process has
//! an address too, so that it can always query the nodes; its own links never have faults.

use std::io;
use std::net::Ipv4Addr;

use serde::Serialize;

use super::bridge::Bridge;
use super::fabric::Fabric;
use super::link::{Counters, LinkChange};
use super::namespaces::{Host, NetNs};
use super::programs;
use super::tun::Tun;
use crate::exit::{Exit, Failure};

/// The maximum number of nodes, and of clients.
pub(crate) const HOSTS_MAX: usize = 50;
/// The name of the interface on every host.
const INTERFACE: &str = "kv0";

/// The mechanism that connects hosts and injects network faults.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Serialize, clap::ValueEnum, strum::Display)]
#[strum(serialize_all = "lowercase")]
#[serde(rename_all = "lowercase")]
pub(crate) enum Backend {
    /// chaos forwards every packet itself, through TUN devices. Supports all faults.
    Tun,
    /// A kernel bridge with iptables rules. Does not support delay, jitter, duplicate, reorder and
    /// rate.
    Iptables,
}

/// All hosts and the links between them.
#[derive(Debug)]
pub(crate) struct Network {
    hosts: Vec<Host>,
    links: Links,
}

#[derive(Debug)]
enum Links {
    Fabric(Fabric),
    Bridge(Box<Bridge>),
}

impl Network {
    /// Creates the hosts. The calling thread must be in the run's own network namespace, which
    /// becomes the host `chaos`.
    ///
    /// # Errors
    ///
    /// `Exit::Unsupported` if a namespace or an interface cannot be created.
    ///
    /// # Panics
    ///
    /// If there are more than `HOSTS_MAX` nodes or clients.
    pub(crate) fn make(
        nodes: usize,
        clients: usize,
        backend: Backend,
        seed: u64,
    ) -> Result<Network, Failure> {
        assert!(nodes <= HOSTS_MAX && clients <= HOSTS_MAX);
        let cannot = |error: io::Error| {
            Exit::Unsupported.with_message(format!("cannot create a network namespace: {error}"))
        };
        let name = |prefix: &'static str| {
            move |(number, address)| (format!("{prefix}{}", number + 1), address)
        };
        let addresses = |first: u8| (first..).map(|last| Ipv4Addr::new(10, 117, 0, last));
        let named = (0..nodes)
            .zip(addresses(1))
            .map(name("n"))
            .chain((0..clients).zip(addresses(101)).map(name("c")));
        let named: Vec<(String, Ipv4Addr)> = named.collect();
        let own_address = Ipv4Addr::new(10, 117, 0, 254);

        let mut hosts = Vec::new();
        let links = match backend {
            Backend::Tun => {
                let mut ports = Vec::new();
                for (name, address) in named {
                    let (network, tun) =
                        NetNs::make(move || create_interface(address)).map_err(cannot)?;
                    ports.push((address, tun));
                    hosts.push(Host { name, address, network });
                }
                ports.push((own_address, create_interface(own_address).map_err(cannot)?));
                hosts.push(Host {
                    name: "chaos".to_owned(),
                    address: own_address,
                    network: NetNs::current().map_err(cannot)?,
                });
                Links::Fabric(Fabric::start(ports, seed)?)
            }
            Backend::Iptables => {
                Bridge::make(own_address).map_err(cannot)?;
                for (number, (name, address)) in named.into_iter().enumerate() {
                    let network = Bridge::attach(number, address).map_err(cannot)?;
                    hosts.push(Host { name, address, network });
                }
                hosts.push(Host {
                    name: "chaos".to_owned(),
                    address: own_address,
                    network: NetNs::current().map_err(cannot)?,
                });
                Links::Bridge(Box::new(Bridge::of(&hosts).map_err(cannot)?))
            }
        };
        Ok(Network { hosts, links })
    }

    /// Returns all hosts: nodes, clients, and `chaos` itself.
    pub(crate) fn hosts(&self) -> &[Host] {
        &self.hosts
    }

    /// Returns the index of the host with this name.
    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.hosts.iter().position(|host| host.name == name)
    }

    /// Replaces the policies of the links in `changes`, which say how packets are dropped or
    /// delayed.
    ///
    /// # Errors
    ///
    /// The backend does not support one of the policies, in which case none is set, or iptables
    /// fails.
    pub(crate) fn set(&mut self, changes: &[LinkChange]) -> Result<(), Failure> {
        match &mut self.links {
            Links::Fabric(fabric) => {
                fabric.set(changes);
                Ok(())
            }
            Links::Bridge(bridge) => bridge.set(&self.hosts, changes),
        }
    }

    /// Returns the packet counters from one host to another since the beginning.
    pub(crate) fn counters(&mut self, from: usize, to: usize) -> Result<Counters, Failure> {
        match &mut self.links {
            Links::Fabric(fabric) => Ok(fabric.counters(from, to)),
            Links::Bridge(bridge) => bridge.counters(&self.hosts, from, to),
        }
    }

    pub(crate) fn backend(&self) -> Backend {
        match self.links {
            Links::Fabric(_) => Backend::Tun,
            Links::Bridge(_) => Backend::Iptables,
        }
    }
}

/// Creates the interface of the host that the calling thread is in.
fn create_interface(address: Ipv4Addr) -> io::Result<Tun> {
    let tun = Tun::create(INTERFACE)?;
    // The queue holds some thousand packets: a busy machine must not look like a lossy network.
    programs::ip(&format!(
        "link set lo up\naddr add {address}/24 dev {INTERFACE}\nlink set {INTERFACE} mtu 1500 \
         txqueuelen 5000 up\n"
    ))?;
    Ok(tun)
}
