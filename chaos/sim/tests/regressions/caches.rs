//! Writes of keys that clients have claimed for their caches.

use raft::Index;
use sim::{Cluster, RequestId};
use wire::{
    BusyReason, ClaimState, LeaseId, LeaseOp, LockOp, Op, Query, Reply, Request, WriteOutcome,
};

use crate::{cluster, lose_nothing};

const PREFIX: &[u8] = b"app/";
const PUT: Op<'_> = Op::put(b"app/k", b"new");
const CACHE: Op<'_> = Op::Lock(LockOp::Cache { prefix: PREFIX, shared: true, ttl_ms: 10_000 });

/// Returns the log index of a write that has had an effect.
fn written(cluster: &Cluster, request: RequestId) -> Option<Index> {
    match cluster.reply(request)? {
        Reply::Written(written)
            if matches!(written.outcome, WriteOutcome::Done | WriteOutcome::Stored { .. }) =>
        {
            Some(written.position)
        }
        other => panic!("{other:?}"),
    }
}

/// Reserves the keys under `PREFIX` for a client's cache, and returns the token that identifies the
/// reservation.
fn claim(cluster: &mut Cluster, leader: usize) -> Index {
    let claim = cluster.write(leader, &CACHE);
    cluster.run_for_ms(50);
    written(cluster, claim).expect("nobody writes")
}

/// Whether a client still serves reads from its cache.
#[derive(PartialEq)]
enum Cache {
    InUse,
    Unused,
}

/// Sends the long poll by which a client cache learns that its reservation of `PREFIX` has changed.
/// `cache` tells the node whether the cache still serves reads.
fn wait(cluster: &mut Cluster, node: usize, token: Index, cache: Cache) -> RequestId {
    let unused = cache == Cache::Unused;
    cluster.request(
        node,
        Request::Read(Query::WaitLock { name: PREFIX.to_vec(), token, wait_ms: 60_000, unused }),
    )
}

fn state(cluster: &Cluster, request: RequestId) -> Option<ClaimState> {
    match cluster.reply(request)? {
        Reply::Claim { state, .. } => Some(*state),
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_write_waits_until_no_client_cache_serves_the_old_value() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.run_for_ms(1_000); // until the cluster is formed
    let tokens = [(); 2].map(|()| claim(&mut cluster, leader));
    let waits = tokens.map(|token| wait(&mut cluster, leader, token, Cache::InUse));
    cluster.run_for_ms(100);
    assert_eq!(waits.map(|wait| state(&cluster, wait)), [None; 2], "nobody writes");
    let put = cluster.write(leader, &PUT);
    let other = cluster.write(leader, &Op::put(b"other", b"v"));
    cluster.run_for_ms(100);
    assert_eq!(waits.map(|wait| state(&cluster, wait)), [Some(ClaimState::Unwanted); 2]);
    assert!(written(&cluster, put).is_none() && written(&cluster, other).is_some());
    let first = wait(&mut cluster, leader, tokens[0], Cache::Unused);
    cluster.run_for_ms(100);
    assert_eq!(
        (written(&cluster, put), state(&cluster, first)),
        (None, None),
        "the other one may still read"
    );
    let again = cluster.write(leader, &CACHE);
    let second = wait(&mut cluster, leader, tokens[1], Cache::Unused);
    cluster.run_for_ms(100);
    assert_eq!([first, second].map(|wait| state(&cluster, wait)), [Some(ClaimState::Ended); 2]);
    assert!(written(&cluster, put).is_some());
    assert_eq!(
        cluster.reply(again),
        Some(&Reply::Busy { reason: BusyReason::Unwanted }),
        "writers go first"
    );
}

#[test]
fn an_unresponsive_client_cache_delays_a_write_to_its_keys_until_its_lease_expires() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.run_for_ms(1_000);
    let token = claim(&mut cluster, leader);
    let keep = Op::Lease(LeaseOp::Keep { lease: LeaseId::granted_at(token) });
    let kept = cluster.write(leader, &keep);
    cluster.run_for_ms(100);
    assert!(written(&cluster, kept).is_some());
    let unwanted = Some(&Reply::Busy { reason: BusyReason::Unwanted });
    let put = cluster.write(leader, &PUT);
    let kept = cluster.write(leader, &keep);
    cluster.run_for_ms(100);
    assert_eq!(
        (written(&cluster, put), cluster.reply(kept)),
        (None, unwanted),
        "the claim is not renewed while somebody waits"
    );
    cluster.run_for_ms(9_000);
    assert_eq!(cluster.reply(put), unwanted, "its client would go to another node");
    let put = cluster.write(leader, &PUT);
    cluster.run_for_ms(200);
    assert_eq!(written(&cluster, put), None);
    cluster.run_for_ms(1_500);
    let put = cluster.write(leader, &PUT);
    cluster.run_for_ms(100);
    assert!(written(&cluster, put).is_some());
}

#[test]
fn revoking_the_lease_of_a_client_cache_waits_until_the_cache_stops_serving_reads() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.run_for_ms(1_000);
    let token = claim(&mut cluster, leader);
    // A lock with the same lease does not hide the cache.
    let lock =
        LockOp::Claim { name: b"!", shared: false, lease: LeaseId::granted_at(token).into() };
    let lock = cluster.write(leader, &Op::Lock(lock));
    let revoke =
        cluster.write(leader, &Op::Lease(LeaseOp::Revoke { lease: LeaseId::granted_at(token) }));
    cluster.run_for_ms(100);
    assert!(written(&cluster, lock).is_some() && written(&cluster, revoke).is_none());
    wait(&mut cluster, leader, token, Cache::Unused);
    cluster.run_for_ms(100);
    assert!(written(&cluster, revoke).is_some());
    assert!(
        cluster.status(leader).last_log_index < Index(token.0 + 10),
        "nothing is logged again and again"
    );
}

/// A write that directly follows a cache's claim (its reservation of a key prefix) waits until the
/// claim is released. Both are in the log before the claim is applied, so the leader cannot hold
/// the write back beforehand.
#[test]
fn a_write_logged_right_after_a_cache_reserves_its_key_waits_until_the_cache_releases_it() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.run_for_ms(1_000);
    let claim = cluster.write(leader, &CACHE);
    let put = cluster.write(leader, &PUT);
    cluster.run_for_ms(100);
    assert_eq!(written(&cluster, put), None);
    let token = written(&cluster, claim).expect("it came first");
    wait(&mut cluster, leader, token, Cache::Unused);
    cluster.run_for_ms(100);
    assert!(written(&cluster, put).is_some());
}

#[test]
fn a_new_leader_delays_a_write_until_client_caches_confirm_again_that_they_are_unused() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.run_for_ms(1_000);
    let tokens = [(); 2].map(|()| claim(&mut cluster, leader));
    let put = cluster.write(leader, &PUT);
    let waits = [
        wait(&mut cluster, leader, tokens[0], Cache::Unused),
        wait(&mut cluster, leader, tokens[1], Cache::InUse),
    ];
    cluster.lose(move |from, to, _| from == leader || to == leader);
    cluster.run_for_ms(2_000);
    assert!(
        matches!(cluster.reply(put), Some(Reply::NotLeader { .. })),
        "it never came into the log: {:?}",
        cluster.reply(put)
    );
    assert!(matches!(cluster.reply(waits[0]), Some(Reply::NotLeader { .. })));
    assert_eq!(state(&cluster, waits[1]), Some(ClaimState::Unwanted));
    let next = (0..3)
        .find(|node| *node != leader && cluster.leads(*node))
        .expect("a majority is connected");
    let put = cluster.write(next, &PUT);
    wait(&mut cluster, next, tokens[1], Cache::Unused);
    cluster.run_for_ms(100);
    assert_eq!(
        written(&cluster, put),
        None,
        "the new leader has not heard that the first cache is unused"
    );
    wait(&mut cluster, next, tokens[0], Cache::Unused);
    cluster.run_for_ms(100);
    assert!(written(&cluster, put).is_some());
    lose_nothing(&mut cluster);
}

#[test]
fn exclusive_and_shared_client_caches_of_the_same_keys_wait_for_each_other() {
    let mut cluster = cluster();
    let leader = cluster.one_leader();
    cluster.run_for_ms(1_000);
    let shared = claim(&mut cluster, leader);
    let exclusive = cluster
        .write(leader, &Op::Lock(LockOp::Cache { prefix: b"app", shared: false, ttl_ms: 10_000 }));
    cluster.run_for_ms(100);
    assert_eq!(written(&cluster, exclusive), None);
    wait(&mut cluster, leader, shared, Cache::Unused);
    cluster.run_for_ms(100);
    assert!(written(&cluster, exclusive).is_some());
    let shared = cluster.write(leader, &CACHE);
    cluster.run_for_ms(100);
    assert_eq!(written(&cluster, shared), None);
}
