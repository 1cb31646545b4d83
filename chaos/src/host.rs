//! The hosts of a run: its own network namespaces, connected so that any link between two of them
//! can have faults.
//!
//! `namespaces` creates them, `processes` is the one thread that starts processes in them, and
//! `network` connects the hosts with one of two backends: `fabric` switches packets itself (TUN
//! devices), `bridge` uses the kernel and its firewall. Everything ends with this process, in
//! whatever way it ends: namespaces are held by descriptors and processes, devices by descriptors,
//! and processes by the first one of their pid namespace, which ends with this process. The host's
//! own network is not changed.

pub(crate) mod bridge; // the kernel switches packets, iptables drops them
pub(crate) mod clock; // wrong clocks, with libfaketime
pub(crate) mod disk; // disks that are slow, stall or lose power
pub(crate) mod fabric; // our own switch, which also delays and reorders packets
pub(crate) mod link; // the policy and the counters of one link
pub(crate) mod namespaces;
pub(crate) mod network; // hosts, their addresses, the links between them
mod packet; // the parts of IP and TCP that a switch needs
pub(crate) mod processes; // the processes on the hosts
pub(crate) mod programs; // the programs that chaos runs, and where they are
mod switch; // the thread that forwards packets
mod transit; // packets in transit, and the faults of their links
pub(crate) mod tun; // a network interface whose other end is a descriptor
