//! Looks up names without blocking the loop. The system's resolver blocks, so each lookup runs on a
//! thread of its own. A node with literal addresses never starts one.

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::mpsc::{Receiver, Sender, channel};

use mio::Waker;
use wire::address::Address;

pub(crate) struct Resolved {
    pub(crate) address: Address,
    /// The socket addresses that `address` resolves to, or the error message of the lookup.
    pub(crate) outcome: Result<Vec<SocketAddr>, String>,
}

pub(crate) struct Resolver {
    waker: Arc<Waker>,
    sender: Sender<Resolved>,
    receiver: Receiver<Resolved>,
}

impl Resolver {
    /// Creates a resolver. `waker` wakes the poll when a lookup has finished.
    pub(crate) fn new(waker: Waker) -> Resolver {
        let (sender, receiver) = channel();
        Resolver { waker: Arc::new(waker), sender, receiver }
    }

    /// Starts a lookup. `take` returns its outcome later, even if it could not be started.
    pub(crate) fn ask(&self, address: &Address) {
        let sender = self.sender.clone();
        let waker = Arc::clone(&self.waker);
        let finish = move |address, outcome| {
            // The receiver may be gone when the node stops.
            let _ = sender.send(Resolved { address, outcome });
            let _ = waker.wake();
        };
        let lookup = {
            let finish = finish.clone();
            let address = address.clone();
            move || finish(address.clone(), tls::look_up_all(&address))
        };
        let thread = std::thread::Builder::new().name("resolver".to_owned()).stack_size(256 << 10);
        if let Err(error) = thread.spawn(lookup) {
            finish(address.clone(), Err(format!("cannot start a thread for the lookup: {error}")));
        }
    }

    pub(crate) fn take(&self) -> Option<Resolved> {
        self.receiver.try_recv().ok()
    }
}
