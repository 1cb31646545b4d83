//! Client authentication, by certificate or by token. A token is accepted only with TLS or from
//! this machine.

use std::net::SocketAddr;
use std::time::Instant;

use mio::net::TcpStream;
use tls::Socket;
use wire::limits::NAME_LEN_MAX;
use wire::{AccessToken, CertifiedName, Credentials, Query, Refused, RefusedReason, Request};

use super::error_limits::ErrorLimits;
use crate::server::Server;
use crate::server::connection::{ConnectionKey, TokenCheck};
use crate::server::network::client_id;

impl Server {
    /// Postpones the check of an access token whose creation this node may not have applied yet,
    /// and returns whether it did. The connection is queued again when the node has caught up with
    /// the leader.
    pub(crate) fn catches_up_for(
        &mut self,
        key: ConnectionKey,
        token: Option<&AccessToken>,
        now: Instant,
    ) -> bool {
        let Some(connection) = self.network.get_mut(key) else { return false };
        let is_first_check =
            std::mem::replace(&mut connection.token_check, TokenCheck::None) == TokenCheck::None;
        let waits = is_first_check && token.is_some_and(|token| self.node.may_lack_token(token));
        if waits {
            connection.token_check = TokenCheck::CatchingUp;
            // The reply to a linearizable read shows that the node has caught up. `Network::reply`
            // intercepts it.
            self.node.request(
                client_id(key),
                0,
                Request::Read(Query::WhoAmI),
                self.clock.micros(now),
            );
        }
        waits
    }
}

impl ErrorLimits {
    /// Authenticates a client by passing its certificate name or token to `identify`.
    ///
    /// `takes_tokens` says whether the cluster has an admin. Without one any token might do, so TLS
    /// then requires a certificate. A refusal names the client's address, so that each address is
    /// logged.
    pub(crate) fn check<T>(
        &mut self,
        (socket, remote): (&Socket<TcpStream>, SocketAddr),
        token: Option<&AccessToken>,
        takes_tokens: bool,
        identify: impl FnOnce(Credentials) -> Result<T, Refused>,
    ) -> Result<T, Refused> {
        let source = remote.ip().to_canonical();
        let certificate = socket.certificate();
        let refuse = |why: &str| {
            Err(Refused { reason: RefusedReason::NoUser, message: format!("{source}: {why}") })
        };
        if token.is_some() && !socket.is_encrypted() && !source.is_loopback() {
            return refuse(
                "a token came without TLS, so others may know it now. An admin can make a new \
                 one: kvcli user token NAME",
            );
        }
        if token.is_none() && certificate.is_none() && socket.is_encrypted() {
            return refuse("it shows no certificate and no token: it needs --tls or --token-file");
        }
        if !takes_tokens && certificate.is_none() && socket.is_encrypted() {
            return refuse(
                "it shows no certificate, and tokens are not accepted until a user is an admin \
                 of all keys: it needs --tls",
            );
        }
        let user = match certificate
            .as_ref()
            .filter(|_| token.is_none())
            .map(tls::Certificate::user)
            .transpose()
        {
            Ok(user) => user.flatten().filter(|name| name.len() <= NAME_LEN_MAX),
            Err(tls::Refusal(why)) => return refuse(&why),
        };
        let from = SocketAddr::new(source, remote.port()).to_string();
        let identified = identify(Credentials {
            certificate: user.zip(certificate.as_ref()).map(|(name, certificate)| CertifiedName {
                name: name.to_owned(),
                since_ms: certificate.key_since_ms(),
            }),
            token: token.map(AccessToken::hash),
            from,
        });
        match identified {
            Err(Refused { reason: RefusedReason::NoUser, message }) => {
                self.wrong_tokens += 1;
                refuse(&message)
            }
            identified => identified,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_token_from_another_machine_is_refused_without_tls() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let socket = Socket::Plain(TcpStream::connect(listener.local_addr().unwrap()).unwrap());
        let token = AccessToken("secret".to_owned());
        let check = |remote: &str, token: Option<&AccessToken>| {
            ErrorLimits::default().check(
                (&socket, remote.parse().unwrap()),
                token,
                true,
                |credentials| Ok(credentials.token),
            )
        };
        assert_eq!(check("127.0.0.1:9", Some(&token)), Ok(Some(token.hash())));
        assert_eq!(check("[::ffff:127.0.0.1]:9", Some(&token)), Ok(Some(token.hash())));
        assert_eq!(check("10.0.0.7:9", None), Ok(None));
        let refused = check("10.0.0.7:9", Some(&token)).unwrap_err();
        assert!(
            refused.message.starts_with("10.0.0.7: a token came without TLS"),
            "{}",
            refused.message
        );
    }
}
