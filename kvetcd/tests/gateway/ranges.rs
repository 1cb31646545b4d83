//! Tests of long and paged reads.

use kvetcd::messages::{RangeRequest, RangeResponse, RangeStreamResponse, TxnRequest, TxnResponse};
use prost::Message as _;
use serde_json::{Value, json};

use crate::client::{Client, revision};
use crate::server::{Server, all_keys, fill, start};

fn range(gateway: &Client, request: Value) -> RangeResponse {
    gateway.messages::<RangeRequest, _>("KV/Range", request).unwrap().remove(0)
}

#[test]
fn concurrent_replies_larger_than_the_memory_limit_all_complete() {
    let (cluster, gateway) = start("--max-buffer-bytes 16MiB --client-timeout 1h");
    fill(&cluster, 17, 1 << 20);
    std::thread::scope(|scope| {
        for _ in 0..3 {
            scope.spawn(|| assert_eq!(range(&gateway, all_keys(json!({}))).kvs.len(), 17));
        }
    });
    gateway.wait_for_metric("buffer_bytes", 0);
}

#[test]
fn a_range_read_at_the_current_revision_survives_concurrent_compactions() {
    let (cluster, gateway) = start("");
    fill(&cluster, 30, 256 << 10);
    let clerk = cluster.clerk();
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| {
            for (order, last) in [("ASCEND", b"k24"), ("DESCEND", b"k05")].repeat(2) {
                let found = range(&gateway, all_keys(json!({"limit": 25, "sort_order": order})));
                assert_eq!((found.kvs.len(), found.count, found.more), (25, 30, true));
                assert_eq!(found.kvs[24].key, last);
                let revision = found.header.unwrap().revision;
                assert!(found.kvs.iter().all(|kv| kv.mod_revision <= revision));
                let gets = vec![json!({"request_range": {"key": "other"}}); 50];
                gateway.call("kv/txn", json!({"success": gets})).unwrap();
            }
        });
        while !reader.is_finished() {
            clerk.compact(clerk.put("k15", "").unwrap().position).unwrap();
        }
    });
}

#[test]
fn a_paginated_range_read_does_not_recount_all_remaining_keys_for_every_page() {
    for order in ["ASCEND", "DESCEND"] {
        let (cluster, one) = start("");
        let gateways = [one, Server::gateway(&cluster, "")];
        fill(&cluster, 40, 0);
        let mut request = all_keys(json!({"limit": 2, "sort_order": order}));
        for (page, gateway) in (0..20).zip(gateways.iter().cycle()) {
            let found = gateway.call("kv/range", request.clone()).unwrap();
            assert_eq!(found["count"], 40 - 2 * page);
            if page == 0 {
                request["revision"] = revision(&found).into();
                gateway.put("k20 is too new", "").unwrap();
            }
            let last = found["kvs"][1]["key"].as_str().unwrap();
            match order {
                "ASCEND" => request["key"] = format!("{last}\0").into(),
                _ => request["range_end"] = last.into(),
            }
        }
        assert!(gateways.iter().all(|gateway| gateway.metric("counted_keys_total") <= 80));
        assert_eq!(range(&gateways[0], all_keys(json!({"limit": 2}))).count, 41);
    }
}

#[test]
fn the_merged_parts_of_a_range_stream_equal_the_unary_response() {
    let (cluster, gateway) = start("");
    fill(&cluster, 6, 200_000);
    for (request, part_count) in [
        (json!({}), 3),
        (json!({"limit": 3, "sort_order": "DESCEND"}), 2),
        (json!({"limit": 6}), 3),
        (json!({"count_only": true, "limit": 1}), 1),
        (json!({"sort_target": "MOD", "sort_order": "DESCEND"}), 1),
    ] {
        let request = all_keys(request);
        let parts: Vec<RangeStreamResponse> =
            gateway.messages::<RangeRequest, _>("KV/RangeStream", request.clone()).unwrap();
        let merged = parts.iter().map(|part| part.encode_to_vec()).collect::<Vec<_>>().concat();
        let merged = RangeStreamResponse::decode(&merged[..]).unwrap().range_response;
        assert_eq!(parts.len(), part_count, "{request}");
        assert!(merged == Some(range(&gateway, request.clone())), "{request}");
    }
}

#[test]
fn long_reads_of_a_transaction_see_its_earlier_writes_and_no_later_ones() {
    let (cluster, gateway) = start("");
    fill(&cluster, 4, 1 << 20);
    let list = json!({"request_range": all_keys(json!({}))});
    let last = json!({"request_range": all_keys(json!({"limit": 1, "sort_order": "DESCEND"}))});
    let put = |key| json!({"request_put": {"key": key}});
    let delete =
        |from| json!({"request_delete_range": {"key": from, "range_end": "k1", "prev_kv": true}});
    let nested = json!({"request_txn": {"success": [list, put("k00")]}});
    let steps = json!([list, nested, delete("k03"), last, put("k9"), list, delete("k01"), list]);
    let request = json!({"compare": [{"key": "absent"}], "success": steps});
    let done: TxnResponse = gateway.messages::<TxnRequest, _>("KV/Txn", request).unwrap().remove(0);
    // Each key with its MiB, and the count.
    let seen = done.responses.into_iter().filter_map(|op| {
        let deleted = op.response_delete_range.map(|one| (one.prev_kvs, one.deleted));
        let (kvs, count) = op.response_range.map(|one| (one.kvs, one.count)).or(deleted)?;
        let kvs =
            kvs.iter().map(|kv| format!("{}={} ", kv.key.escape_ascii(), kv.value.len() >> 20));
        Some(format!("{}of {count}", String::from_iter(kvs)))
    });
    let expected = [
        "k00=1 k01=1 k02=1 k03=1 of 4",
        "k03=1 of 1",
        "k02=1 of 3",
        "k00=0 k01=1 k02=1 k9=0 of 4",
        "k01=1 k02=1 of 2",
        "k00=0 k9=0 of 2",
    ];
    assert_eq!(Vec::from_iter(seen), expected);
}

#[test]
fn the_present_revision_is_readable_and_watchable_after_a_compaction_beyond_it() {
    let (cluster, gateway) = start("");
    let revision = cluster.clerk().put("k1", "v").unwrap().position.0;
    cluster.kvcli(["lease", "grant", "1h"]).expect_code(0);
    cluster.kvcli(["compact", "now"]).expect_code(0);
    let read = all_keys(json!({"revision": revision}));
    assert_eq!(range(&gateway, read.clone()).count, 1);
    let listed = crate::client::revision(&gateway.call("kv/range", all_keys(json!({}))).unwrap());
    cluster.clerk().put("k2", "v").unwrap();
    assert_eq!(range(&gateway, read).count, 1);
    for start in [listed, listed + 1] {
        assert_eq!(gateway.watch(all_keys(json!({"start_revision": start}))).events().len(), 1);
    }
}
