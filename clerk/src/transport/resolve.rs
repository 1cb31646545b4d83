//! Looks up names without blocking. The system's resolver blocks, so each lookup runs on a
//! short-lived thread of its own, and one that hangs does not delay the others. A name is looked up
//! again for each connection. Its last addresses are used only if that fails or hangs.

use std::collections::BTreeMap;
use std::net::{SocketAddr, ToSocketAddrs as _};
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};
use std::time::{Duration, Instant};
use std::{io, thread};

use mio::Waker;
use wire::address::Address;

/// The time after which a lookup counts as hanging, so that the name's previous addresses are used.
const LOOKUP_WAIT: Duration = Duration::from_millis(250);
/// The stack size of a lookup's thread, which only calls the system's resolver.
const STACK_LEN: usize = 256 << 10;

pub(crate) enum Lookup {
    /// The addresses are known without waiting. There is at least one.
    Found(Vec<SocketAddr>),
    /// A lookup is running, and `finished` will return its result.
    Pending,
}

/// The result of a lookup, with the poll tokens of the sockets that wait for it.
pub(crate) struct Resolved {
    pub(crate) waiting: Vec<usize>,
    pub(crate) addresses: Result<Vec<SocketAddr>, String>,
}

pub(crate) struct Resolver {
    waker: Arc<Waker>,
    sender: Sender<(String, io::Result<Vec<SocketAddr>>)>,
    receiver: Receiver<(String, io::Result<Vec<SocketAddr>>)>,
    pending: BTreeMap<String, Running>,
    /// The last addresses of each name, and how often they were used.
    known: BTreeMap<String, Known>,
}

/// A lookup that has not finished.
struct Running {
    since: Instant,
    /// The poll tokens of the sockets that need the result.
    waiting: Vec<usize>,
}

/// The result of the last successful lookup of a name.
#[derive(Default)]
struct Known {
    addresses: Vec<SocketAddr>,
    /// The number of times that the addresses were handed out.
    uses: usize,
}

impl Resolver {
    /// Creates a resolver that wakes `waker` after every lookup.
    pub(crate) fn new(waker: Arc<Waker>) -> Resolver {
        let (sender, receiver) = channel();
        Resolver { waker, sender, receiver, pending: BTreeMap::new(), known: BTreeMap::new() }
    }

    pub(crate) fn look_up(&mut self, address: &str, socket: usize) -> Lookup {
        if let Ok(literal) = address.parse() {
            return Lookup::Found(vec![literal]);
        }
        if let Some(Running { since, .. }) = self.pending.get(address)
            && since.elapsed() >= LOOKUP_WAIT
            && let Some(addresses) = self.last_addresses(address)
        {
            return Lookup::Found(addresses);
        }
        if let Some(Running { waiting, .. }) = self.pending.get_mut(address) {
            waiting.push(socket);
            return Lookup::Pending;
        }
        let sender = self.sender.clone();
        let waker = Arc::clone(&self.waker);
        let name = address.to_string();
        let thread =
            thread::Builder::new().name("resolve".into()).stack_size(STACK_LEN).spawn(move || {
                let result = name
                    .parse::<Address>()
                    .map_err(io::Error::other)
                    .and_then(|address| (address.host_with_zone(), address.port).to_socket_addrs())
                    .map(Vec::from_iter);
                // The receiver may be gone.
                if sender.send((name, result)).is_ok() {
                    let _ = waker.wake();
                }
            });
        self.pending
            .insert(address.into(), Running { since: Instant::now(), waiting: vec![socket] });
        if let Err(error) = thread {
            let _ = self.sender.send((address.into(), Err(error)));
            let _ = self.waker.wake();
        }
        Lookup::Pending
    }

    /// Takes the results of the lookups that have finished.
    pub(crate) fn finished(&mut self) -> Vec<Resolved> {
        let mut all = Vec::new();
        while let Ok((name, result)) = self.receiver.try_recv() {
            let why = result.as_ref().map_or_else(without_code, |_| "it has no address".into());
            if let Some(found) = result.ok().filter(|found| !found.is_empty()) {
                self.known.entry(name.clone()).or_default().addresses = found;
            }
            let waiting =
                self.pending.remove(&name).map(|running| running.waiting).unwrap_or_default();
            all.push(Resolved { waiting, addresses: self.last_addresses(&name).ok_or(why) });
        }
        all
    }

    /// Returns the last known addresses of a name, rotated by one more place each time. The first
    /// address may be unreachable, so every attempt starts with another.
    fn last_addresses(&mut self, name: &str) -> Option<Vec<SocketAddr>> {
        let Known { addresses: known, uses } = self.known.get_mut(name)?;
        let mut addresses = known.clone();
        addresses.rotate_left(*uses % known.len());
        *uses += 1;
        Some(addresses)
    }
}

/// Formats an error for people: "connection refused" instead of "Connection refused (os error
/// 111)".
pub(crate) fn without_code(error: &io::Error) -> String {
    let text = error.to_string();
    let text = text.strip_prefix("failed to lookup address information: ").unwrap_or(&text);
    text.split(" (os error").next().unwrap_or(text).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_host_name_is_resolved_again_and_its_cached_address_is_used_only_if_that_fails() {
        let mut poll = mio::Poll::new().unwrap();
        let mut resolver =
            Resolver::new(Arc::new(Waker::new(poll.registry(), mio::Token(0)).unwrap()));
        let old = vec![SocketAddr::from(([192, 0, 2, 1], 1))];
        for (name, is_kept) in [("localhost:1", false), ("not a name", true)] {
            resolver.known.insert(name.into(), Known { addresses: old.clone(), uses: 0 });
            assert!(matches!(resolver.look_up(name, 1), Lookup::Pending));
            poll.poll(&mut mio::Events::with_capacity(1), None).unwrap();
            assert_eq!(resolver.finished().remove(0).addresses.unwrap() == old, is_kept, "{name}");
        }
    }
}
