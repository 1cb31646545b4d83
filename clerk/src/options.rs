//! The settings of a client.

use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use raft::ClusterId;
use tls::Client as Tls;
use wire::limits::TOKEN_LEN_MAX;
use wire::{AccessToken, SessionId};

use crate::core::{Core, CoreConfig, Timeouts};
use crate::error::{ClerkError, local};
use crate::transport::micros;

/// The default timeout of a call. While the cluster answers slowly, a call with this timeout
/// gets more time, up to [`Options::default_timeout_max`]. Any other timeout is exact.
pub const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);
pub(crate) const DEFAULT_TIMEOUT_MAX: Duration = Duration::from_secs(30);

/// Settings of a clerk.
#[derive(Clone, Debug)]
pub struct Options {
    /// For a whole call, with all retries. The default is [`DEFAULT_TIMEOUT`].
    pub timeout: Duration,
    /// How far the default timeout may grow: 30 seconds. Zero makes it exact.
    pub default_timeout_max: Duration,
    /// Timeouts after which another server is tried.
    pub timeouts: Timeouts,
    /// The expected cluster. Nodes of another one refuse the connection.
    pub cluster_id: Option<ClusterId>,
    /// With `cluster_id`: its [origin](wire::Origin), which differs if it was founded again.
    pub origin: Option<u64>,
    /// The certificates for TLS. `None`: without TLS.
    pub tls: Option<Tls>,
    /// The token of the user, if it has one. It is only sent with TLS, and to nodes on this
    /// machine.
    pub token: Option<AccessToken>,
    /// A file with the token, instead of `token`. It is read again for each connection and after
    /// each denial, so the token can be rotated.
    pub token_file: Option<PathBuf>,
    /// Addresses, `HOST:PORT` as the members announce them, that are never dialled. Other nodes
    /// forward what these would serve.
    pub excluded: Vec<String>,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            timeout: DEFAULT_TIMEOUT,
            default_timeout_max: DEFAULT_TIMEOUT_MAX,
            timeouts: Timeouts::default(),
            cluster_id: None,
            origin: None,
            tls: None,
            token: None,
            token_file: None,
            excluded: Vec::new(),
        }
    }
}

impl Options {
    /// Reads `token_file` for the first time. Later failures to read it are not errors.
    pub(crate) fn with_token(mut self) -> Result<Options, ClerkError> {
        if let Some(path) = self.token_file.as_ref().filter(|_| self.token.is_none()) {
            let named = |error: std::io::Error| {
                std::io::Error::new(error.kind(), format!("{}: {error}", path.display()))
            };
            self.token = Some(read_token(path).map_err(named).map_err(local("reading the token"))?);
            self.token_file.take_if(|path| !path.is_file()); // a pipe can be read only once
        }
        Ok(self)
    }
}

/// A core with a new session.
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
    core.extend_default_timeout(micros(DEFAULT_TIMEOUT), micros(options.default_timeout_max));
    if let Some(path) = options.token_file.clone() {
        core.set_token_source(move || read_token(&path).ok());
    }
    Ok(core)
}

/// Reads a file that `kvcli user token` has written. Fails if it cannot be read, or holds anything
/// but one word.
pub fn read_token(path: &Path) -> io::Result<AccessToken> {
    match std::fs::read_to_string(path)?.trim_end() {
        token
            if (1..=TOKEN_LEN_MAX).contains(&token.len())
                && !token.contains(char::is_whitespace) =>
        {
            Ok(AccessToken(token.to_owned()))
        }
        _ => Err(io::Error::other(
            "it holds no token, which is one word, as `kvcli user token NAME` prints it",
        )),
    }
}
