//! A Clerk with the outcomes that the tests distinguish.

use std::time::Duration;

use clerk::{Clerk, ClerkError, Options};

/// How a call failed. The test panics on other errors.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Failed {
    /// It did not happen and never will.
    NotDone(String),
    /// It may have happened, or may still happen.
    Unknown(String),
}

/// A client of one cluster.
pub struct Client(Clerk);

impl Client {
    /// With these endpoints, separated by commas, and this timeout for every call.
    pub fn new(endpoints: &str, timeout: Duration) -> Client {
        Client::with_options(endpoints, Options { timeout, ..Options::default() })
    }

    pub fn with_options(endpoints: &str, options: Options) -> Client {
        Client(Clerk::new(endpoints.split(','), options).expect("a clerk"))
    }

    /// Appends; the key's version afterwards.
    pub fn append(&mut self, key: &str, value: &str) -> Result<u64, Failed> {
        self.0.append(key, value).map(|written| written.version).map_err(failed)
    }

    /// Puts; the key's version afterwards.
    pub fn put(&mut self, key: &str, value: impl AsRef<[u8]>) -> Result<u64, Failed> {
        self.0.put(key, value).map(|written| written.version).map_err(failed)
    }

    pub fn get(&mut self, key: &str) -> Result<Option<Vec<u8>>, Failed> {
        self.0.get(key).map(|reading| reading.value.map(|value| value.value)).map_err(failed)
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
