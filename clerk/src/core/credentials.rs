//! The token of the user, which may be replaced while the client runs.

use std::fmt;

use wire::AccessToken;

type Source = Box<dyn FnMut() -> Option<AccessToken> + Send>;

pub(super) struct Credentials {
    pub(super) token: Option<AccessToken>,
    pub(super) source: Option<Source>,
}

impl Credentials {
    /// The newest token. While the source has none, as a file that is being rewritten, the last one
    /// stays.
    pub(super) fn current(&mut self) -> &Option<AccessToken> {
        if let Some(token) = self.source.as_mut().and_then(|source| source()) {
            self.token = Some(token);
        }
        &self.token
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Credentials").finish_non_exhaustive()
    }
}
