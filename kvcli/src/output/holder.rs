//! Formats the user and host that hold a lease or a lock.

use std::time::{Duration, SystemTime};

use cli::escape;
use documents::Start;

pub(crate) struct Holder {
    user: Option<String>,
    host: Option<String>,
    /// The time since when the lease, or the place in a lock's queue, has existed, in UTC by this
    /// machine's clock.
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

    /// Returns the holder's fields in JSON output.
    pub(crate) fn document(self) -> documents::Holder {
        documents::Holder { user: self.user, host: self.host, start: Start::Since(self.since) }
    }

    /// Formats the holder for the end of a sentence: `, by ann, from 10.0.0.7, since ...`.
    pub(crate) fn in_words(&self) -> String {
        ["by", "from", "since"]
            .into_iter()
            .zip(self.cells())
            .filter(|(_, cell)| cell != "-")
            .map(|(word, cell)| format!(", {word} {cell}"))
            .collect()
    }

    /// Returns the table cells for user, host and start time, with `-` for a missing one.
    pub(crate) fn cells(&self) -> [String; 3] {
        [&self.user, &self.host, &self.since]
            .map(|cell| escape(cell.as_deref().unwrap_or("-").as_bytes()))
    }
}
