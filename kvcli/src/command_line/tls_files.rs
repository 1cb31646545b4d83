//! The options for TLS and tokens: `--tls-ca`, `--tls-cert`, `--tls-key` and `--token-file`.

use std::path::Path;

use clap::Args;
use clerk::{AccessToken, Options, Tls};
use cli::words::quote;

use crate::command_line::Mode;
use crate::command_line::sources::{Chosen, Setting};
use crate::failure::Failure;
use crate::output;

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
    ca: Option<Setting>,
    own: Option<ClientFiles>,
    token: Option<Setting>,
    /// The TLS and token options as they were typed, which suggested commands must repeat.
    pub(crate) flags: String,
}

/// The files with the client's own certificate and its private key.
#[derive(Clone, PartialEq, Eq, Debug)]
struct ClientFiles {
    cert: Setting,
    key: Setting,
}

impl TlsFiles {
    /// Determines the paths of the TLS and token files from the `chosen` settings. `args` are the
    /// TLS options that were given on the command line.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if the options conflict, or if a certificate, its key or the CA is missing.
    pub(crate) fn new(args: &TlsArgs, chosen: &Chosen) -> Result<TlsFiles, Failure> {
        let refuse = |why: &str| Err(Failure::Usage(why.to_owned()));
        let separate = ["tls-ca", "tls-cert", "tls-key"].map(|name| chosen.get(name));
        let [ca, cert, key] = match chosen.get("tls") {
            Some(_) if separate.iter().any(Option::is_some) => {
                return refuse(
                    "--tls has everything in one file: leave out --tls-ca, --tls-cert and \
                     --tls-key",
                );
            }
            Some(one) => [Some(one); 3],
            None => separate,
        };
        let own = match (cert, key) {
            (Some(cert), Some(_)) if ca.is_none() => {
                let cert = cert.name();
                return refuse(&format!("{cert} needs the CA of the nodes: set --tls-ca"));
            }
            (Some(cert), Some(key)) => Some(ClientFiles { cert: cert.clone(), key: key.clone() }),
            (None, None) => None,
            (Some(cert), None) => {
                return refuse(&format!("{} needs its key: set --tls-key", cert.name()));
            }
            (None, Some(key)) => {
                return refuse(&format!("{} needs its certificate: set --tls-cert", key.name()));
            }
        };
        let flags = args
            .given()
            .map(|(name, file)| format!(" --{name} {}", quote(file.as_bytes())))
            .collect();
        Ok(TlsFiles { ca: ca.cloned(), own, token: chosen.get("token-file").cloned(), flags })
    }

    pub(crate) fn is_used(&self) -> bool {
        self.ca.is_some()
    }

    /// Reads the TLS and token files, and returns clerk options that use them. If the certificate
    /// expires soon, prints a warning, unless `mode` is JSON.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if a file is unreadable or invalid.
    pub(crate) fn options(&self, mode: Mode) -> Result<Options, Failure> {
        let tls = self.tls()?;
        // Scripts may parse standard error as the one document of an error.
        let is_json = matches!(mode, Mode::Json | Mode::Jsonl);
        if !is_json && let Some(warning) = tls.as_ref().and_then(Tls::expiry_warning) {
            output::warn(mode, &format!("warning: {warning}"));
        }
        // The clerk may read this file again for a new token, but a pipe can be read only once.
        let token_file = self.token.as_ref().map(Setting::path).filter(|path| path.is_file());
        Ok(Options::default()
            .with_tls(tls)
            .with_token(self.token.as_ref().map(read_token).transpose()?)
            .with_token_file(token_file.map(Path::to_owned)))
    }

    fn tls(&self) -> Result<Option<Tls>, Failure> {
        let Some(ca) = &self.ca else { return Ok(None) };
        let own = self.own.as_ref().map(|own| (own.cert.path(), own.key.path()));
        let tls = Tls::load(ca.path(), own).map_err(|error| {
            let mut files = self.own.iter().flat_map(|own| [&own.cert, &own.key]);
            let bad = files.find(|file| file.path() == error.path).unwrap_or(ca);
            Failure::Usage(format!("{} {error}", bad.name()))
        })?;
        if let Some(warning) = own.and_then(|(_, key)| tls::exposed_key(key)) {
            output::warn(Mode::Plain, &format!("warning: {warning}"));
        }
        Ok(Some(tls))
    }
}

fn read_token(file: &Setting) -> Result<AccessToken, Failure> {
    let token = clerk::read_token(file.path())
        .map_err(|error| Failure::Usage(format!("{} {error}", file.name())))?;
    if let Some(warning) = tls::exposed_key(file.path()) {
        output::warn(Mode::Plain, &format!("warning: {warning}"));
    }
    Ok(token)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command_line::Global;

    #[test]
    fn the_error_for_a_bad_tls_file_names_its_option() {
        let dir = tempfile::tempdir().unwrap();
        let broken = dir.path().join("broken.pem").display().to_string();
        std::fs::write(&broken, "no certificate").unwrap();
        let message = |args: TlsArgs| {
            let global = Global { tls: args, ..Global::default() };
            let chosen = Chosen::new(&global, |_| None, &Default::default()).unwrap();
            let files = TlsFiles::new(&global.tls, &chosen).unwrap();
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
