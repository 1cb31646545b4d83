//! The settings of a client.

use std::io;
use std::path::{Path, PathBuf};

use raft::ClusterId;
#[cfg(feature = "tls")]
use tls::Client as Tls;
use wire::{AccessToken, SessionId};

use crate::core::{Core, CoreConfig, Timeouts};
use crate::error::{ClerkError, local};
use crate::timeout::Timeout;

/// Settings of a clerk.
#[derive(Clone, Default, Debug)]
#[non_exhaustive]
pub struct Options {
    /// The time limit of a request, including all its retries.
    pub timeout: Timeout,
    /// The timeouts of a single attempt, after which another server is tried.
    pub timeouts: Timeouts,
    /// The expected cluster. Nodes of another one refuse the connection.
    pub cluster_id: Option<ClusterId>,
    /// The origin of the expected cluster: a hash that tells apart clusters that were founded with
    /// the same `cluster_id`.
    pub origin: Option<u64>,
    /// The certificates for TLS, or `None` for plain connections.
    #[cfg(feature = "tls")]
    pub tls: Option<Tls>,
    /// The user's access token. It is only sent with TLS, and to nodes on this machine.
    pub token: Option<AccessToken>,
    /// A file with the token, instead of `token`. It is read again for each connection and after
    /// each denial, so the token can be rotated.
    pub token_file: Option<PathBuf>,
    /// The addresses that are never dialled, as `HOST:PORT` in the form that the members announce.
    /// Other nodes forward the requests instead.
    pub excluded: Vec<String>,
}

impl Options {
    /// Sets the time limit of a request. A `Duration` is exact.
    #[must_use]
    pub fn with_timeout(self, timeout: impl Into<Timeout>) -> Self {
        Self { timeout: timeout.into(), ..self }
    }

    /// Sets the certificates for TLS.
    #[must_use]
    #[cfg(feature = "tls")]
    pub fn with_tls(self, tls: impl Into<Option<Tls>>) -> Self {
        Self { tls: tls.into(), ..self }
    }

    /// Sets the user's access token.
    #[must_use]
    pub fn with_token(self, token: impl Into<Option<AccessToken>>) -> Self {
        Self { token: token.into(), ..self }
    }

    /// Sets the file from which the user's access token is read.
    #[must_use]
    pub fn with_token_file(self, token_file: impl Into<Option<PathBuf>>) -> Self {
        Self { token_file: token_file.into(), ..self }
    }

    /// Sets the id of the expected cluster.
    #[must_use]
    pub fn with_cluster_id(self, cluster_id: impl Into<Option<ClusterId>>) -> Self {
        Self { cluster_id: cluster_id.into(), ..self }
    }

    /// Sets the origin of the expected cluster: a hash that tells apart clusters with the same id.
    #[must_use]
    pub fn with_origin(self, origin: impl Into<Option<u64>>) -> Self {
        Self { origin: origin.into(), ..self }
    }

    /// Sets the addresses that are never dialled.
    #[must_use]
    pub fn with_excluded(self, excluded: Vec<String>) -> Self {
        Self { excluded, ..self }
    }

    /// Reads `token_file` for the first time. Later failures to read it are not errors.
    pub(crate) fn read_token_file(mut self) -> Result<Options, ClerkError> {
        if let Some(path) = self.token_file.as_ref().filter(|_| self.token.is_none()) {
            self.token = Some(read_token(path).map_err(local("reading the token"))?);
            self.token_file.take_if(|path| !path.is_file()); // a pipe can be read only once
        }
        Ok(self)
    }
}

/// Creates a client state machine (`Core`) with these options and a random session id.
///
/// # Errors
/// [`ClerkError::Local`] if the operating system provides no random numbers.
pub fn new_core(endpoints: &[String], options: &Options) -> Result<Core, ClerkError> {
    let random = || {
        getrandom::u64()
            .map_err(|error| local("drawing a session")(std::io::Error::other(error.to_string())))
    };
    let mut core = Core::new(CoreConfig {
        endpoints: endpoints.to_vec(),
        session: SessionId(u128::from(random()?) << 64 | u128::from(random()?)),
        seed: random()?,
        cluster_id: options.cluster_id,
        token: options.token.clone(),
        timeouts: options.timeouts,
    });
    core.origin = options.origin;
    core.refresh_while_idle();
    if let Some(path) = options.token_file.clone() {
        core.set_token_source(move || read_token(&path).ok());
    }
    Ok(core)
}

/// Reads an access token from a file that `kvcli user token` has written. The file may since have
/// been saved with a byte order mark, as UTF-16, or with other spaces and line ends.
///
/// # Errors
/// Fails if the file cannot be read, or holds anything but one word. The message names the file,
/// unless its name looks like a token.
pub fn read_token(path: &Path) -> io::Result<AccessToken> {
    let no_token = "it holds no token, which is one word, as `kvcli user token NAME` prints it";
    let token = text::read_file(path)
        .and_then(|text| AccessToken::parse(&text).ok_or_else(|| io::Error::other(no_token)));
    token.map_err(|error| {
        let name = path.to_string_lossy();
        let message = match error.kind() {
            io::ErrorKind::NotFound | io::ErrorKind::InvalidFilename if is_like_token(&name) => {
                "expected the name of a file, not the token itself".to_owned()
            }
            _ => format!("{name}: {error}"),
        };
        io::Error::new(error.kind(), message)
    })
}

/// Returns whether `name` is too long for a usual file name, and has no extension or directory.
fn is_like_token(name: &str) -> bool {
    name.len() >= 32 && !name.contains(['.', '/'])
}
