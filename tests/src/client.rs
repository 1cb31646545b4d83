//! A wrapper around `Clerk` that reduces its errors to *not done* and *unknown*.

use std::time::Duration;

use clerk::{Clerk, ClerkError, Options};

/// The outcome of a failed request, with its message. The test panics on other errors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failed {
    /// The request did not take effect, and never will.
    NotDone(String),
    /// The write may have taken effect, or may still do so.
    Unknown(String),
}

/// A client of one cluster.
pub struct Client(Clerk);

impl Client {
    /// Creates a client for the comma-separated `endpoints`, with `timeout` for every request.
    ///
    /// # Panics
    ///
    /// Panics if an endpoint is invalid.
    pub fn new(endpoints: &str, timeout: Duration) -> Client {
        Client::with_options(endpoints, Options::default().with_timeout(timeout))
    }

    /// Creates a client with `options` for the comma-separated `endpoints`.
    ///
    /// # Panics
    ///
    /// Panics if an endpoint is invalid.
    pub fn with_options(endpoints: &str, options: Options) -> Client {
        Client(Clerk::new(endpoints.split(','), options).expect("a clerk"))
    }

    /// Appends `value` to `key`, and returns the key's new version.
    ///
    /// # Errors
    ///
    /// Returns [`Failed`] if the write was not done, or if its outcome is unknown.
    ///
    /// # Panics
    ///
    /// Panics on any other error, such as a denied or invalid request.
    pub fn append(&mut self, key: &str, value: &str) -> Result<u64, Failed> {
        self.0.append(key, value).map(|written| written.version).map_err(failed)
    }

    /// Sets `key` to `value`, and returns the key's new version.
    ///
    /// # Errors
    ///
    /// Returns [`Failed`] if the write was not done, or if its outcome is unknown.
    ///
    /// # Panics
    ///
    /// Panics on any other error, such as a denied or invalid request.
    pub fn put(&mut self, key: &str, value: impl AsRef<[u8]>) -> Result<u64, Failed> {
        self.0.put(key, value).map(|written| written.version).map_err(failed)
    }

    /// Returns the value of `key`, or `None` if it does not exist.
    ///
    /// # Errors
    ///
    /// Returns [`Failed::NotDone`] if the cluster does not serve the read in time.
    ///
    /// # Panics
    ///
    /// Panics on any other error, such as a denied or invalid request.
    pub fn get(&mut self, key: &str) -> Result<Option<Vec<u8>>, Failed> {
        self.0.get(key).map(|reading| reading.record.map(|value| value.value)).map_err(failed)
    }
}

fn failed(error: ClerkError) -> Failed {
    match error {
        ClerkError::NotDone { .. }
        | ClerkError::ScanLost { .. }
        | ClerkError::Conflict { .. }
        | ClerkError::BufferLost { .. } => Failed::NotDone(error.to_string()),
        ClerkError::Unknown { .. } => Failed::Unknown(error.to_string()),
        _ => panic!("{error}"),
    }
}
