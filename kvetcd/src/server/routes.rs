//! Which path does what, and who may ask.

use std::sync::Arc;
use std::time::Instant;

use futures_util::FutureExt as _;
use hyper::body::Incoming;
use hyper::http::request::Parts;
use hyper::{Request, StatusCode};
use serde_json::json;
use tonic::{Code, Status};

use super::exchange::{Exchange, GRPC, JSON, Response, counted, failure, whole_response};
use super::{Connection, Server};
use crate::api::{cluster, election, lease, range, txn, watch};
use crate::errors::{Error, Result};
use crate::limits::{CALL_BYTES, MESSAGE_LEN_MAX, OPEN_MESSAGE_LEN_MAX};
use crate::locked;
use crate::users::User;

/// Each method with its service in gRPC, and its paths for JSON.
macro_rules! methods {
    ($($service:literal { $($method:ident $($json:literal)|+,)* })*) => {
        #[derive(Clone, Copy)]
        enum Method { $($($method,)*)* }

        impl Method {
            /// The method of a path, and its name.
            fn at(path: &str) -> Option<(Method, &'static str)> {
                match path {
                    $($(concat!("/", $service, "/", stringify!($method)) $(| $json)+ => {
                        Some((Method::$method, stringify!($method)))
                    })*)*
                    _ => None,
                }
            }
        }
    };
}

methods! {
    "etcdserverpb.KV" {
        Range "kv/range",
        Put "kv/put",
        DeleteRange "kv/deleterange",
        Txn "kv/txn",
        Compact "kv/compaction",
    }
    "etcdserverpb.Watch" { Watch "watch", }
    "etcdserverpb.Lease" {
        LeaseGrant "lease/grant",
        LeaseRevoke "lease/revoke" | "kv/lease/revoke",
        LeaseKeepAlive "lease/keepalive",
        LeaseTimeToLive "lease/timetolive" | "kv/lease/timetolive",
        LeaseLeases "lease/leases" | "kv/lease/leases",
    }
    "v3lockpb.Lock" { Lock "lock/lock", Unlock "lock/unlock", }
    "v3electionpb.Election" {
        Campaign "election/campaign",
        Proclaim "election/proclaim",
        Leader "election/leader",
        Observe "election/observe",
        Resign "election/resign",
    }
    "etcdserverpb.Cluster" { MemberList "cluster/member/list", }
    "etcdserverpb.Maintenance" { Status "maintenance/status", Alarm "maintenance/alarm", }
    "etcdserverpb.Auth" { Authenticate "auth/authenticate", AuthStatus "auth/status", }
}

/// What replaces the other methods, by a word in their path. The first match counts.
const REPLACEMENTS: [(&str, &str); 6] = [
    ("auth", "manage users and roles with `kvcli user`"),
    ("member", "change the members with `kvcli member`"),
    ("snapshot", "use `kvcli backup FILE`"),
    ("hash", "the nodes compare their states by themselves; see `kvcli doctor`"),
    ("defragment", "the nodes free their space by themselves"),
    ("leader", "use `kvcli transfer-leader`"),
];

pub(super) async fn respond(connection: &Connection, request: Request<Incoming>) -> Response {
    let ((head, body), start) = (request.into_parts(), Instant::now());
    let path = head.uri.path();
    let versioned = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|v3| path.strip_prefix(v3));
    let method = Method::at(versioned.unwrap_or(path));
    let result = match method {
        _ if is_from_web_page(&head) => {
            Err(Error::Other(Code::PermissionDenied, "kvetcd: web pages may not call it".into()))
        }
        Some(_) if head.method != hyper::Method::POST => Err(Error::unimplemented("use POST")),
        Some((method, _)) => call(connection, method, &head, body).await,
        None if is_grpc(&head) || versioned.is_some() => Err(unimplemented(path)),
        None => page(connection, &head).boxed().await,
    };
    let (result, name) = (result.map_err(Status::from), method.map_or("other", |(_, name)| name));
    let error = result.as_ref().err().map(Status::code);
    connection.server.gateway.metrics.count_call(name, error, start.elapsed());
    result.unwrap_or_else(|status| failure(status, is_grpc(&head)))
}

fn field<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    head.headers
        .get(name)
        .map(|value| value.to_str().unwrap_or("?"))
        .filter(|text| !text.is_empty())
}

fn is_grpc(head: &Parts) -> bool {
    field(head, "content-type").is_some_and(|kind| kind.starts_with(GRPC))
}

/// A browser lets any page post to this machine, but says that it does.
fn is_from_web_page(head: &Parts) -> bool {
    field(head, "origin").is_some()
        || field(head, "sec-fetch-site").is_some_and(|site| site != "none")
}

fn unimplemented(path: &str) -> Error {
    let (path, lower) = (&path[..path.floor_char_boundary(100)], path.to_ascii_lowercase());
    match REPLACEMENTS.iter().find(|(word, _)| lower.contains(word)) {
        Some((_, advice)) => Error::unimplemented(format!("{path} is not implemented: {advice}")),
        None => Error::unimplemented(format!("unknown method {path}")),
    }
}

async fn call(
    connection: &Connection,
    method: Method,
    head: &Parts,
    body: Incoming,
) -> Result<Response> {
    use Method as M;
    let (Server { gateway, users, open_memory, .. }, peer) =
        (&*connection.server, &connection.peer);
    let (user, memory, len_max) = match method {
        M::MemberList | M::Status | M::Alarm | M::Authenticate | M::AuthStatus => {
            (users.own.clone(), open_memory.account(peer.ip), OPEN_MESSAGE_LEN_MAX)
        }
        _ => {
            let user = identify(connection, head).await?;
            // A user whose memory is full of queued writes must still be able to renew its leases.
            if matches!(method, M::LeaseKeepAlive) && !user.memory.has_room(CALL_BYTES) {
                (user, open_memory.account(peer.ip), OPEN_MESSAGE_LEN_MAX)
            } else {
                (user.clone(), user.memory.clone(), MESSAGE_LEN_MAX)
            }
        }
    };
    if gateway.node.borrow().is_none() {
        let _memory = memory.take(CALL_BYTES)?;
        gateway.ready().await?;
    }
    let needs_leader =
        field(head, "hasleader").or(field(head, "grpc-metadata-hasleader")) == Some("true");
    if needs_leader && *gateway.is_cut_off.borrow() {
        return Err(Error::NoLeader);
    }
    let (user, is_grpc) = (&user, is_grpc(head));
    let is_txn = matches!(method, M::Txn);
    let call = Exchange { user: user.clone(), is_grpc, is_txn, needs_leader, memory, len_max };
    // Boxed, so that each call needs only the memory of its own method.
    let response = match method {
        M::Range => call.unary(body, |request| range::range(user, request)).boxed(),
        M::Put => call.unary(body, |request| txn::put(user, request)).boxed(),
        M::DeleteRange => call.unary(body, |request| txn::delete(user, request)).boxed(),
        M::Txn => call.unary(body, |request| txn::txn(user, request)).boxed(),
        M::Compact => call.unary(body, |request| range::compact(user, request)).boxed(),
        M::Watch => call.streaming(body, |all| watch::watch(user.clone(), all)).boxed(),
        M::LeaseGrant => call.unary(body, |request| lease::grant(user, request)).boxed(),
        M::LeaseRevoke => call.unary(body, |request| lease::revoke(user, request)).boxed(),
        M::LeaseKeepAlive => {
            call.streaming(body, |all| lease::keep_alive(user.clone(), all)).boxed()
        }
        M::LeaseTimeToLive => call.unary(body, |lease| lease::time_to_live(user, lease)).boxed(),
        M::LeaseLeases => call.unary(body, |()| lease::list(user)).boxed(),
        M::Lock => call.unary(body, |request| election::lock(user, request)).boxed(),
        M::Unlock => call.unary(body, |request| election::unlock(user, request)).boxed(),
        M::Campaign => call.unary(body, |request| election::campaign(user, request)).boxed(),
        M::Proclaim => call.unary(body, |request| election::proclaim(user, request)).boxed(),
        M::Leader => call.unary(body, |request| election::leader(user, request)).boxed(),
        M::Observe => call.streaming(body, |all| election::observe(user.clone(), all)).boxed(),
        M::Resign => call.unary(body, |request| election::resign(user, request)).boxed(),
        M::MemberList => call.unary(body, |()| cluster::members(gateway, peer)).boxed(),
        M::Status => call.unary(body, |()| cluster::status(user)).boxed(),
        M::Alarm => call.unary(body, |request| cluster::alarm(gateway, request)).boxed(),
        M::Authenticate => call.unary(body, |request| users.authenticate(peer, request)).boxed(),
        M::AuthStatus => call.unary(body, |()| cluster::auth_status(user)).boxed(),
    };
    response.await.map_err(|error| user.explain(error))
}

/// No byte of a request is read before this.
async fn identify(connection: &Connection, head: &Parts) -> Result<Arc<User>> {
    let Connection { server, peer, as_new } = connection;
    let token = field(head, "token").or(field(head, "authorization"));
    let token = token.map(|token| token.strip_prefix("Bearer ").unwrap_or(token));
    let user = match server.users.find(peer, token)? {
        Some(user) => user,
        None => {
            let _memory = server.open_memory.account(peer.ip).take(CALL_BYTES)?;
            server.users.check(peer, token.unwrap_or_default()).boxed().await?
        }
    };
    *locked(as_new) = None;
    Ok(user)
}

/// What is not a method of the API.
async fn page(Connection { server, peer, .. }: &Connection, head: &Parts) -> Result<Response> {
    let (own, memory) = (&server.users.own, server.open_memory.account(peer.ip));
    let _memory = memory.take(CALL_BYTES)?;
    let has = |option| head.uri.query().unwrap_or_default().split('&').any(|one| one == option);
    let ok = |content_type, text: String| {
        whole_response(StatusCode::OK, content_type, counted(text.into(), &memory))
    };
    Ok(match head.uri.path() {
        "/version" => {
            let (server, cluster) = (cluster::VERSION, cluster::CLUSTER_VERSION);
            ok(JSON, format!(r#"{{"etcdserver":"{server}","etcdcluster":"{cluster}"}}"#))
        }
        "/livez" => ok("text/plain", "ok\n".into()),
        "/readyz" => {
            cluster::check_read(own, false).await.map(|()| ok("text/plain", "ok\n".into()))?
        }
        "/health" => {
            let is_full = cluster::has_alarm(&server.gateway) && !has("exclude=NOSPACE");
            let reason = match cluster::check_read(own, has("serializable=true")).await {
                Ok(()) if is_full => "ALARM NOSPACE".to_owned(),
                Ok(()) => return Ok(ok(JSON, r#"{"health":"true","reason":""}"#.into())),
                Err(error) => Status::from(error).message().to_owned(),
            };
            let text = json!({ "health": "false", "reason": reason }).to_string();
            whole_response(StatusCode::SERVICE_UNAVAILABLE, JSON, text)
        }
        "/metrics" => {
            ok("application/openmetrics-text; version=1.0.0; charset=utf-8", metrics(server))
        }
        _ => {
            let message = "kvetcd: no such path: there are /v3/..., /version, /health and /metrics";
            return Err(Error::Other(Code::NotFound, message.into()));
        }
    })
}

fn metrics(Server { gateway, users, connections, certificates, .. }: &Server) -> String {
    let is_led = gateway.node.borrow().is_some() && !*gateway.is_cut_off.borrow();
    let mut gauges = vec![
        ("has_leader", "1 if the cluster answers", u64::from(is_led)),
        ("connections", "Open connections of clients", connections.used() as u64),
        ("tokens", "Tokens that have a client of the cluster", users.token_count() as u64),
        ("buffer_bytes", "Memory of requests, replies and watchers", users.memory.used() as u64),
        ("max_buffer_bytes", "The limit of that", gateway.options.max_buffer_bytes as u64),
    ];
    gauges.extend(certificates.iter().map(|served| {
        ("certificate_expiry_timestamp_seconds", "When --tls expires", served.expiry_s())
    }));
    gateway.metrics.encode(&gauges)
}
