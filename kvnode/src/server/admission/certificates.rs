//! TLS of the event loop: this node's certificate, and the checks of other certificates.

use std::io;
use std::time::{Duration, Instant};

use mio::Token;
use mio::net::TcpStream;
use raft::NodeId;
use tls::{FileError, Files, Refusal, Socket, Versions};

use crate::config::flags::TlsArgs;
use crate::config::settings::matches_any;
use crate::exit::{Exit, Failure};
use crate::server::connection::{CloseReason, ConnectionKey};
use crate::server::{CLIENT_LISTENER, HTTP_LISTENER, Server, notify};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// Whether a node with certificates also allows connections without TLS.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum TlsMode {
    Required,
    Optional,
}

impl TlsMode {
    pub(crate) fn optional_if(insecure: bool) -> TlsMode {
        if insecure { TlsMode::Optional } else { TlsMode::Required }
    }
}

/// The certificate, key and CAs of this node.
#[derive(Clone)]
pub(crate) struct Certificates {
    files: Files,
    /// The name of this node, which its certificate must contain.
    name: String,
    node: tls::Node,
    /// When the certificate files were last read.
    read: Instant,
    versions: Versions,
    /// Whether connections without TLS are allowed as well (`--insecure`).
    pub(crate) or_plain: bool,
}

impl Certificates {
    /// Loads the TLS files that the command line names, or returns `None` if it names none.
    pub(crate) fn given(
        args: &TlsArgs,
        name: &str,
        mode: TlsMode,
    ) -> Result<Option<Certificates>, Failure> {
        let files = args.files().map_err(|error| Exit::Usage.with_message(error))?;
        files
            .map(|files| Certificates::load(files, name, mode))
            .transpose()
            .map_err(|error| Exit::Config.with_message(error))
    }

    /// Loads the certificate, key and CAs of the node `name`. Logs a warning if others will refuse
    /// the certificate, now or soon.
    pub(crate) fn load(files: Files, name: &str, mode: TlsMode) -> Result<Certificates, FileError> {
        let versions = Versions::of(&files);
        let (node, warnings) = tls::Node::load(&files, name)?;
        for warning in &warnings {
            tracing::warn!("{warning}");
        }
        Ok(Certificates {
            files,
            name: name.to_owned(),
            node,
            read: Instant::now(),
            versions,
            or_plain: mode == TlsMode::Optional,
        })
    }

    /// Wraps an accepted socket in TLS. The function `accept` decides which client certificates the
    /// handshake requires.
    pub(crate) fn accept<S>(
        &self,
        socket: S,
        accept: fn(&tls::Node, S) -> Result<Socket<S>, Refusal>,
    ) -> io::Result<Socket<S>> {
        let socket = accept(&self.node, socket)?;
        Ok(if self.or_plain { socket.or_plain() } else { socket })
    }

    pub(crate) fn client(&self) -> &tls::Client {
        &self.node.client
    }

    /// Returns when the certificate expires, in seconds since 1970, or 0 if peers refuse it
    /// already.
    pub(crate) fn valid_until_s(&self) -> u64 {
        self.node.valid_until_s.unwrap_or(0)
    }
}

impl Server {
    /// Wraps a socket from `listener` in TLS, if TLS is enabled. The handshake needs no client
    /// certificate if clients can log in with access tokens. Over HTTP it never needs one, because
    /// health checks are open to all.
    pub(crate) fn accepted(
        &self,
        socket: TcpStream,
        listener: Token,
    ) -> io::Result<Socket<TcpStream>> {
        let Some(certificates) = &self.certificates else { return Ok(Socket::Plain(socket)) };
        match listener {
            HTTP_LISTENER => certificates.accept(socket, tls::Node::accept_http),
            CLIENT_LISTENER if self.node.takes_tokens() => {
                certificates.accept(socket, tls::Node::accept_anyone)
            }
            _ => certificates.accept(socket, tls::Node::accept),
        }
    }

    /// Wraps an outgoing connection to `peer` in TLS, if TLS is in use. The certificate of the
    /// other side must name the member that this connection is for.
    pub(crate) fn dialled(&self, socket: TcpStream, peer: NodeId) -> io::Result<Socket<TcpStream>> {
        match &self.certificates {
            Some(certificates) if certificates.or_plain && self.links.is_plain(peer) => {
                Ok(Socket::Plain(socket))
            }
            Some(certificates) => Ok(certificates
                .client()
                .connect(socket, self.links.name(peer).unwrap_or_default())?),
            None => Ok(Socket::Plain(socket)),
        }
    }

    /// Checks that the other side has the certificate of the node `name`. `node` is the id in its
    /// greeting; a machine that asks to join has none yet.
    pub(crate) fn check_certificate(
        &self,
        key: ConnectionKey,
        name: &str,
        node: Option<NodeId>,
    ) -> Result<(), CloseReason> {
        let Some(socket) = self
            .network
            .get(key)
            .map(|connection| &connection.stream.socket)
            .filter(|socket| socket.is_encrypted())
        else {
            return Ok(());
        };
        let check = || {
            let known = node.and_then(|node| self.links.name(node));
            for name in [name].into_iter().chain(known) {
                socket.check_name(name).map_err(|Refusal(why)| why)?;
            }
            let certificate = socket
                .certificate()
                .filter(tls::Certificate::is_for_servers)
                .ok_or("its certificate is only for clients")?;
            let is_node = certificate.is_marked_as_node() || matches_any(&self.node_names, name);
            node.map_or(Ok(()), |node| self.node.check_peer_name(node, name, is_node))
        };
        check().map_err(|why| Refusal(format!("it greets as {name}, but {why}")).into())
    }

    /// Checks the certificates of connected peers that are not known members again. Their names may
    /// have been removed since.
    pub(crate) fn recheck_unknown_peers(&mut self) {
        for ((node, _), key) in self.network.accepted.clone() {
            if !self.node.members().contains(node)
                && let Some(name) = self.links.name(node)
                && let Err(reason) = self.check_certificate(key, name, Some(node))
            {
                self.network.close_later(key, reason);
            }
        }
    }

    /// Handles SIGHUP: reopens the audit log and the apply trace, and reloads the certificates.
    pub(crate) fn reload(&mut self) {
        notify::while_reloading(|| {
            if let Some(audit) = &self.network.audit {
                tracing::info!("SIGHUP: opens the file of --audit-log again");
                audit.reopen();
            }
            if self.certificates.is_none() && self.network.audit.is_none()
                || self.network.has_trace()
            {
                self.network.reopen_trace();
            }
            if self.certificates.is_some() && self.reload_certificates(Instant::now()) {
                tracing::info!("SIGHUP: new connections use the reloaded certificates");
            }
        });
    }

    /// Reloads the certificate files when they have changed, and once a day, to warn before a
    /// certificate expires.
    pub(crate) fn reload_changed(&mut self, now: Instant) {
        let Some(certificates) = &self.certificates else { return };
        let have_changed = Versions::of(&certificates.files) != certificates.versions;
        if have_changed || now.duration_since(certificates.read) >= DAY {
            let can_be_used = self.reload_certificates(now);
            if have_changed && can_be_used {
                tracing::info!("the certificates have changed: new connections use the new ones");
            }
        }
    }

    /// Reloads the certificate files. Connections keep the certificates that they began with,
    /// unless these are revoked. Returns whether the files can be used.
    fn reload_certificates(&mut self, now: Instant) -> bool {
        let Some(certificates) = &mut self.certificates else { return false };
        certificates.read = now;
        certificates.versions = Versions::of(&certificates.files);
        match Certificates::load(
            certificates.files.clone(),
            &certificates.name,
            TlsMode::optional_if(certificates.or_plain),
        ) {
            Ok(new) => {
                self.node.process.certificate_until_s = Some(new.valid_until_s());
                let revoked = self
                    .network
                    .iter()
                    .filter(|(_, connection)| new.node.is_revoked(&connection.stream.socket));
                for key in revoked.map(|(key, _)| key).collect::<Vec<_>>() {
                    self.network.close_later(
                        key,
                        CloseReason::Violation("its certificate is revoked".to_owned()),
                    );
                }
                *certificates = new;
            }
            Err(error) => {
                tracing::error!("{error}. The previous certificates stay in use");
                return false;
            }
        }
        true
    }
}
