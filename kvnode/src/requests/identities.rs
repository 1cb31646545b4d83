//! The users of connections. Whether there still is such a user, and its roles, are looked up for each request.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use wire::TokenHash;

use crate::requests::audit::Author;
use crate::requests::request_id::ClientId;

/// How a client identifies itself. A token takes precedence over a certificate.
#[derive(Clone, PartialEq, Eq, Default, Debug)]
pub struct Credentials {
    /// The common name of its certificate.
    pub certificate: Option<String>,
    pub token: Option<TokenHash>,
    /// Where it comes from, for the audit log.
    pub from: Option<SocketAddr>,
}

pub(crate) struct Identity {
    /// `None`: the client has no certificate, or its token has not matched a user yet.
    pub(crate) name: Option<String>,
    pub(crate) token: Option<TokenHash>,
    pub(crate) from: Option<SocketAddr>,
}

/// The clients that have identified themselves.
#[derive(Default)]
pub(crate) struct Identities(BTreeMap<ClientId, Identity>);

impl Identities {
    pub(crate) fn set(&mut self, client: ClientId, identity: Identity) {
        if identity.name.is_some() || identity.token.is_some() || identity.from.is_some() {
            self.0.insert(client, identity);
        } else {
            self.0.remove(&client);
        }
    }

    pub(crate) fn get(&self, client: ClientId) -> Option<&Identity> {
        self.0.get(&client)
    }

    /// The client as the audit log names it.
    pub(crate) fn author(&self, client: ClientId) -> Option<Author> {
        let identity = self.get(client)?;
        Some(Author { user: identity.name.clone(), from: identity.from? })
    }

    pub(crate) fn client_gone(&mut self, client: ClientId) {
        self.0.remove(&client);
    }
}
