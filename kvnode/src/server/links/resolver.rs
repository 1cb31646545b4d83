//! Looks up names without blocking the loop. The system's resolver blocks, so each lookup runs on a
//! thread of its own, one at a time. A node with literal addresses never starts one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use mio::Waker;
use wire::address::Address;

pub(crate) struct Resolved {
    pub(crate) address: Address,
    /// The first address found, or an error.
    pub(crate) outcome: Result<SocketAddr, String>,
}

pub(crate) struct Resolver {
    waker: Arc<Waker>,
    sender: Sender<Resolved>,
    receiver: Receiver<Resolved>,
    busy: bool,
}

impl Resolver {
    /// `waker` wakes the poll when a lookup has finished.
    pub(crate) fn new(waker: Waker) -> Resolver {
        let (sender, receiver) = channel();
        Resolver { waker: Arc::new(waker), sender, receiver, busy: false }
    }

    /// Starts a lookup, unless one is running: then call it again later.
    pub(crate) fn ask(&mut self, address: &Address) {
        if self.busy {
            return;
        }
        let (address, sender, waker) =
            (address.clone(), self.sender.clone(), Arc::clone(&self.waker));
        let lookup = move || {
            let outcome = tls::look_up(&address);
            // The receiver may be gone when the node stops.
            let _ = sender.send(Resolved { address, outcome });
            let _ = waker.wake();
        };
        // If no thread can be started, the next dial asks again.
        self.busy = std::thread::Builder::new()
            .name("resolver".to_owned())
            .stack_size(256 << 10)
            .spawn(lookup)
            .is_ok();
    }

    pub(crate) fn take(&mut self) -> Option<Resolved> {
        let resolved = self.receiver.try_recv().ok()?;
        self.busy = false;
        Some(resolved)
    }
}
