//! The options for TLS and tokens: `--tls-ca`, `--tls-cert`, `--tls-key` and `--token-file`.

use std::path::{Path, PathBuf};

use clap::Args;
use clerk::{AccessToken, Options, Tls};
use cli::words::quote;

use crate::failure::Failure;

#[derive(Args, Clone, Default, Debug)]
pub(crate) struct TlsArgs {
    /// Use TLS. FILE has the certificate and key of this client, and the certificate of the CA:
    /// `kvnode certs` makes it [env: KVCLI_TLS].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls: Option<String>,
    /// Instead of --tls: the certificate of the CA. Each node must have a certificate from it that
    /// names the host [env: KVCLI_TLS_CA].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_ca: Option<String>,
    /// The certificate of this client, which nodes require unless it has a token [env:
    /// KVCLI_TLS_CERT].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_cert: Option<String>,
    /// The private key of --tls-cert [env: KVCLI_TLS_KEY].
    #[arg(long, value_name = "FILE")]
    pub(crate) tls_key: Option<String>,
    /// The token of a user; `kvcli user token` makes one. It is sent only with TLS, or to nodes on
    /// this machine [env: KVCLI_TOKEN_FILE].
    #[arg(long, value_name = "FILE")]
    pub(crate) token_file: Option<String>,
}

impl TlsArgs {
    /// Returns the name and value of each option that was given.
    pub(crate) fn given(&self) -> impl Iterator<Item = (&'static str, &String)> {
        let tls = [
            ("tls", &self.tls),
            ("tls-ca", &self.tls_ca),
            ("tls-cert", &self.tls_cert),
            ("tls-key", &self.tls_key),
        ];
        tls.into_iter()
            .chain([("token-file", &self.token_file)])
            .filter_map(|(name, file)| Some((name, file.as_ref()?)))
    }

    /// Fills in the options that are not set from `other`.
    pub(crate) fn or(self, other: &TlsArgs) -> TlsArgs {
        // The TLS files belong together, so if one is set, none is taken from `other`.
        let other = match [&self.tls, &self.tls_ca, &self.tls_cert, &self.tls_key]
            .iter()
            .any(|file| file.is_some())
        {
            true => &TlsArgs { token_file: other.token_file.clone(), ..TlsArgs::default() },
            false => other,
        };
        let or = |file: Option<String>, other: &Option<String>| file.or_else(|| other.clone());
        TlsArgs {
            tls: or(self.tls, &other.tls),
            tls_ca: or(self.tls_ca, &other.tls_ca),
            tls_cert: or(self.tls_cert, &other.tls_cert),
            tls_key: or(self.tls_key, &other.tls_key),
            token_file: or(self.token_file, &other.token_file),
        }
    }
}

/// The paths of the TLS files and the token file that a command connects with. Without `ca` there
/// is no TLS.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub(crate) struct TlsFiles {
    ca: Option<PathBuf>,
    own: Option<ClientFiles>,
    token: Option<PathBuf>,
    /// The TLS and token options as they were typed, which suggested commands must repeat.
    pub(crate) flags: String,
}

/// The files with the client's own certificate and its private key.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ClientFiles {
    cert: PathBuf,
    key: PathBuf,
}

/// The result of looking up an option or its environment variable.
type Setting = Result<Option<String>, Failure>;

impl TlsFiles {
    /// Determines the paths from `args`. `file` looks up an option, or else its environment
    /// variable.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if the options conflict, or if a certificate, its key or the CA is missing.
    pub(crate) fn new(
        args: &TlsArgs,
        file: impl Fn(&Option<String>, &'static str, &'static str) -> Setting,
    ) -> Result<TlsFiles, Failure> {
        let token = file(&args.token_file, "--token-file", "KVCLI_TOKEN_FILE")?;
        let three = [&args.tls_ca, &args.tls_cert, &args.tls_key];
        // `KVCLI_TLS` overrides the variables for the three separate files, but not their options.
        let one = match three.iter().any(|option| option.is_some()) {
            true if args.tls.is_some() => {
                return Err(Failure::Usage(
                    "--tls has everything in one file: leave out --tls-ca, --tls-cert and \
                     --tls-key"
                        .into(),
                ));
            }
            true => None,
            false => file(&args.tls, "--tls", "KVCLI_TLS")?.map(PathBuf::from),
        };
        let files = match one {
            Some(one) => TlsFiles {
                ca: Some(one.clone()),
                own: Some(ClientFiles { cert: one.clone(), key: one }),
                ..TlsFiles::default()
            },
            None => TlsFiles::from_separate_files(args, &file)?,
        };
        let flags = args
            .given()
            .map(|(name, file)| format!(" --{name} {}", quote(file.as_bytes())))
            .collect();
        Ok(TlsFiles { token: token.map(Into::into), flags, ..files })
    }

    /// Determines the TLS paths from the separate options for the CA, the certificate and the key.
    fn from_separate_files(
        args: &TlsArgs,
        file: impl Fn(&Option<String>, &'static str, &'static str) -> Setting,
    ) -> Result<TlsFiles, Failure> {
        let ca = file(&args.tls_ca, "--tls-ca", "KVCLI_TLS_CA")?;
        let cert = file(&args.tls_cert, "--tls-cert", "KVCLI_TLS_CERT")?;
        let key = file(&args.tls_key, "--tls-key", "KVCLI_TLS_KEY")?;
        let own = match (cert, key) {
            (Some(cert), Some(key)) => Some(ClientFiles { cert: cert.into(), key: key.into() }),
            (None, None) => None,
            (Some(_), None) => {
                return Err(Failure::Usage("--tls-cert needs its key: set --tls-key".into()));
            }
            (None, Some(_)) => {
                return Err(Failure::Usage(
                    "--tls-key needs its certificate: set --tls-cert".into(),
                ));
            }
        };
        if ca.is_none() && own.is_some() {
            return Err(Failure::Usage(
                "--tls-cert needs the CA of the nodes: set --tls-ca".into(),
            ));
        }
        Ok(TlsFiles { ca: ca.map(PathBuf::from), own, ..TlsFiles::default() })
    }

    pub(crate) fn is_used(&self) -> bool {
        self.ca.is_some()
    }

    /// Reads the files, and returns clerk options that use them.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if a file is unreadable or invalid.
    pub(crate) fn options(&self) -> Result<Options, Failure> {
        // The clerk may read this file again for a new token, but a pipe can be read only once.
        let token_file = self.token.clone().filter(|path| path.is_file());
        Ok(Options::default()
            .with_tls(self.tls()?)
            .with_token(self.token.as_deref().map(read_token).transpose()?)
            .with_token_file(token_file))
    }

    /// Returns the name of the option with which `path` was given, for error messages.
    fn option(&self, path: &Path) -> &'static str {
        match &self.own {
            Some(own) if self.ca.as_ref() == Some(&own.cert) => "--tls",
            Some(own) if own.cert == path => "--tls-cert",
            Some(own) if own.key == path => "--tls-key",
            _ => "--tls-ca",
        }
    }

    fn tls(&self) -> Result<Option<Tls>, Failure> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let own: Option<(&Path, &Path)> =
            self.own.as_ref().map(|own| (own.cert.as_path(), own.key.as_path()));
        let tls = Tls::load(ca, own)
            .map_err(|error| Failure::Usage(format!("{} {error}", self.option(&error.path))))?;
        if let Some(warning) = own.and_then(|(_, key)| tls::exposed_key(key)) {
            eprintln!("kvcli: warning: {warning}");
        }
        Ok(Some(tls))
    }
}

fn read_token(path: &Path) -> Result<AccessToken, Failure> {
    let shown = format!("--token-file {}", path.display());
    let token =
        clerk::read_token(path).map_err(|error| Failure::Usage(format!("{shown}: {error}")))?;
    if let Some(warning) = tls::exposed_key(path) {
        eprintln!("kvcli: warning: {warning}");
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_error_for_a_bad_tls_file_names_its_option() {
        let dir = tempfile::tempdir().unwrap();
        let broken = dir.path().join("broken.pem").display().to_string();
        std::fs::write(&broken, "no certificate").unwrap();
        let message = |args: TlsArgs| {
            let files = TlsFiles::new(&args, |option, _, _| Ok(option.clone())).unwrap();
            files.tls().unwrap_err().text()
        };
        let one = TlsArgs { tls: Some(broken.clone()), ..TlsArgs::default() };
        assert!(message(one).contains(&format!("--tls {broken}: ")));
        let ca = TlsArgs { tls_ca: Some(broken.clone()), ..TlsArgs::default() };
        assert!(message(ca.clone()).contains(&format!("--tls-ca {broken}: ")));
        let three =
            TlsArgs { tls_cert: Some("/no/cert".into()), tls_key: Some("/no/key".into()), ..ca };
        assert!(message(three).contains("--tls-cert /no/cert: "));
    }
}
