//! The JSON forms of changes: the events of a watch or a history, and the deletion of a prefix.

use raft::Index;
use serde::Serialize;

use crate::Pair;

/// An event of a watch or a history. Events without a key mark the start and end of the list of
/// existing keys.
#[derive(Default, Serialize)]
pub struct Event<'a> {
    event: &'static str,
    #[serde(flatten)]
    pair: Option<Pair<'a>>,
    #[serde(skip_serializing_if = "Option::is_none")]
    version: Option<u64>,
    position: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    age_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    time_ms: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    user: Option<&'a str>,
}

impl<'a> Event<'a> {
    pub fn new(event: &'static str, position: Index) -> Event<'a> {
        Event { event, position: position.0, ..Event::default() }
    }

    pub fn dated(self, age_ms: Option<u64>, time_ms: Option<u64>) -> Event<'a> {
        Event { age_ms, time_ms, ..self }
    }

    pub fn by(self, user: Option<&'a str>) -> Event<'a> {
        Event { user, ..self }
    }

    pub fn of_key(self, pair: Pair<'a>, version: u64) -> Event<'a> {
        Event { pair: Some(pair), version: Some(version), ..self }
    }
}

/// The result of deleting a prefix.
#[derive(Serialize)]
pub struct Deleted {
    pub deleted: u64,
    /// The number of matching keys, even in a dry run. Only `kvcli` reports it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keys: Option<u64>,
    pub position: u64,
    /// Whether the key history has the deleted keys, so that `revert` can restore them. Missing if
    /// that is not known.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub revertible: Option<bool>,
}
