//! The switch: the packets of all hosts pass through this thread.

use std::cmp::Reverse;
use std::sync::Weak;
use std::time::{Duration, Instant};

use nix::poll::{PollFd, PollFlags, ppoll};
use nix::sys::time::TimeSpec;
use parking_lot::Mutex;

use super::packet;
use super::transit::{ImmediateAction, Links};
use super::tun::Tun;

/// The longest time that the forwarding thread waits for packets before it checks whether it must
/// exit.
const IDLE: Duration = Duration::from_millis(200);
/// The maximum number of packets that are read from one host before the others are served.
const BURST: usize = 32;
/// The maximum length of an IPv4 packet.
const PACKET_LEN_MAX: usize = 65_535;

pub(super) struct Switch {
    tuns: Vec<Tun>,
    buffer: Vec<u8>,
}

impl Switch {
    pub(super) fn new(tuns: Vec<Tun>) -> Switch {
        Switch { tuns, buffer: vec![0; PACKET_LEN_MAX] }
    }

    /// Forwards packets between the hosts until the owner of `watched` drops it.
    pub(super) fn work(&mut self, watched: &Weak<Mutex<Links>>) {
        let mut timeout = Duration::ZERO;
        loop {
            let ready = self.wait(timeout);
            let Some(links) = watched.upgrade() else { return };
            let mut links = links.lock();
            for from in ready {
                self.receive(from, &mut links);
            }
            let now = Instant::now();
            while let Some(flight) = links.land(now) {
                self.tuns[flight.to].send(&flight.packet);
            }
            // Another thread may release waiting packets in the meantime: they are noticed after
            // the idle time at the latest.
            timeout = links
                .flights
                .peek()
                .map_or(IDLE, |Reverse(first)| first.due.saturating_duration_since(now).min(IDLE));
        }
    }

    /// Waits for packets until the timeout; returns the hosts that have sent some.
    fn wait(&self, timeout: Duration) -> Vec<usize> {
        let mut descriptors: Vec<PollFd<'_>> =
            self.tuns.iter().map(|tun| PollFd::new(as_fd(tun), PollFlags::POLLIN)).collect();
        if ppoll(&mut descriptors, Some(TimeSpec::from_duration(timeout)), None).is_err() {
            return Vec::new(); // interrupted
        }
        let has_sent = |(number, descriptor): (usize, &PollFd<'_>)| {
            descriptor.any().unwrap_or(false).then_some(number)
        };
        descriptors.iter().enumerate().filter_map(has_sent).collect()
    }

    fn receive(&mut self, from: usize, links: &mut Links) {
        for _ in 0..BURST {
            let Ok(Some(len)) = self.tuns[from].receive(&mut self.buffer) else { return };
            let packet = &self.buffer[..len];
            let Some(address) = packet::destination(packet) else { continue };
            // Multicast and the like: no host uses it.
            let Some(to) = links.addresses.iter().position(|known| *known == address) else {
                continue;
            };
            match links.accept(from, to, packet, Instant::now()) {
                ImmediateAction::Nothing => {}
                ImmediateAction::Reset => {
                    let Some((back, forth)) = packet::resets(packet) else { continue };
                    self.tuns[from].send(&back);
                    if let Some(packet) = &forth {
                        self.tuns[to].send(packet);
                    }
                }
                ImmediateAction::Arrives { times } => {
                    for _ in 0..times {
                        self.tuns[to].send(packet);
                    }
                }
            }
        }
    }
}

fn as_fd(tun: &Tun) -> std::os::fd::BorrowedFd<'_> {
    std::os::fd::AsFd::as_fd(tun)
}
