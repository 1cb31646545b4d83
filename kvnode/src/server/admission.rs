//! Admission of new connections: accepting, TLS, the greeting and authentication.

pub(crate) mod accepting; // new connections, and the limit of their number
pub(crate) mod certificates; // TLS
pub(crate) mod credentials; // how clients show who they are
pub(crate) mod error_limits; // blocks addresses with many errors
pub(crate) mod greeting; // the first frame, in both directions
pub(crate) mod greeting_slots; // limits connections that have not greeted yet
pub(crate) mod listener; // accepting, even without file descriptors
