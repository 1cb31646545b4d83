//! Chooses what to do by the path and the method of a request. `docs/reference/openapi.yaml`
//! describes the same routes.

use percent_encoding::percent_decode_str;
use raft::Index;

use super::exchange::HttpRequestKind;
use super::head::Head;
use super::parameters::bad;
use super::response::Response;
use super::{Task, page, reads, writes};

pub(super) const OPENAPI: &str = include_str!("../../../../docs/reference/openapi.yaml");

/// Returns the task for a request, or fails with the error response. `now` is the present log
/// position.
pub(super) fn task(head: &Head<'_>, now: Index) -> Result<Task, Response<'static>> {
    let (route, name) = split(head.path);
    // The response to `HEAD` is that to `GET`, without its body.
    let method = if head.method == "HEAD" { "GET" } else { head.method };
    match (route, method) {
        ("/kv/*", "GET") => reads::get(head, name),
        ("/kv/*", "PUT" | "POST" | "DELETE") => writes::key(head, name),
        ("/kv/*", _) => Err(Response::not_allowed("GET, HEAD, PUT, DELETE, POST")),

        ("/kv" | "/kv/", "GET") => reads::list(head.query),
        ("/kv" | "/kv/", "DELETE") => writes::delete_prefix(head),
        ("/kv" | "/kv/", _) => Err(Response::not_allowed("GET, HEAD, DELETE")),

        ("/txn", "POST") => writes::txn(head),
        ("/txn", _) => Err(Response::not_allowed("POST")),

        ("/leases", "GET") => reads::leases(head.query),
        ("/leases", "POST") => writes::grant(head),
        ("/leases", _) => Err(Response::not_allowed("GET, HEAD, POST")),

        ("/leases/*", "POST" | "DELETE") => writes::renew_or_revoke(head, &name),
        ("/leases/*", _) => Err(Response::not_allowed("POST, DELETE")),

        ("/locks/*", "GET") => reads::lock(head.query, name),
        ("/locks/*", "POST") => writes::lock(head, name),
        ("/locks/*", "DELETE") => writes::unlock(head, name),
        ("/locks/*", _) => Err(Response::not_allowed("GET, HEAD, POST, DELETE")),

        ("/position" | "/whoami", "GET") if !head.query.is_empty() => {
            Err(bad("there are no parameters here"))
        }
        ("/locks", "GET") => reads::locks(head.query),
        ("/position", "GET") => Ok(Task::Request(HttpRequestKind::Position)),
        ("/whoami", "GET") => Ok(Task::Request(HttpRequestKind::Caller)),
        ("/watch", "GET") => reads::watch(head, now).map(Task::Request),
        ("/history", "GET") => reads::history(head.query),
        ("/locks" | "/position" | "/whoami" | "/watch" | "/history", _) => {
            Err(Response::not_allowed("GET, HEAD"))
        }

        ("/", "GET") => Ok(Task::Respond(page::page())),
        ("/livez", "GET") => Ok(Task::Respond(Response::text("200 OK", "alive"))),
        ("/readyz", "GET") => Ok(Task::Request(HttpRequestKind::IsReady)),
        ("/members", "GET") => Ok(Task::Members),
        ("/metrics", "GET") => Ok(Task::Scrape(head.origin.map(str::to_owned))),
        ("/openapi.yaml", "GET") => {
            let response = Response::new("200 OK", OPENAPI.as_bytes());
            Ok(Task::Respond(response.with("Content-Type: application/yaml")))
        }
        ("/" | "/livez" | "/readyz" | "/members" | "/metrics" | "/openapi.yaml", _) => {
            Err(Response::not_allowed("GET, HEAD"))
        }
        _ => Err(Response::text(
            "404 Not Found",
            "try /kv/KEY, /kv/?prefix=P or /watch?prefix=P; /openapi.yaml lists all requests",
        )),
    }
}

/// Splits a path into its route and the percent-decoded name in it, for example `/kv/a` into
/// `/kv/*` and `a`. A path that contains no key, lease id or lock name is its own route.
fn split(path: &str) -> (&str, Vec<u8>) {
    for route in ["/kv/*", "/leases/*", "/locks/*"] {
        if let Some(name) = path.strip_prefix(route.trim_end_matches('*'))
            && !name.is_empty()
        {
            return (route, percent_decode_str(name).collect());
        }
    }
    (path, Vec::new())
}
