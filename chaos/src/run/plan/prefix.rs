//! The prefix below which a run keeps all its keys, so that it can share a cluster with others.

use std::io::Write as _;
use std::time::Duration;

use clerk::{ClerkError, Range};

use crate::cluster::health::Contact;
use crate::exit::{Exit, Failure};

/// The time limit of the requests that check and remove a prefix.
const TIMEOUT: Duration = Duration::from_secs(30);

/// A guard for the key prefix of a run in a deployed cluster. Dropping it deletes all keys below
/// the prefix, unless `remove` was called.
pub(in crate::run) struct Prefix {
    contact: Contact,
    name: String,
    is_removed: bool,
}

/// Returns a new random key prefix below `parent`, after checking that no key has it and that chaos
/// may read and write there. This changes no key.
///
/// # Errors
///
/// `Exit::Usage` if a right is missing, and `Exit::Late` if the cluster does not serve.
pub(crate) fn check(contact: &Contact, parent: &str) -> Result<String, Failure> {
    let name = format!("{parent}{:08x}/", fastrand::u32(..));
    let cannot = |error: ClerkError| {
        match error {
        ClerkError::Denied { .. } => Exit::Usage.with_message(format!(
            "chaos may not use the keys below {parent}: an admin allows that with `kvcli user grant \
             USER write {parent}`. Or set another `prefix` in the cluster file"
        )),
        ClerkError::Refused { .. } => Exit::Usage.with_message(error),
        _ => Exit::Late.with_message(format!("the cluster does not serve: {error}")),
    }
    };
    let clerk = contact.clerk(TIMEOUT).map_err(cannot)?;
    if clerk.scan(Range::prefix(&*name)).map_err(cannot)?.next().is_some() {
        return Err(Exit::Inconclusive.with_message(format!("{name} is in use: try again")));
    }
    clerk.delete_prefix(&name).map_err(cannot)?;
    Ok(name)
}

/// Returns the `kvcli` command with which a user can delete a run's keys, given their prefix
/// `name`.
pub(in crate::run) fn removal_command(name: &str) -> String {
    format!("kvcli delete --prefix {name}")
}

impl Prefix {
    /// Creates the guard that deletes the keys below `name`, a prefix that [`check`] has returned.
    pub(in crate::run) fn new(contact: Contact, name: String) -> Prefix {
        Prefix { contact, name, is_removed: false }
    }

    /// Deletes all keys below the prefix. The clients must have stopped.
    ///
    /// # Errors
    ///
    /// `Exit::Late` if the deletion fails. The message has the command with which the user can
    /// delete the keys later.
    pub(in crate::run) fn remove(&mut self) -> Result<(), Failure> {
        self.is_removed = true;
        let removed = self.contact.clerk(TIMEOUT).and_then(|clerk| clerk.delete_prefix(&self.name));
        removed.map(drop).map_err(|error| {
            Exit::Late.with_message(format!(
                "the keys of this run are still there: {error}. Remove them with `{}`",
                removal_command(&self.name)
            ))
        })
    }
}

impl Drop for Prefix {
    fn drop(&mut self) {
        if !self.is_removed
            && let Err(failure) = self.remove()
        {
            let _ = writeln!(std::io::stderr(), "chaos: {failure}"); // another error follows
        }
    }
}
