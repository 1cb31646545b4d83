//! Who holds a lease or a claim, in lists.

use std::time::{Duration, SystemTime};

use serde::Serialize;

use crate::output::escape::escape;

#[derive(Serialize)]
pub(crate) struct Holder {
    user: Option<String>,
    host: Option<String>,
    /// By the clock of this machine, in UTC.
    since: Option<String>,
}

impl Holder {
    pub(crate) fn of<T>(listed: &clerk::Listed<T>) -> Holder {
        let since = |age: Duration| {
            humantime::format_rfc3339_seconds((SystemTime::now() - age).max(SystemTime::UNIX_EPOCH))
                .to_string()
        };
        Holder {
            user: listed.user.clone(),
            host: listed.host.clone(),
            since: listed.age.map(since),
        }
    }

    /// For the end of a sentence: `, by ann, from 10.0.0.7, since ...`.
    pub(crate) fn in_words(&self) -> String {
        ["by", "from", "since"]
            .into_iter()
            .zip(self.cells())
            .filter(|(_, cell)| cell != "-")
            .map(|(word, cell)| format!(", {word} {cell}"))
            .collect()
    }

    /// User, host and since when. `-`: there is none, or it is not known.
    pub(crate) fn cells(&self) -> [String; 3] {
        [&self.user, &self.host, &self.since]
            .map(|cell| escape(cell.as_deref().unwrap_or("-").as_bytes()))
    }
}
