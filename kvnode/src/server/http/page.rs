//! The status page: one file without resources from elsewhere. Its script reads `/members` of this
//! node, and `/metrics` of all. Its key browser is an ordinary client.

use serde::Serialize;

use super::response::Response;
use crate::server::Server;

const PAGE: &[u8] = concat!(
    include_str!("page.html"),
    "<script>\n",
    include_str!("differences.js"),
    "</script>\n<script>\n",
    include_str!("key_browser.js"),
    "</script>\n"
)
.as_bytes();

#[derive(Serialize)]
struct Member<'a> {
    name: &'a str,
    /// The member's address for peers.
    peer: &'a str,
    /// The member's HTTP address. Empty if it has none, or if it is not known.
    http: &'a str,
    /// Whether the member is the node that responds.
    this: bool,
    /// Whether the member is the leader, as far as this node knows.
    leads: bool,
}

pub(crate) fn page() -> Response<'static> {
    let response = Response::new("200 OK", PAGE);
    // Only the page's own inline script may run, and it cannot turn a string into markup.
    let policy = "default-src 'none'; style-src 'unsafe-inline'; script-src 'unsafe-inline'; \
                  img-src data:; connect-src http: https:; form-action 'none'; require-trusted-types-for 'script'";
    response
        .with("Content-Type: text/html; charset=utf-8")
        .with(&format!("Content-Security-Policy: {policy}"))
}

impl Server {
    pub(crate) fn members(&self) -> Response<'static> {
        let state = self.node.state();
        let own = self.node.hello(None).node;
        let member = |(id, name)| Member {
            name,
            peer: state.members.peer_addr(id),
            http: self.network.http_addrs.get(&id).map_or("", String::as_str),
            this: id == own,
            leads: self.node.leader() == Some(id),
        };
        let members: Vec<Member<'_>> =
            state.members.iter().map(|member| (member.id, member.name)).map(member).collect();
        Response::json("200 OK", &members)
    }
}
