//! TLS for the clients, from files that may change.

use std::sync::Arc;
use std::time::Duration;

use tls::{FileError, Files, Versions};
use tokio::sync::watch;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::rustls::pki_types::CertificateDer;

use crate::log;

const RELOAD_EVERY: Duration = Duration::from_secs(1);

pub(super) struct Certificates {
    files: Files,
    first_versions: Versions,
    loaded: watch::Sender<tls::Node>,
}

impl Certificates {
    pub(super) fn load(files: Files) -> Result<Certificates, FileError> {
        let first_versions = Versions::of(&files);
        if let Some(warning) = tls::exposed_key(&files.key) {
            log(warning);
        }
        let loaded = watch::Sender::new(tls::Node::load(&files, None)?.0);
        Ok(Certificates { files, first_versions, loaded })
    }

    /// Returns a TLS acceptor with the current certificates. A client may have no certificate. If
    /// it shows one, that must be valid.
    pub(super) fn acceptor(&self) -> TlsAcceptor {
        let mut config = self.loaded.borrow().http_config();
        config.alpn_protocols = vec![b"h2".to_vec(), b"http/1.1".to_vec()];
        Arc::new(config).into()
    }

    /// Returns when the gateway's certificate expires, in seconds since 1970.
    pub(super) fn expiry_s(&self) -> u64 {
        self.loaded.borrow().expiry_s()
    }

    /// Returns a warning if the gateway's certificate expires soon.
    pub(super) fn expiry_warning(&self) -> Option<String> {
        tls::expiry_warning(&self.files.cert, self.expiry_s())
    }

    /// Waits until one of these certificates is revoked.
    pub(super) async fn revocation(&self, chain: &[CertificateDer<'static>]) {
        let _ = self.loaded.subscribe().wait_for(|loaded| loaded.revokes(chain)).await;
    }

    /// Reloads the certificate files whenever they have changed.
    pub(super) async fn reload(&self) {
        let mut versions = self.first_versions.clone();
        loop {
            tokio::time::sleep(RELOAD_EVERY).await;
            if std::mem::replace(&mut versions, Versions::of(&self.files)) == versions {
                continue;
            }
            match tls::Node::load(&self.files, None) {
                Ok((loaded, _)) => {
                    self.loaded.send_replace(loaded);
                    log("certificates reloaded");
                }
                Err(error) => {
                    log(format_args!("keeping the old certificates; a restart would fail: {error}"))
                }
            }
        }
    }
}
