//! The lower layers of the client, for kvraft's own programs. **Any release may break them.**
//!
//! A [`Core`] decides which node to ask and which retry is safe, without I/O. A [`Transport`] gives
//! sockets to cores, and a [`Driver`] runs one core on the caller's thread. They send any
//! [`Request`], and return the node's reply in an [`Answer`]. The functions in [`requests`] build
//! requests that know the type of their result.

use std::time::Duration;

pub use crate::answer::{
    Answer, BackupPage, Cursor, FromAnswer, Identity, ListPage, Page, Records, WriteReply,
};
#[cfg(feature = "cache")]
pub use crate::cache::{DueRequest, Job, Upkeep};
pub use crate::core::{Action, ConnectionId, Core, CoreConfig, RequestNumber};
pub use crate::driver::Driver;
pub use crate::error::{effective, local};
use crate::handle::AsyncClerk;
pub use crate::handle::watch::WatchState;
pub use crate::handle::worker::Pending;
pub use crate::keep_alive::{KeepAlive, since_boot};
pub use crate::options::new_core;
pub use crate::overview::*;
pub use crate::request::{Request, TypedRequest};
pub use crate::resume_token::Purpose;
pub use crate::transport::reply_memory::ReplyMemory;
pub use crate::transport::{Finished, OnFinished, Transport, micros};
use crate::{Clerk, ClerkError, ResumeToken, Timeout};

/// A constructor for each kind of request, which fixes the type of its result.
pub mod requests {
    pub use crate::requests::*;
}

/// Converts a program's timeout option, whose default of five seconds stands for
/// [`Timeout::Adaptive`].
pub fn adaptive_if_default(timeout: Duration) -> Timeout {
    if timeout == Timeout::Adaptive.shortest() {
        Timeout::Adaptive
    } else {
        Timeout::Exact(timeout)
    }
}

/// This method needs the features `internals` and `async`, and any release may break it.
#[cfg(feature = "async")]
impl crate::EventLoop {
    /// Makes long replies wait for their turn in `memory`, which other event loops may share.
    pub fn limit_replies(&mut self, memory: ReplyMemory) {
        self.transport().reply_memory = Some(memory);
    }
}

/// These methods need the feature `internals`, and any release may break them.
impl Clerk {
    /// Starts any request without waiting for it. Concurrent requests take effect in any order. The
    /// answer to a write is `Ok` even if it has changed nothing: see [`effective`].
    pub fn submit(&self, request: Request, timeout: impl Into<Timeout>) -> Pending {
        self.0.start(request, None, timeout.into())
    }

    /// Repeats a write of unknown outcome, perhaps that of another process, so that it takes effect
    /// at most once. The result is [`ClerkError::Declined`] if the token belongs to another write.
    pub fn submit_resumed(
        &self,
        token: ResumeToken,
        request: Request,
        timeout: impl Into<Timeout>,
    ) -> Pending {
        self.0.start(request, Some(token), timeout.into())
    }

    /// Creates a [`Driver`] for the same cluster, with its own connections.
    ///
    /// # Errors
    /// As for [`Driver::new`].
    pub fn driver(&self) -> Result<Driver, ClerkError> {
        self.new_driver()
    }
}

/// This method needs the feature `internals`, and any release may break it.
impl AsyncClerk {
    /// Sends any request with this clerk's timeout, and returns its result. A write of unknown
    /// outcome is not kept for `settle`.
    ///
    /// # Errors
    /// Only [the common errors](Clerk#errors), and those of [`FromAnswer::from_answer`].
    pub async fn execute<T: FromAnswer>(&self, request: TypedRequest<T>) -> Result<T, ClerkError> {
        self.send(request).await
    }
}
