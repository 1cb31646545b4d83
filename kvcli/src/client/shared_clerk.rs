//! Shares one clerk between the commands of a shell, so that they reuse its connections and
//! session.

use std::cell::RefCell;
use std::ops::{Deref, DerefMut};
use std::rc::Rc;
use std::time::Duration;

use clerk::Tls;
use clerk::internal::Driver;

use crate::command_line::settings::Settings;
use crate::command_line::tls_files::TlsFiles;
use crate::failure::{Failure, request_failure};

/// A slot that holds the cluster client (the clerk) between commands. All clones refer to the same
/// slot.
#[derive(Clone, Default, Debug)]
pub(crate) struct SharedClerk(Rc<RefCell<Option<StoredClerk>>>);

/// A command's exclusive use of the clerk. Dropping the guard returns an idle clerk to its slot.
#[derive(Debug)]
pub(crate) struct ClerkGuard {
    stored: Option<StoredClerk>,
    slot: SharedClerk,
}

#[derive(Debug)]
struct StoredClerk {
    clerk: Driver,
    endpoints: Vec<String>,
    timeout: Duration,
    timeout_given: bool,
    tls: TlsFiles,
    /// The certificates that were loaded from the files in `tls`, or `None` without TLS.
    certificates: Option<Tls>,
}

impl SharedClerk {
    /// Returns the clerk of the previous command if it has the same settings, and otherwise a new
    /// one.
    ///
    /// # Errors
    ///
    /// Fails if a TLS or token file cannot be read, or if the clerk cannot be created.
    pub(crate) fn acquire(&self, settings: &Settings) -> Result<ClerkGuard, Failure> {
        let &Settings { ref endpoints, timeout, timeout_given, ref tls, .. } = settings;
        let fits = |stored: &StoredClerk| {
            stored.endpoints == *endpoints
                && (stored.timeout, stored.timeout_given) == (timeout, timeout_given)
                && stored.tls == *tls
        };
        let stored = match self.0.take().filter(fits) {
            Some(stored) => stored,
            None => {
                let options = tls.options(settings.mode)?.with_timeout(settings.request_timeout());
                let certificates = options.tls.clone();
                let clerk =
                    Driver::new(endpoints.iter().cloned(), options).map_err(request_failure)?;
                StoredClerk {
                    clerk,
                    endpoints: endpoints.clone(),
                    timeout,
                    timeout_given,
                    tls: tls.clone(),
                    certificates,
                }
            }
        };
        Ok(ClerkGuard { stored: Some(stored), slot: self.clone() })
    }
}

impl ClerkGuard {
    /// Returns a warning if this client's certificate expires soon.
    pub(crate) fn expiry_warning(&self) -> Option<String> {
        self.stored.as_ref()?.certificates.as_ref()?.expiry_warning()
    }
}

impl Deref for ClerkGuard {
    type Target = Driver;

    fn deref(&self) -> &Driver {
        &self.stored.as_ref().expect("only drop takes it").clerk
    }
}

impl DerefMut for ClerkGuard {
    fn deref_mut(&mut self) -> &mut Driver {
        &mut self.stored.as_mut().expect("only drop takes it").clerk
    }
}

impl Drop for ClerkGuard {
    fn drop(&mut self) {
        // A clerk with unfinished requests would return their results to the next command.
        *self.slot.0.borrow_mut() = self.stored.take().filter(|stored| stored.clerk.is_idle());
    }
}
