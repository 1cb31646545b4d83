//! Protection against cross-site requests.
//!
//! Any web page can make a browser send requests to this port, with the browser's place in the
//! network and its certificate. Such requests are refused before anything is looked up. Where a
//! browser does not say what has caused a request, the header fields of the response keep it from
//! the page.

use std::net::Ipv4Addr;

use super::head::Head;
use super::response::Response;
use super::target::host_in;
use crate::config::settings::matches_any;
use crate::server::Server;

impl Server {
    /// Returns a 403 response if a foreign page may have caused this request.
    pub(crate) fn refuse_web_page(
        &self,
        head: &Head<'_>,
        is_encrypted: bool,
    ) -> Option<Response<'static>> {
        let is_member = |origin: &str| {
            let page = origin.split_once("://").map_or("", |(_, page)| page);
            let loopback = page
                .strip_prefix("localhost:")
                .map(|port| format!("{}:{port}", Ipv4Addr::LOCALHOST));
            self.network
                .http_addrs
                .values()
                .any(|address| address == page || Some(address) == loopback.as_ref())
        };
        let is_foreign = match (head.path, head.origin, head.site) {
            ("/", ..) => false, // a link may lead to the status page, which is the same everywhere
            ("/metrics", Some(origin), _) => !is_member(origin),
            (_, Some(_), _) => true,
            (_, None, Some(site)) => !["none", "same-origin"].contains(&site),
            // the status page needs them, and their status is always the same
            ("/metrics" | "/members" | "/livez", None, None) => false,
            (_, None, None) => head.is_from_browser,
        };
        if is_foreign {
            return Some(Response::text("403 Forbidden", "requests of web pages are refused"));
        }
        let host = head.host;
        let is_probe = ["/livez", "/readyz"].contains(&head.path);
        (!is_encrypted && !is_probe && !self.is_known_host(host)).then(|| {
            Response::text(
                "403 Forbidden",
                format!(
                    "this node does not have the name {host}: use an address, or start it with \
                     --http-hosts {host}"
                ),
            )
        })
    }

    /// Returns whether the `Host` of a request is an IP address or a known name of the cluster. A
    /// page could point its own name at this node (DNS rebinding). With TLS the certificate
    /// prevents that.
    fn is_known_host(&self, host: &str) -> bool {
        let advertised = self.network.http_addrs.values().filter_map(|address| host_in(address));
        host.starts_with('[')
            || host.parse::<Ipv4Addr>().is_ok()
            || ["", "localhost"]
                .into_iter()
                .chain(advertised)
                .any(|name| name.eq_ignore_ascii_case(host))
            || matches_any(&self.http_hosts, host)
    }
}
