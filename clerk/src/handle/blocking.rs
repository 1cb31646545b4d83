//! Waits for a future on the calling thread. Each operation is written once, as a future.

use std::pin::pin;
use std::sync::Arc;
use std::task::{Context, Poll, Wake, Waker};
use std::thread::{self, Thread};
use std::time::{Duration, Instant};

/// Gives each listed method of `Clerk` a body that waits for the `AsyncClerk` method of that name.
macro_rules! blocking_methods {
    ($(
        $(#[$doc:meta])*
        pub fn $name:ident(&self $(, $argument:ident: $type:ty)* $(,)?) -> $output:ty;
    )*) => {$(
        $(#[$doc])*
        pub fn $name(&self $(, $argument: $type)*) -> $output {
            $crate::handle::blocking::block_on(self.0.$name($($argument),*))
        }
    )*};
}
pub(crate) use blocking_methods;

pub(crate) fn block_on<T>(future: impl Future<Output = T>) -> T {
    block_within(Duration::MAX, future).expect("the wait has no end")
}

/// Blocks on a future for at most `wait`. Returns `None` if it is not ready by then.
pub(crate) fn block_within<T>(wait: Duration, future: impl Future<Output = T>) -> Option<T> {
    let waker = Waker::from(Arc::new(Unpark(thread::current())));
    let mut future = pin!(future);
    let until = Instant::now().checked_add(wait);
    loop {
        if let Poll::Ready(output) = future.as_mut().poll(&mut Context::from_waker(&waker)) {
            return Some(output);
        }
        match until {
            Some(until) => thread::park_timeout(until.checked_duration_since(Instant::now())?),
            None => thread::park(),
        }
    }
}

struct Unpark(Thread);

impl Wake for Unpark {
    fn wake(self: Arc<Self>) {
        self.0.unpark();
    }
}
