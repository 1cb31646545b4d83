//! Tests of the limits that keep one client from starving the others.

use std::io::{Read as _, Write as _};

use hyper::body::Bytes;
use serde_json::json;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, unique};
use tonic::Code;

use crate::client::{PLAIN, Streams, frame};
use crate::server::{Server, all_keys, fill, start};

/// Returns a command that runs a gateway under the option `limit` of `ulimit`.
fn limited(limit: &str) -> std::process::Command {
    let mut command = launcher::command("sh");
    let script = format!(r#"ulimit {limit}; exec "$0" "$@""#);
    command.args(["-c", &script, env!("CARGO_BIN_EXE_kvetcd")]);
    command
}

fn start_limited(limit: &str) -> (Cluster, Server) {
    let cluster = Cluster::start(1);
    let host = unique::loopback().to_string();
    let mut command = limited(limit);
    command.args(["--listen", &format!("{host}:7379"), "--endpoints", &cluster.endpoints()]);
    command.args(["--timeout", tests::cli::LONG_TIMEOUT]);
    let gateway = Server::start(command, &host, &cluster);
    (cluster, gateway)
}

#[test]
fn a_gateway_with_less_than_its_least_memory_does_not_start() {
    let refused = tests::CommandOutput::run(limited("-d 100000"), b"");
    refused.expect_code(78).expect_output(&["needs 128"]);
}

#[test]
fn a_gateway_with_its_least_memory_survives_clients_that_all_read_more_than_that() {
    let (cluster, gateway) = start_limited("-d 131072");
    fill(&cluster, 50, 1_400_000);
    let error = gateway.call("kv/range", all_keys(json!({}))).unwrap_err();
    assert!(error.contains("read with a limit"), "{error}");
    std::thread::scope(|scope| {
        for _ in 0..90 {
            // It may be refused as busy, or closed for reading too slowly.
            scope.spawn(|| gateway.call("kv/range", json!({"key": "k00"})).is_ok());
        }
    });
    gateway.wait_for_metric("buffer_bytes", 0);
    gateway.put("k", &"v".repeat(1_400_000)).unwrap();
}

#[test]
fn an_idle_gateway_gives_back_the_memory_of_a_large_reply() {
    let (cluster, gateway) = start_limited("-d 4000000");
    fill(&cluster, 30, 1_400_000);
    let memory_kib = |field| tests::process::memory_kib(gateway.process.id(), field);
    let before = memory_kib("RssAnon:");
    let mut call = gateway.begin("kv/range", all_keys(json!({})));
    call.wait_for_bytes();
    assert!(memory_kib("RssAnon:") > before + 30_000);
    drop(call);
    wait_until("the memory is released", WAIT_MAX, || memory_kib("RssAnon:") < before + 20_000);
}

#[test]
fn a_gateway_with_its_least_memory_survives_long_events_for_all_its_tokens() {
    let (cluster, gateway) = start_limited("-d 131072");
    let tokens = (0..10).map(|number| {
        let user = format!("u{number}");
        let file = cluster.path().join(&user).display().to_string();
        cluster.kvcli(["user", "add", &user]).expect_code(0);
        cluster.kvcli(["user", "token", &user, &file]).expect_code(0);
        cluster.kvcli(["user", "grant", &user, "read", "k"]).expect_code(0);
        std::fs::read_to_string(file).unwrap()
    });
    let users: Vec<_> = tokens.map(|it| gateway.with(&format!("Token: {}", it.trim()))).collect();
    let since = gateway.put("k", "").unwrap();
    for _ in 0..4 {
        gateway.put("k", &"v".repeat(1_500_000)).unwrap();
    }
    let create = json!({"key": "k", "start_revision": since + 1, "prev_kv": true});
    let watch = json!({"create_request": create});
    let mut streams: Vec<_> =
        users.iter().cycle().take(100).map(|user| user.begin("watch", watch.clone())).collect();
    gateway.put("k", "last").unwrap();
    streams.iter_mut().for_each(crate::client::Call::wait_for_bytes);
    drop(streams);
    gateway.wait_for_metric("buffer_bytes", 0);
}

#[test]
fn an_address_gets_half_of_the_connection_limit_at_most() {
    let (_cluster, gateway) = start_limited("-n 80");
    gateway.wait_for_metric("connections", 1);
    let _streams = [(); 30].map(|()| gateway.watch(json!({"key": "k"})));
    assert_eq!(gateway.get("k").unwrap_err(), "ended");
}

#[test]
fn too_many_silent_connections_are_refused_while_an_established_watch_keeps_working() {
    tests::connections::allow_connections(3000);
    let (cluster, gateway) = start("--client-timeout 1h");
    let mut stream = gateway.watch(json!({"key": "k"}));
    let _silent = [(); 2048].map(|()| gateway.connect());
    assert_eq!(gateway.connect().read(&mut [0]).unwrap(), 0);
    cluster.clerk().put("k", "").unwrap();
    assert_eq!(stream.events().len(), 1);
}

#[test]
fn oversized_headers_and_http_get_of_an_api_method_are_refused() {
    let (_cluster, gateway) = start("");
    let long = format!("GET /livez HTTP/1.1\r\nOther: {}\r\n\r\n", "x".repeat(100_000));
    for (head, status) in [(&long[..], b"431"), ("GET /v3/lease/grant HTTP/1.1\r\n\r\n", b"501")] {
        let mut socket = gateway.connect();
        let mut line = *b"HTTP/1.1 ???";
        let _may_be_closed = socket.write_all(head.as_bytes());
        socket.read_exact(&mut line).unwrap();
        assert!(line.ends_with(status), "{}", line.escape_ascii());
    }
}

#[test]
fn an_unread_watch_does_not_block_other_clients_from_the_same_address() {
    let (cluster, gateway) = start("--max-buffer-bytes 16MiB --client-timeout 1h");
    // More than the sockets and a share hold, so the first watcher takes the place beyond the
    // limit.
    fill(&cluster, 8, 1 << 20);
    let deleted = cluster.clerk().delete_prefix("k").unwrap().position.0;
    let create = all_keys(json!({"start_revision": deleted, "prev_kv": true}));
    let mut unread = gateway.watch(create.clone());
    unread.wait_for_bytes();
    gateway.put("other", &"v".repeat(100_000)).unwrap();
    assert_eq!(gateway.metric("stalled_streams_total"), 0, "nobody waits yet");
    assert_eq!(gateway.watch(create).events().len(), 8);
    assert_eq!(gateway.metric("stalled_streams_total"), 1);
}

#[test]
fn a_connection_at_its_watcher_quota_does_not_block_watches_on_another() {
    let (_cluster, gateway) = start("--max-buffer-bytes 16MiB");
    let mut greedy = gateway.watch(json!({"key": "k"}));
    let create = |number| json!({"key": format!("{number:5000}")});
    let mut responses =
        (0..300).map(|one| greedy.send(json!({"create_request": create(one)})).next());
    assert!(responses.any(|response| format!("{response:?}").contains("too many requests")));
    gateway.watch(create(300));
}

#[test]
fn a_cancelled_write_stays_charged_to_the_memory_quota_while_it_is_retried() {
    let (mut cluster, gateway) = start("");
    gateway.put("k", "").unwrap();
    cluster.pause(0);
    let call = gateway.begin("kv/put", json!({"key": "k", "value": "v".repeat(100_000)}));
    let is_counted = || gateway.metric("buffer_bytes") > 190_000;
    tests::wait_until("it is decoded", tests::wait::WAIT_MAX, is_counted);
    drop(call);
    gateway.wait_for_metric("connections", 1);
    assert!(is_counted());
}

#[tokio::test]
async fn the_limit_of_concurrent_http2_streams_is_advertised() {
    let (_cluster, gateway) = start("");
    let streams = Streams::open(&gateway).await;
    assert_eq!(streams.first_of(1, "Maintenance/Defragment", None).await, Code::Ok);
    assert_eq!(streams.0.current_max_send_streams(), 10_000);
}

#[tokio::test]
async fn a_fourth_concurrent_snapshot_download_is_refused_without_asking_the_cluster() {
    let (mut cluster, gateway) = start("");
    let streams = Streams::open(&gateway).await;
    gateway.put("k", "").unwrap(); // until it has found its cluster, all calls wait
    cluster.pause(0);
    assert_eq!(streams.first_of(4, "Maintenance/Snapshot", None).await, Code::ResourceExhausted);
}

#[tokio::test]
async fn a_flood_of_tiny_watch_requests_is_throttled_at_the_memory_quota_and_not_disconnected() {
    let (mut cluster, gateway) = start("--max-buffer-bytes 128MiB");
    gateway.put("k", "").unwrap();
    cluster.pause(0);
    let streams = Streams::open(&gateway).await;
    let (response, mut requests) = begin(&streams, "etcdserverpb.Watch/Watch").await;
    let create = b"\x0a\x03\x0a\x01k";
    let cancel = b"\x12\x02\x08\x00";
    requests.send_data(frame(PLAIN, create).into(), false).unwrap();
    for left in (0..20_000).rev() {
        requests.send_data(frame(PLAIN, cancel).into(), left == 0).unwrap();
    }
    let client = gateway.clone();
    tokio::task::spawn_blocking(move || client.wait_for_backlog(4_000)).await.unwrap();
    assert!(gateway.metric("buffer_bytes") < 17 << 20);
    cluster.resume(0);
    let mut body = response.await.unwrap().into_body();
    while body.data().await.transpose().unwrap().is_some() {}
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "0");
}

/// Starts a gRPC call of the method `path`. Returns the future of its response, and the stream on
/// which the test sends the request bytes.
async fn begin(
    streams: &Streams,
    path: &str,
) -> (h2::client::ResponseFuture, h2::SendStream<Bytes>) {
    let head = hyper::Request::post(format!("http://h/{path}"));
    let head = head.header("content-type", "application/grpc").body(()).unwrap();
    streams.0.clone().ready().await.unwrap().send_request(head, false).unwrap()
}

/// Sends `bytes` as flow control allows, and returns when the connection has taken all of them.
async fn send_all(requests: &mut h2::SendStream<Bytes>, mut bytes: Bytes) {
    while !bytes.is_empty() {
        requests.reserve_capacity(bytes.len());
        let len = std::future::poll_fn(|context| requests.poll_capacity(context)).await;
        requests.send_data(bytes.split_to(len.unwrap().unwrap().min(bytes.len())), false).unwrap();
    }
}

#[tokio::test]
async fn the_longest_request_can_be_sent_without_waiting_for_a_window_update() {
    let (_cluster, gateway) = start("");
    let tcp = tokio::net::TcpStream::connect(&gateway.address).await.unwrap();
    let mut client = h2::client::Builder::new();
    let (sender, connection) = client.max_send_buffer_size(8 << 20).handshake(tcp).await.unwrap();
    tokio::spawn(connection);
    let streams = Streams(sender);
    assert_eq!(streams.first_of(1, "Maintenance/Defragment", None).await, Code::Ok);
    let (_response, mut request) = begin(&streams, "etcdserverpb.KV/Put").await;
    request.reserve_capacity(wire::limits::VALUE_LEN_MAX);
    let capacity = std::future::poll_fn(|context| request.poll_capacity(context)).await;
    assert_eq!(capacity.unwrap().unwrap(), wire::limits::VALUE_LEN_MAX);
}

#[tokio::test]
async fn unread_frames_count_as_memory_and_a_call_that_exceeds_its_quota_gets_resource_exhausted() {
    const FLOOD_LEN: usize = 3 << 20;
    let (mut cluster, gateway) = start("--max-buffer-bytes 16MiB");
    gateway.put("k", "").unwrap();
    cluster.pause(0);
    let streams = Streams::open(&gateway).await;
    let (response, mut requests) = begin(&streams, "etcdserverpb.Watch/Watch").await;
    // The watcher waits for the paused node. The cancels have an unknown field of 1,000 bytes.
    let create = frame(PLAIN, b"\x0a\x03\x0a\x01k");
    let cancel = frame(PLAIN, &[&b"\x12\x02\x08\x07\x7a\xe8\x07"[..], &[0; 1_000]].concat());
    send_all(&mut requests, [create, cancel.repeat(FLOOD_LEN / cancel.len())].concat().into())
        .await;
    // More short frames than `h2` tolerates on a stream that nobody reads.
    for _ in 0..40_000 {
        send_all(&mut requests, frame(PLAIN, b"").into()).await;
    }
    // This call comes after the flood.
    assert_eq!(streams.first_of(1, "Maintenance/Defragment", None).await, Code::Ok);
    assert!((2 << 20..4 << 20).contains(&gateway.metric("buffer_bytes")));
    cluster.resume(0);
    let mut body = response.await.unwrap().into_body();
    while body.data().await.transpose().unwrap().is_some() {}
    assert_eq!(body.trailers().await.unwrap().unwrap()["grpc-status"], "8");
}

#[tokio::test]
async fn a_connection_is_still_served_after_a_client_has_reset_its_stream_with_an_error() {
    let (_cluster, gateway) = start("");
    let streams = Streams::open(&gateway).await;
    for _ in 0..10 {
        let (response, mut requests) = begin(&streams, "etcdserverpb.Watch/Watch").await;
        requests.send_data(frame(PLAIN, b"\x0a\x03\x0a\x01k").into(), false).unwrap();
        let mut responses = response.await.unwrap().into_body();
        responses.data().await.unwrap().unwrap();
        requests.send_reset(h2::Reason::INTERNAL_ERROR);
        let next_call = streams.first_of(1, "Maintenance/Defragment", None);
        assert_eq!(tokio::time::timeout(WAIT_MAX, next_call).await, Ok(Code::Ok));
    }
}

#[tokio::test]
async fn extra_bytes_after_the_only_request_of_a_grpc_call_are_dropped_and_use_no_memory() {
    let (_cluster, gateway) = start("");
    gateway.put("e/1", "the leader of the election e").unwrap();
    let calls: [(&str, &[u8]); 2] =
        [("grpc.health.v1.Health/Watch", b""), ("v3electionpb.Election/Observe", b"\x0a\x01e")];
    for (path, request) in calls {
        let streams = Streams::open(&gateway).await;
        let (response, mut requests) = begin(&streams, path).await;
        requests.send_data(frame(PLAIN, request).into(), false).unwrap();
        let mut responses = response.await.unwrap().into_body();
        responses.data().await.unwrap().unwrap();
        send_all(&mut requests, vec![0; 2 << 20].into()).await;
        assert_eq!(streams.first_of(1, "Maintenance/Defragment", None).await, Code::Ok);
        assert!(gateway.metric("buffer_bytes") < 100_000, "{path}");
    }
}

#[tokio::test]
async fn a_stream_is_charged_for_a_queue_of_responses_only_if_it_has_several_watchers() {
    let (_cluster, gateway) = start("");
    let streams = Streams::open(&gateway).await;
    let (response, mut requests) = begin(&streams, "etcdserverpb.Watch/Watch").await;
    let mut responses = response.await.unwrap().into_body();
    let mut growths = Vec::new();
    for _ in 0..3 {
        let before = gateway.metric("buffer_bytes");
        requests.send_data(frame(PLAIN, b"\x0a\x03\x0a\x01k").into(), false).unwrap();
        responses.data().await.unwrap().unwrap();
        growths.push(gateway.metric("buffer_bytes").saturating_sub(before) > 20_000);
    }
    assert_eq!(growths, [false, true, false]);
}

#[tokio::test]
async fn the_events_of_many_watchers_on_one_stream_are_batched_into_few_http2_frames() {
    const WATCHER_COUNT: usize = 100;
    let (_cluster, gateway) = start("");
    let streams = Streams::open(&gateway).await;
    let (response, mut requests) = begin(&streams, "etcdserverpb.Watch/Watch").await;
    let creates = frame(PLAIN, b"\x0a\x03\x0a\x01k").repeat(WATCHER_COUNT);
    requests.send_data(creates.into(), false).unwrap();
    let mut body = response.await.unwrap().into_body();
    // Reads one response for each watcher, and returns the number of frames that they came in.
    let mut count_frames = async || {
        let mut unread = Vec::new();
        let mut frame_count = 0;
        for _ in 0..WATCHER_COUNT {
            // Each is shorter than 256 bytes, so the fifth byte is its length.
            while unread.get(4).is_none_or(|len| unread.len() < 5 + usize::from(*len)) {
                unread.extend(body.data().await.unwrap().unwrap());
                frame_count += 1;
            }
            unread.drain(..5 + usize::from(unread[4]));
        }
        frame_count
    };
    count_frames().await;
    gateway.put("k", "v").unwrap();
    assert!(count_frames().await < WATCHER_COUNT / 4);
}

#[test]
fn queued_keep_alives_for_one_lease_are_merged_into_fewer_renewals_but_all_answered() {
    let (mut cluster, gateway) = start("");
    gateway.call("lease/grant", json!({"ID": 1, "TTL": 1000})).unwrap();
    let before = gateway.put("k", "").unwrap();
    cluster.pause(0);
    let mut stream = gateway.open("lease/keepalive");
    stream.send_text(&r#"{"ID":1}"#.repeat(5_000));
    // More other leases than can be in flight. They show when all repetitions have been read.
    stream.send_text(&String::from_iter((2..1_102).map(|id| json!({"ID": id}).to_string())));
    gateway.wait_for_backlog(1_100);
    cluster.resume(0);
    assert_eq!((0..6_100).filter(|_| stream.next().unwrap()["TTL"] == 1000).count(), 5_000);
    assert!(gateway.put("k", "").unwrap() - before < 5_000, "each has an entry of the log");
}

#[test]
fn an_unfinished_upload_is_charged_for_its_whole_buffer() {
    let (_cluster, gateway) = start("--client-timeout 1h");
    let mut upload = gateway.open("kv/put");
    upload.send_text(&format!(r#"{{"key": "{}"#, "a".repeat(600_000)));
    // A buffer doubles when it is full, and so is soon far larger than its content.
    let is_ahead = (61..150).any(|count| {
        let sent = count * 10_000;
        upload.send_text(&"a".repeat(10_000));
        tests::wait_until("it has arrived", WAIT_MAX, || gateway.metric("buffer_bytes") >= sent);
        gateway.metric("buffer_bytes") > sent + 200_000
    });
    assert!(is_ahead);
}

#[tokio::test]
async fn open_calls_do_not_keep_unneeded_header_fields_in_memory() {
    const CALL_COUNT: u64 = 500;
    let (_cluster, gateway) = start("--client-timeout 1h");
    gateway.put("k", "").unwrap();
    let resident_kib = || tests::process::memory_kib(gateway.process.id(), "RssAnon:");
    let before = resident_kib();
    let streams = Streams::open(&gateway).await;
    let mut head = hyper::Request::post("http://h/etcdserverpb.KV/Put");
    for number in 0..800 {
        head = head.header(format!("x{number}"), "");
    }
    let head = head.header("content-type", "application/grpc").body(()).unwrap();
    let mut calls = Vec::new();
    for _ in 0..CALL_COUNT {
        let mut sender = streams.0.clone().ready().await.unwrap();
        calls.push(sender.send_request(head.clone(), false).unwrap());
    }
    assert_eq!(streams.first_of(1, "Maintenance/Defragment", None).await, Code::Ok);
    assert!(gateway.metric("buffer_bytes") >= CALL_COUNT * 16_000, "they are open");
    let kib_per_call = resident_kib().saturating_sub(before) / CALL_COUNT;
    assert!(kib_per_call < 60, "{kib_per_call}");
}

#[test]
fn the_status_of_an_empty_store_reports_a_nonzero_db_size() {
    let cluster = Cluster::start(1);
    let gateway = Server::gateway(&cluster, "");
    let status = || gateway.call("maintenance/status", json!({}));
    wait_until("the gateway knows a node", WAIT_MAX, || status().is_ok());
    assert_eq!(status().unwrap()["dbSize"], 1);
}
