//! Lets other threads end the loop's wait. A poll has only one waker, so they share it.

use std::io;
use std::sync::Arc;
use std::task::{Wake, Waker};

use mio::{Registry, Token};

pub(super) fn register(registry: &Registry, token: Token) -> io::Result<Waker> {
    Ok(Arc::new(PollWaker(mio::Waker::new(registry, token)?)).into())
}

struct PollWaker(mio::Waker);

impl Wake for PollWaker {
    fn wake(self: Arc<Self>) {
        self.0.wake().expect("an open eventfd can be written");
    }
}
