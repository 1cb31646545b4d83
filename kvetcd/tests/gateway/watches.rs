//! Tests of watch streams.

use std::collections::{BTreeMap, BTreeSet};

use clerk::internal::Request;
use serde_json::json;
use wire::{Condition, NewLease, Op, OwnedOp, TxnBuilder, Write, WriteOutcome};

use crate::client::revision;
use crate::server::{Server, all_keys, fill, start};

#[test]
fn watchers_of_the_same_keys_share_one_watch_and_each_gets_only_its_keys() {
    let (_cluster, gateway) = start("");
    let keys = Vec::from_iter((0..10).map(|number| format!("k{number}")));
    let pair = |key| [(); 2].map(|()| gateway.watch(json!({"key": key})));
    let mut streams = Vec::from_iter(keys.iter().map(pair));
    for (key, pair) in keys.iter().zip(&mut streams) {
        let written = gateway.put(key, "v").unwrap();
        assert!(pair.iter_mut().all(|stream| stream.events()[0]["kv"]["mod_revision"] == written));
    }
    assert_eq!([gateway.metric("watchers"), gateway.metric("feeds")], [20, 10]);
    drop(streams);
    gateway.wait_for_metric("buffer_bytes", 0);
    assert_eq!([gateway.metric("watchers"), gateway.metric("feeds")], [0, 0]);
}

#[test]
fn an_idle_watch_survives_heavy_writes_to_other_keys_and_resumes_at_another_gateway() {
    let (cluster, gateway) = start("");
    cluster.kvcli(["cluster", "history", "4MiB"]).expect_code(0);
    let create = json!({"key": "quiet", "start_revision": gateway.put("quiet", "").unwrap() + 1});
    let mut connected = gateway.watch(create.clone());
    for _ in 0..3 {
        fill(&cluster, 4, 1 << 20);
    }
    let restarted = Server::gateway(&cluster, "");
    let mut resumed = restarted.watch(create);
    gateway.put("quiet", "after").unwrap();
    for stream in [&mut connected, &mut resumed] {
        assert_eq!(stream.events()[0]["kv"]["value"], "after");
    }
}

#[test]
fn a_quiet_watcher_that_asks_for_progress_survives_a_compaction() {
    let (_cluster, gateway) = start("");
    // It is lost if the compaction falls between two requests of its feed.
    tests::wait::repeat("its feed waits at the node", || {
        let mut stream = gateway.watch(json!({"key": "quiet"}));
        let [.., last] = [(); 5].map(|()| gateway.put("other", "").unwrap());
        gateway.call("kv/compaction", json!({"revision": last})).unwrap();
        let progress = stream.send(json!({"progress_request": {}})).next()?;
        if progress["header"]["revision"] == last { Ok(()) } else { Err(progress.to_string()) }
    });
}

#[test]
fn a_revision_is_split_only_for_a_watcher_that_wants_fragments() {
    let (cluster, gateway) = start("");
    let clerk = cluster.clerk();
    for number in 0..9 {
        clerk.put(format!("k{number}"), vec![b'v'; 200_000]).unwrap();
    }
    let watch = |start: i64, fragment: bool| {
        let mut create = json!({"key": "k", "range_end": "l", "prev_kv": true});
        create["start_revision"] = start.into();
        create["fragment"] = fragment.into();
        gateway.watch(create)
    };
    let small = gateway.put("k", "small").unwrap();
    let mut fragments = watch(0, true);
    clerk.delete_prefix("k").unwrap();
    assert_eq!(fragments.next().unwrap()["fragment"], true);
    assert!(fragments.next().unwrap()["fragment"].is_null());
    let mut whole = watch(small, false);
    assert_eq!([whole.events().len(), whole.events().len()], [1, 10]);
}

#[test]
fn each_revision_has_its_own_response_unless_the_watcher_is_far_behind() {
    let (cluster, gateway) = start("");
    let clerk = cluster.clerk();
    let puts =
        Vec::from_iter((0..16).map(|number| gateway.put(&format!("k{number}"), "").unwrap()));
    clerk.delete_prefix("k").unwrap();
    let watch = |start: i64| gateway.watch(all_keys(json!({"start_revision": start})));

    let mut close_behind = watch(puts[1]);
    for put in &puts[1..] {
        let response = close_behind.next().unwrap();
        assert_eq!(response["events"].as_array().unwrap().len(), 1);
        assert_eq!(revision(&response), *put);
    }
    assert_eq!(close_behind.events().len(), 16, "the deletes have one revision");

    let mut far_behind = watch(puts[0]);
    assert_eq!(far_behind.events().len(), 16 + 16);
}

#[test]
fn a_notification_of_progress_follows_all_events_up_to_its_revision() {
    let (cluster, gateway) = start("");
    let clerk = cluster.clerk();
    let first = gateway.put("k", "").unwrap();
    // Each is a page of its own.
    for _ in 0..8 {
        clerk.put("k", vec![b'v'; 140_000]).unwrap();
    }
    let last = gateway.put("other", "").unwrap();
    let mut stream = gateway.open("watch");
    stream.send(json!({"create_request": {"key": "k", "start_revision": first}}));
    stream.send(json!({"progress_request": {}})).next().unwrap();
    let mut count = 0;
    while count < 9 {
        count += stream.events().len();
    }
    let progress = stream.next().unwrap();
    assert_eq!((&progress["watch_id"], revision(&progress)), (&json!(-1), last));
}

#[test]
fn an_idle_watcher_gets_progress_notifications_only_if_it_has_requested_them() {
    let (_cluster, gateway) = start("--progress-interval 50ms");
    let mut stream = gateway.watch(json!({"key": "silent"}));
    stream.send(json!({"create_request": {"key": "k", "progress_notify": true, "watch_id": 7}}));
    stream.next().unwrap();
    let written = gateway.put("other", "").unwrap();
    loop {
        let notification = stream.next().unwrap();
        assert_eq!(notification["watch_id"], 7);
        if revision(&notification) == written {
            break;
        }
    }
}

#[test]
fn a_watch_from_a_compacted_revision_is_cancelled_and_its_stream_ends() {
    let (_cluster, gateway) = start("");
    let _keeps_the_events_in_the_feed = gateway.watch(json!({"key": "k"}));
    let [old, new] = ["a", "b"].map(|value| gateway.put("k", value).unwrap());
    gateway.call("kv/compaction", json!({"revision": new})).unwrap();
    let from = |start| json!({"key": "k", "start_revision": start});
    let mut stream = gateway.begin("watch", json!({"create_request": from(old)}));
    assert_eq!(stream.next().unwrap()["created"], true);
    assert_eq!(stream.next().unwrap()["compact_revision"], new);
    assert_eq!(stream.next().unwrap_err(), "ended");
    assert_eq!(gateway.watch(from(new)).events()[0]["kv"]["value"], "b");
}

#[test]
fn a_watcher_that_does_not_read_is_cancelled_and_takes_little_memory() {
    let (cluster, gateway) = start("--client-timeout 3s");
    let clerk = cluster.clerk();
    let mut stream = gateway.watch(json!({"key": "k"}));
    // More than the sockets hold.
    for _ in 0..80 {
        clerk.put("k", vec![b'v'; 256 << 10]).unwrap();
    }
    gateway.wait_for_metric("stalled_streams_total", 1);
    assert_eq!(gateway.metric("watchers"), 0);
    assert!(gateway.metric("buffer_bytes") < 8 << 20);
    let mut sent = 0;
    let cancel = loop {
        let response = stream.next().unwrap();
        if response["canceled"] == true {
            break response;
        }
        sent = revision(&response);
    };
    assert_eq!(revision(&cancel), sent);
    assert!(cancel["cancel_reason"].to_string().contains("did not read"));
}

#[test]
fn a_revision_larger_than_the_memory_limit_is_sent_whole() {
    let (cluster, gateway) = start("--max-buffer-bytes 16MiB");
    fill(&cluster, 20, 256 << 10);
    let mut stream = gateway.watch(all_keys(json!({"prev_kv": true})));
    gateway.call("kv/deleterange", all_keys(json!({}))).unwrap();
    assert_eq!(stream.events().len(), 20);
}

#[test]
fn a_watch_event_larger_than_the_reply_limit_of_a_poll_is_still_delivered_in_order() {
    let (cluster, gateway) = start("");
    let mut stream = gateway.watch(json!({"key": "k", "prev_kv": true}));
    let clerk = cluster.clerk();
    for number in 0..200 {
        stream.send(json!({"create_request": {"key": format!("other{number}")}})).next().unwrap();
    }
    for len in [1, 1, 400_000, 400_000, 1] {
        let written = clerk.put("k", vec![b'v'; len]).unwrap().position.0;
        assert_eq!(stream.events()[0]["kv"]["mod_revision"], written);
    }
}

#[test]
fn watchers_that_resume_together_are_created_in_order_and_get_what_they_have_missed() {
    let (cluster, gateway) = start("");
    let first = gateway.put("other", "").unwrap();
    fill(&cluster, 40, 1);
    let create = |id| json!({"key": format!("k{id:02}"), "start_revision": first});
    let mut stream = gateway.open("watch");
    for id in 0..80 {
        stream.send(json!({"create_request": create(id)}));
    }
    stream.send(json!({"progress_request": {}}));
    let mut created = 0;
    let mut changed = Vec::new();
    for _ in 0..80 + 40 {
        let response = stream.next().unwrap();
        let id = response["watch_id"].as_i64().unwrap_or(0);
        if response["created"] == true {
            assert_eq!(id, created);
            created += 1;
        } else {
            assert!(id < created && response["events"][0]["kv"]["key"] == create(id)["key"]);
            changed.push(id);
        }
    }
    changed.sort_unstable();
    assert_eq!(changed, Vec::from_iter(0..40));
    assert_eq!(stream.next().unwrap()["watch_id"], -1);
    let written = gateway.put("k79", "").unwrap();
    assert_eq!(stream.events()[0]["kv"]["mod_revision"], written);
}

/// `etcdctl make-mirror` copies each revision in one transaction, which may have at most 128
/// operations and no key twice. The test lets 600 keys expire at about the same time, and
/// repeatedly creates a key again as soon as its lease has expired.
#[test]
fn a_watched_revision_has_at_most_128_events_and_no_key_twice_even_when_leases_expire() {
    let (cluster, gateway) = start("");
    let clerk = cluster.clerk();
    tests::wait_until("the level has risen", tests::wait::WAIT_MAX, || {
        cluster.status().number("n1", "level") == Some(wire::LEVEL_MAX.into())
    });
    let mut mirror = gateway.watch(all_keys(json!({})));
    let put = Write::Put { lease: Some(NewLease::Ttl { ttl_ms: 100 }), value: b"" };
    let submit = |op: OwnedOp| clerk.submit(Request::Write(op), tests::wait::WAIT_MAX);
    // Writes that arrive together get the same deadline.
    let groups = Vec::from_iter((0..12).map(|group| {
        let mut txn = TxnBuilder::default();
        for key in 0..50 {
            txn.write(format!("k/{group}/{key}").as_bytes(), put);
        }
        txn.build()
    }));
    for pending in Vec::from_iter(groups.into_iter().map(submit)) {
        pending.wait().unwrap();
    }
    let takeover = Op::Key { key: b"k", only_if: Some(Condition::Absent), write: put };
    let mut takeovers = 0;
    while takeovers < 5 {
        let written: wire::Written = submit(takeover.into()).wait().unwrap().decode().unwrap();
        takeovers += u32::from(matches!(written.outcome, WriteOutcome::Swapped { .. }));
    }
    let end = gateway.put("k end", "").unwrap();

    let mut revisions = BTreeMap::<i64, BTreeSet<String>>::new();
    while !revisions.contains_key(&end) {
        for event in mirror.events() {
            let keys = revisions.entry(event["kv"]["mod_revision"].as_i64().unwrap()).or_default();
            assert!(keys.insert(event["kv"]["key"].to_string()), "twice in a revision: {event}");
            assert!(keys.len() <= 128, "too many in a revision: {event}");
        }
    }
}
