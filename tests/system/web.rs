//! Tests of the HTTP API and the status page.

pub(crate) mod http; // `--listen-http`, with curl
mod key_browser; // the keys on the status page, in a real browser
mod keyed; // a write with an idempotency key runs once, also in a new cluster
mod proxies;
mod python; // the Python package
