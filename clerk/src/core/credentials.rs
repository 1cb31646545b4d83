//! The token of the user, which may be replaced while the client runs.

use std::fmt;

use wire::AccessToken;

type Source = Box<dyn FnMut() -> Option<AccessToken> + Send>;

pub(super) struct Credentials {
    pub(super) token: Option<AccessToken>,
    pub(super) source: Option<Source>,
}

impl Credentials {
    /// Returns the newest access token. If the source has none, for example while its file is being
    /// rewritten, the previous token is kept.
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
