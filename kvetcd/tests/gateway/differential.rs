//! Random requests go to etcd and to a gateway, as JSON or as gRPC. The replies must be equal once
//! the revisions are mapped. It leaves out the differences that docs/guide/etcd.md lists.

use std::collections::BTreeSet;

use fastrand::Rng;
use kvetcd::messages::{
    DeleteRangeRequest, DeleteRangeResponse, PutRequest, PutResponse, RangeRequest, RangeResponse,
    TxnRequest, TxnResponse,
};
use serde_json::{Value, json};
use test_support::{effort, host};

use crate::client::{Client, Reply, mapped, revision};
use crate::server::{Server, start};

/// The keys of the random requests. They are few, so that requests often touch the same key. etcd's
/// sort keeps the order of records that compare equal only in short lists.
const KEYS: [&str; 6] = ["a", "a\0", "ab", "b", "c", "z"];
/// The lease ids of the random requests. The last is never granted.
const LEASES: [i64; 4] = [-5, 1, i64::MAX, 9];

#[test]
fn random_requests_get_the_same_replies_as_from_etcd() {
    if host::lacks("etcd", "random_requests_get_the_same_replies_as_from_etcd") {
        return;
    }
    let (cluster, gateway) = start("");
    let etcd = Server::etcd(&cluster);
    // Fixed, since a new seed may also find a quirk of the installed etcd.
    let seed = std::env::var("KVETCD_SEED").map_or(1, |seed| seed.parse().expect("a number"));
    let mut draw = Draw { random: Rng::with_seed(seed), now: 1, compacted: 1 };
    // The gateway's revisions, indexed by the corresponding revisions of etcd.
    let mut revisions = vec![0, 1];
    let mut errors = BTreeSet::new();
    for (path, request) in
        [("kv/put", json!({"key": "z"})), ("kv/compaction", json!({"revision": 1}))]
    {
        let [_, ours] = [&etcd, &gateway].map(|server| server.call(path, request.clone()).unwrap());
        revisions.resize(3, revision(&ours));
    }
    for step in 0..effort::share(1500) {
        draw.now = i64::try_from(revisions.len()).unwrap() - 1;
        let (path, request) = draw.request();
        let as_grpc = draw.random.bool();
        let translated = mapped(request.clone(), "", &|name, value| match value.as_u64() {
            Some(theirs) if name.ends_with("revision") => {
                (*revisions.get(usize::try_from(theirs).unwrap()).unwrap_or(&(1 << 40))).into()
            }
            _ => value,
        });
        let theirs = send(&etcd, path, request.clone(), as_grpc);
        let ours = send(&gateway, path, translated, as_grpc);
        if let (Ok(theirs), Ok(ours)) = (&theirs, &ours) {
            if draw.now < revision(theirs) {
                revisions.push(revision(ours));
            }
            if path == "kv/compaction" {
                draw.compacted = request["revision"].as_i64().unwrap();
            }
        }
        errors.extend(theirs.clone().err());
        let ours = ours.map(|reply| comparable(reply, Some(&revisions)));
        let theirs = theirs.map(|reply| comparable(reply, None));
        let [ours, theirs] = [ours, theirs].map(|reply| reply.unwrap_or_else(Value::from));
        assert!(ours == theirs, "step {step}: {path} {request}\nours: {ours}\netcd: {theirs}");
    }
    assert!(effort::is_quick() || draw.now > 200 && errors.len() > 5, "{} {errors:?}", draw.now);
}

fn send(server: &Client, path: &str, request: Value, as_grpc: bool) -> Reply {
    match (path, as_grpc) {
        ("kv/range", true) => server.grpc::<RangeRequest, RangeResponse>("KV/Range", request),
        ("kv/put", true) => server.grpc::<PutRequest, PutResponse>("KV/Put", request),
        ("kv/txn", true) => server.grpc::<TxnRequest, TxnResponse>("KV/Txn", request),
        ("kv/deleterange", true) => {
            server.grpc::<DeleteRangeRequest, DeleteRangeResponse>("KV/DeleteRange", request)
        }
        ("watch", _) => watch(server, request),
        ("lease/timetolive" | "lease/leases", _) => server.call(path, request).map(|mut reply| {
            reply["TTL"] = reply["TTL"].as_i64().map(i64::signum).into();
            for list in ["keys", "leases"] {
                if let Some(all) = reply[list].as_array_mut() {
                    all.sort_by_key(Value::to_string);
                }
            }
            reply
        }),
        _ => server.call(path, request),
    }
}

/// Creates a watch, makes a put, and returns all events up to that put or to a cancellation.
fn watch(server: &Client, create: Value) -> Reply {
    let mut stream = server.begin("watch", json!({"create_request": create}));
    let created = stream.next()?;
    let last = server.put("z", "last")?;
    let mut seen = vec![created];
    while seen
        .last()
        .is_some_and(|one| one["kv"]["mod_revision"] != last && one["canceled"] != true)
    {
        let response = stream.next()?;
        seen.extend(response["events"].as_array().cloned().unwrap_or(vec![response]));
    }
    Ok(json!({"header": {"revision": last}, "seen": seen}))
}

/// Normalises a reply for comparison: maps its revisions to etcd's, and removes the server's ids.
fn comparable(mut reply: Value, revisions: Option<&[i64]>) -> Value {
    strip_headers(&mut reply);
    mapped(reply, "", &|name, value| match value.as_i64().zip(revisions) {
        // Within a transaction, that of a header may lie in a gap.
        Some((ours, all)) if name == "revision" => {
            (all.partition_point(|one| *one <= ours) - 1).into()
        }
        Some((ours, all)) if name.ends_with("revision") => all.binary_search(&ours).ok().into(),
        _ => value,
    })
}

fn strip_headers(value: &mut Value) {
    for item in value.as_array_mut().into_iter().flatten() {
        strip_headers(item);
    }
    if let Some(fields) = value.as_object_mut() {
        fields.retain(|name, _| !["cluster_id", "member_id", "raft_term"].contains(&&name[..]));
        for field in fields.values_mut() {
            strip_headers(field);
        }
    }
}

/// A generator of random requests, which use etcd's revisions.
struct Draw {
    random: Rng,
    now: i64,
    compacted: i64,
}

impl Draw {
    fn request(&mut self) -> (&'static str, Value) {
        let lease = json!({"ID": self.pick(&LEASES[..3]), "TTL": 5000, "keys": self.random.bool()});
        match self.random.u8(..100) {
            0..22 => ("kv/put", self.put()),
            22..46 => {
                let mut range = self.range();
                range["revision"] = if self.one_in(2) { self.revision() } else { 0 }.into();
                ("kv/range", range)
            }
            46..50 => ("kv/deleterange", self.delete(&["\0"])),
            50..84 => ("kv/txn", self.txn(2)),
            84..86 => ("kv/compaction", json!({"revision": self.revision()})),
            86..92 => ("lease/grant", lease),
            92..98 => {
                let paths = ["lease/revoke", "lease/keepalive", "lease/timetolive", "lease/leases"];
                (self.pick(&paths), lease)
            }
            _ => {
                let start = self.random.i64(self.compacted - 2..=self.now).max(0);
                let mut create = json!({"key": self.pick(&KEYS), "range_end": "\0"});
                create["prev_kv"] = self.one_in(2).into();
                create["filters"] = Vec::from_iter(self.one_in(4).then_some("NODELETE")).into();
                // Some versions of etcd lose a delete at the revision of the compaction.
                create["start_revision"] = (start + i64::from(start == self.compacted)).into();
                ("watch", create)
            }
        }
    }

    fn put(&mut self) -> Value {
        let mut put = json!({"key": self.key(), "value": self.value(), "prev_kv": self.one_in(2)});
        match self.random.u8(..12) {
            0 => put["ignore_value"] = true.into(),
            1..4 => put["lease"] = self.pick(&LEASES).into(),
            _ => {}
        }
        put["ignore_lease"] = self.one_in(12).into();
        put
    }

    fn delete(&mut self, more_ends: &[&'static str]) -> Value {
        json!({"key": self.key(), "range_end": self.end(more_ends), "prev_kv": self.one_in(2)})
    }

    fn range(&mut self) -> Value {
        let mut range = json!({"key": self.key(), "range_end": self.end(&["\0"; 8])});
        range["limit"] = self.random.i64(-1..4).into();
        for flag in ["keys_only", "count_only", "serializable"] {
            range[flag] = self.one_in(6).into();
        }
        // The next revision cannot be mapped, and a transaction's own writes have it.
        for filter in ["min_mod", "max_mod", "min_create", "max_create"] {
            range[format!("{filter}_revision")] =
                if self.one_in(8) { self.revision().min(self.now) } else { 0 }.into();
        }
        if self.one_in(2) {
            range["sort_order"] = self.pick(&["ASCEND", "DESCEND"]).into();
            range["sort_target"] = self.random.u8(..5).into();
        }
        range
    }

    fn txn(&mut self, depth: u8) -> Value {
        let compare = Vec::from_iter((0..self.random.u8(..3)).map(|_| self.compare()));
        let [success, failure] = [(); 2].map(|()| {
            // etcd overlooks some duplicates between two nested transactions of one list.
            let mut may_nest = depth > 0;
            Vec::from_iter((0..self.random.u8(..4)).map(|_| match self.random.u8(..8) {
                0..2 => json!({"request_put": self.put()}),
                2 => json!({"request_delete_range": self.delete(&[])}),
                3 if std::mem::take(&mut may_nest) => json!({"request_txn": self.txn(depth - 1)}),
                kind => {
                    let mut range = self.range();
                    let kept = self.random.i64(self.compacted..=self.now);
                    range["revision"] = if kind == 4 { kept } else { 0 }.into();
                    json!({"request_range": range})
                }
            }))
        });
        json!({"compare": compare, "success": success, "failure": failure})
    }

    fn compare(&mut self) -> Value {
        let result = self.pick(&["EQUAL", "GREATER", "LESS", "NOT_EQUAL"]);
        let (target, field, operand): (_, _, Value) = match self.random.u8(..5) {
            0 => ("VERSION", "version", self.random.i64(-1..4).into()),
            1 => ("CREATE", "create_revision", self.revision().into()),
            2 => ("MOD", "mod_revision", self.revision().into()),
            3 => ("VALUE", "value", self.value().into()),
            _ => (
                "LEASE",
                "lease",
                self.pick(&[0, 1, if result == "GREATER" { 9 } else { -5 }]).into(),
            ),
        };
        let key = self.key();
        let end = self.end(&["\0"]);
        json!({"key": key, "range_end": end, "result": result, "target": target, field: operand})
    }

    fn key(&mut self) -> &'static str {
        if self.one_in(100) { "" } else { self.pick(&KEYS) }
    }

    fn end(&mut self, more: &[&'static str]) -> &'static str {
        self.pick(&[&KEYS[..], &[""; 6], more].concat())
    }

    fn value(&mut self) -> &'static str {
        self.pick(&["", "x", "y"])
    }

    fn revision(&mut self) -> i64 {
        let near = self.pick(&[0, self.compacted, self.now - 6, self.now - 3, self.now]);
        near + self.random.i64(-1..=1)
    }

    fn one_in(&mut self, count: u8) -> bool {
        self.random.u8(..count) == 0
    }

    fn pick<T: Copy>(&mut self, from: &[T]) -> T {
        from[self.random.usize(..from.len())]
    }
}
