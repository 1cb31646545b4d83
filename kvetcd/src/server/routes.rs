//! Routes each HTTP request to its handler, and authenticates the caller.

use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use futures_util::FutureExt as _;
use hyper::body::{Bytes, Incoming};
use hyper::http::request::Parts;
use hyper::{Request, StatusCode, Version};
use tonic::{Code, Status};

use super::exchange::{Exchange, GRPC, JSON, Response, admit, failure, holding, whole_response};
use super::requests::Requests;
use super::{Connection, Server, probes, unread};
use crate::api::{Messages, cluster, election, lease, range, snapshot, txn, watch};
use crate::errors::{Error, Result};
use crate::gateway::WithoutLeader;
use crate::limits::{
    CALL_BYTES, FIELD_LEN_MAX, GUESSES_MAX, MESSAGE_LEN_MAX, OPEN_MESSAGE_LEN_MAX,
};
use crate::messages::parts::Format;
use crate::metrics::{CallTimer, MethodName};
use crate::users::{Caller, User};

/// Defines the enum `Method` and its lookup by path. Each method is listed with its service in
/// gRPC, its name there if that differs, and its paths for JSON.
macro_rules! methods {
    ($($service:literal { $($method:ident $(as $name:ident)? $($json:literal)|*,)* })*) => {
        #[derive(Clone, Copy)]
        enum Method { $($($method,)*)* }

        impl Method {
            fn at(path: &str) -> Option<(Method, MethodName)> {
                let (found, service, method) = match path {
                    $($(concat!("/", $service, "/", methods!($($name)? $method)) $(| $json)* => {
                        (Method::$method, $service, methods!($($name)? $method))
                    })*)*
                    _ => return None,
                };
                Some((found, MethodName { service, method, kind: found.kind() }))
            }
        }
    };
    ($name:ident $($other:ident)?) => { stringify!($name) };
}

impl Method {
    /// Returns the type of the method, as the metrics of gRPC name it.
    fn kind(self) -> &'static str {
        match self {
            Method::Watch | Method::LeaseKeepAlive => "bidi_stream",
            Method::RangeStream | Method::Observe | Method::Snapshot | Method::WatchHealth => {
                "server_stream"
            }
            _ => "unary",
        }
    }
}

methods! {
    "etcdserverpb.KV" {
        Range "kv/range",
        RangeStream,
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
    "etcdserverpb.Maintenance" {
        Status "maintenance/status",
        Alarm "maintenance/alarm",
        Defragment "maintenance/defragment",
        Snapshot "maintenance/snapshot",
    }
    "grpc.health.v1.Health" { CheckHealth as Check, WatchHealth as Watch, }
    "etcdserverpb.Auth" { Authenticate "auth/authenticate", AuthStatus "auth/status", }
}

/// The advice for unimplemented methods, keyed by a word in their path. The first match counts.
const REPLACEMENTS: [(&str, &str); 4] = [
    ("auth", "manage users and roles with `kvcli user`"),
    ("member", "change the members with `kvcli member`"),
    ("hash", "the nodes compare their states by themselves; see `kvcli doctor`"),
    ("leader", "use `kvcli transfer-leader`"),
];

pub(super) async fn respond(connection: &Connection, request: Request<Incoming>) -> Response {
    let (head, body) = request.into_parts();
    let head = essentials(head);
    let body = match head.version {
        Version::HTTP_2 => connection.unread.clone().queued(body),
        _ => unread::on_demand(body),
    };
    let path = head.uri.path();
    let versioned = ["/v3/", "/v3beta/", "/v3alpha/"].iter().find_map(|v3| path.strip_prefix(v3));
    let method = Method::at(versioned.unwrap_or(path));
    let name = method.map(|(_, name)| name);
    let timer = CallTimer::start(connection.server.gateway.clone(), name);
    let result = match method {
        _ if is_from_web_page(&head) => {
            Err(Error::Other(Code::PermissionDenied, "kvetcd: web pages may not call it".into()))
        }
        Some(_) if head.method != hyper::Method::POST => Err(Error::unimplemented("use POST")),
        Some((method, _)) => call(connection, method, &head, body, &timer).await,
        None if is_grpc(&head) || versioned.is_some() => Err(unimplemented(path)),
        None => {
            drop(body);
            page(connection, &head).boxed().await
        }
    };
    let result = result.map_err(Status::from);
    if result.is_err() || name.is_none_or(MethodName::is_unary) {
        timer.finish(&result);
    }
    result.unwrap_or_else(|status| failure(status, is_grpc(&head)))
}

/// The header fields that the gateway reads.
const FIELDS: [&str; 8] = [
    "authorization",
    "content-type",
    "grpc-encoding",
    "grpc-metadata-hasleader",
    "hasleader",
    "origin",
    "sec-fetch-site",
    "token",
];

/// Copies the parts of an HTTP request head that the gateway needs: version, method, path and the
/// headers in `FIELDS`, truncated to `FIELD_LEN_MAX`.
///
/// The original head can take ten times the memory that is charged for a call, and each of its
/// header fields keeps the buffer of all others alive.
fn essentials(whole: Parts) -> Parts {
    fn cut(bytes: &[u8]) -> &[u8] {
        &bytes[..bytes.len().min(FIELD_LEN_MAX)]
    }
    let (mut head, ()) = Request::new(()).into_parts();
    head.version = whole.version;
    head.method = whole.method;
    let target = whole.uri.path_and_query().map_or("/", |target| target.as_str());
    head.uri = cut(target.as_bytes()).try_into().unwrap_or_default();
    for name in FIELDS {
        if let Some(value) = whole.headers.get(name) {
            let value = cut(value.as_bytes()).try_into().expect("a part of a value is valid");
            head.headers.insert(name, value);
        }
    }
    head
}

fn field<'a>(head: &'a Parts, name: &str) -> Option<&'a str> {
    debug_assert!(FIELDS.contains(&name));
    head.headers
        .get(name)
        .map(|value| value.to_str().unwrap_or("?"))
        .filter(|text| !text.is_empty())
}

fn is_grpc(head: &Parts) -> bool {
    field(head, "content-type").is_some_and(|kind| kind.starts_with(GRPC))
}

/// Returns whether a web page has caused the request. A browser lets any page post to this machine,
/// but says that it does.
fn is_from_web_page(head: &Parts) -> bool {
    field(head, "origin").is_some()
        || field(head, "sec-fetch-site").is_some_and(|site| site != "none")
}

fn unimplemented(path: &str) -> Error {
    const SHOWN_LEN_MAX: usize = 100;
    let lower = path.to_ascii_lowercase();
    let path = &path[..path.floor_char_boundary(SHOWN_LEN_MAX)];
    match REPLACEMENTS.iter().find(|(word, _)| lower.contains(word)) {
        Some((_, advice)) => Error::unimplemented(format!("{path} is not implemented: {advice}")),
        None => Error::unimplemented(format!("unknown method {path}")),
    }
}

async fn call(
    connection: &Connection,
    method: Method,
    head: &Parts,
    body: Messages<Bytes>,
    timer: &Arc<CallTimer>,
) -> Result<Response> {
    use Method as M;
    let Server { gateway, users, .. } = &*connection.server;
    let peer = &connection.peer;
    let (user, memory, len_max) = match method {
        M::MemberList
        | M::Status
        | M::Alarm
        | M::Authenticate
        | M::AuthStatus
        | M::CheckHealth
        | M::WatchHealth => {
            (users.own.clone(), connection.open_memory.clone(), OPEN_MESSAGE_LEN_MAX)
        }
        _ => {
            let user = identify(connection, head).await?;
            let all =
                if let M::Watch = method { &user.memory.watchers } else { &user.memory.calls };
            let memory = all.child(peer.id);
            // A user whose memory is full of queued writes must still be able to renew its leases.
            if matches!(method, M::LeaseKeepAlive) && memory.available() < CALL_BYTES {
                (user, connection.open_memory.clone(), OPEN_MESSAGE_LEN_MAX)
            } else {
                (user, memory, MESSAGE_LEN_MAX)
            }
        }
    };
    if let M::Authenticate = method {
        connection.limit_guesses()?;
    }
    let call = Arc::new(admit(&memory)?);
    if gateway.node.borrow().is_none() && !matches!(method, M::CheckHealth | M::WatchHealth) {
        gateway.ready().boxed().await?;
    }
    if field(head, "grpc-encoding").is_some_and(|name| !["gzip", "identity"].contains(&name)) {
        return Err(Error::unimplemented("compress requests with gzip, or not at all"));
    }
    let needs_leader =
        field(head, "hasleader").or(field(head, "grpc-metadata-hasleader")) == Some("true");
    if needs_leader && *gateway.is_cut_off.borrow() {
        return Err(Error::NoLeader);
    }
    let requests = Requests {
        body,
        has_many: matches!(method, M::Watch | M::LeaseKeepAlive),
        format: if is_grpc(head) { Format::Grpc } else { Format::Json },
        len_max,
        encoded_len_max: gateway.options.max_request_bytes,
        memory: memory.charge(0),
        gzip_lock: connection.gzip_lock.clone(),
        unread: Default::default(),
    };
    let caller = &Caller { user, peer: peer.clone() };
    let without_leader = if needs_leader { WithoutLeader::Fail } else { WithoutLeader::Wait };
    let call = Exchange { caller, requests, without_leader, call, timer };
    // Boxed, so that each call needs only the memory of its own method.
    let response = match method {
        M::Range => call.unary(|request| range::range(caller, request)).boxed(),
        M::RangeStream => call.streaming(|all| range::range_stream(caller.clone(), all)).boxed(),
        M::Put => call.unary(|request| txn::put(caller, request)).boxed(),
        M::DeleteRange => call.unary(|request| txn::delete(caller, request)).boxed(),
        M::Txn => call.unary(|request| txn::txn(caller, request)).boxed(),
        M::Compact => call.unary(|request| range::compact(caller, request, timer)).boxed(),
        M::Watch => call.streaming(|all| watch::watch(caller.clone(), all)).boxed(),
        M::LeaseGrant => call.unary(|request| lease::grant(caller, request)).boxed(),
        M::LeaseRevoke => call.unary(|request| lease::revoke(caller, request)).boxed(),
        M::LeaseKeepAlive => call.streaming(|all| lease::keep_alive(caller.clone(), all)).boxed(),
        M::LeaseTimeToLive => call.unary(|lease| lease::time_to_live(caller, lease)).boxed(),
        M::LeaseLeases => call.unary(|()| lease::list(caller)).boxed(),
        M::Lock => call.unary(|request| election::lock(caller, request)).boxed(),
        M::Unlock => call.unary(|request| election::unlock(caller, request)).boxed(),
        M::Campaign => call.unary(|request| election::campaign(caller, request)).boxed(),
        M::Proclaim => call.unary(|request| election::proclaim(caller, request)).boxed(),
        M::Leader => call.unary(|request| election::leader(caller, request)).boxed(),
        M::Observe => call.streaming(|all| election::observe(caller.clone(), all)).boxed(),
        M::Resign => call.unary(|request| election::resign(caller, request)).boxed(),
        M::MemberList => call.unary(|()| cluster::members(gateway, peer)).boxed(),
        M::Status => call.unary(|()| cluster::status(caller)).boxed(),
        M::Alarm => call.unary(|request| cluster::alarm(gateway, request)).boxed(),
        M::Defragment => call.unary(cluster::defragment).boxed(),
        M::Snapshot => call.streaming(|all| snapshot::snapshot(caller.clone(), all)).boxed(),
        M::CheckHealth => call.unary(cluster::check_health).boxed(),
        M::WatchHealth => call.streaming(cluster::watch_health).boxed(),
        M::Authenticate => call
            .unary(|request| users.authenticate(peer, request))
            .map(|result| connection.note_guess(result))
            .boxed(),
        M::AuthStatus => call.unary(|()| cluster::auth_status(caller)).boxed(),
    };
    response.await.map_err(|error| caller.explain(error))
}

/// Authenticates a call by its token or certificate, before any byte of its body is decoded.
async fn identify(connection: &Connection, head: &Parts) -> Result<Arc<User>> {
    let Connection { server, peer, new_connection_slot, open_memory, .. } = connection;
    // Credentials of another scheme, such as Basic, are meant for a proxy.
    let bearer = |text| str::strip_prefix(text, "Bearer ").unwrap_or(text);
    let authorization = field(head, "authorization").map(bearer).filter(|text| !text.contains(' '));
    let token = field(head, "token").map(bearer).or(authorization);
    let user = match token.map(|token| clerk::AccessToken(token.to_owned())) {
        None => server.users.without_token(peer)?,
        Some(token) if let Some(user) = server.users.find(peer, &token) => user,
        Some(token) => {
            connection.limit_guesses()?;
            let _memory = admit(open_memory)?;
            match connection.note_guess(server.users.check(peer, token).boxed().await) {
                // etcd, too, ignores tokens while it has no users.
                Err(Error::AuthNotEnabled) => server.users.with_ignored_token(peer)?,
                checked => checked?,
            }
        }
    };
    *new_connection_slot.lock() = None;
    connection.unread.charge_to(user.memory.unread.child(peer.id));
    Ok(user)
}

impl Connection {
    /// Fails if the last token of this connection was wrong, and it has too many checks in
    /// progress. That preserves the quota of other connections from its address.
    fn limit_guesses(&self) -> Result<()> {
        let is_limited =
            self.is_suspect.load(Relaxed) && self.open_memory.held() >= GUESSES_MAX * CALL_BYTES;
        if is_limited { Err(Error::TooManyRequests) } else { Ok(()) }
    }

    fn note_guess<T>(&self, checked: Result<T>) -> Result<T> {
        self.is_suspect
            .store(matches!(checked, Err(Error::InvalidToken | Error::AuthFailed)), Relaxed);
        checked
    }
}

/// Serves the paths outside etcd's gRPC API: `/version`, the health probes and `/metrics`.
async fn page(
    Connection { server, open_memory, .. }: &Connection,
    head: &Parts,
) -> Result<Response> {
    let _memory = admit(open_memory)?;
    if let Some(response) = probes::probe(&server.users.own, &head.uri).await {
        return Ok(response);
    }
    let ok = |content_type, text: String| {
        let memory = open_memory.charge(text.len());
        whole_response(StatusCode::OK, content_type, holding(text.into(), memory))
    };
    Ok(match head.uri.path() {
        "/version" => {
            let server = &server.gateway.options.etcd_version;
            let (minor, _) = server.rsplit_once('.').unwrap_or_default();
            ok(JSON, format!(r#"{{"etcdserver":"{server}","etcdcluster":"{minor}.0"}}"#))
        }
        "/metrics" => {
            ok("application/openmetrics-text; version=1.0.0; charset=utf-8", metrics(server))
        }
        _ => {
            let message = "kvetcd: no such path: there are /v3/..., /version, /health, /livez, \
                           /readyz and /metrics";
            return Err(Error::Other(Code::NotFound, message.into()));
        }
    })
}

fn metrics(Server { gateway, users, connections, certificates, .. }: &Server) -> String {
    let mut gauges = vec![
        ("has_leader", "1 if the cluster answers", gateway.has_leader().into()),
        ("connections", "Open connections of clients", connections.held() as u64),
        ("tokens", "Tokens that have a client of the cluster", users.token_count() as u64),
        ("buffer_bytes", "Memory of requests, replies and watchers", users.memory.held() as u64),
        ("max_buffer_bytes", "The limit of that", gateway.quotas.buffer_bytes as u64),
    ];
    gauges.extend(certificates.iter().map(|served| {
        ("certificate_expiry_timestamp_seconds", "When --tls expires", served.expiry_s())
    }));
    gateway.metrics.encode(gateway, &gauges)
}
