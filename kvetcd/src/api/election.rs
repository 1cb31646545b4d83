//! Locks and elections. Each candidate has the key `NAME/LEASE`, and the oldest key wins. etcd's
//! clients build the same from transactions, so both kinds exclude each other. The locks of
//! `kvcli lock` are separate.

use std::collections::VecDeque;
use std::sync::{Arc, Weak};

use clerk::RangeRead;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use tokio::sync::{mpsc, oneshot};
use tonic::Code;

use super::{Messages, lease, range, txn};
use crate::errors::{Error, Result};
use crate::feed::{Topic, Watcher, retry_without_leader};
use crate::messages::{
    CampaignRequest, CampaignResponse, Compare, CompareTarget, DeleteRangeRequest, HeaderResponse,
    LeaderKey, LeaderRequest, LeaderResponse, LeaseGrantRequest, LockRequest, LockResponse,
    ProclaimRequest, PutRequest, RangeRequest, RangeResponse, RequestOp, ResignRequest,
    ResponseHeader, SortTarget, TxnRequest, TxnResponse, UnlockRequest,
};
use crate::users::Caller;

/// The TTL in seconds of the lease that is granted to a candidate without one. Nobody renews it.
const DEFAULT_TTL: i64 = 60;

pub(crate) async fn lock(caller: &Caller, request: LockRequest) -> Result<LockResponse> {
    let LockRequest { name, lease } = request;
    let won = campaign(caller, CampaignRequest { name, lease, value: Vec::new() }).await?;
    Ok(LockResponse { header: won.header, key: won.leader.unwrap_or_default().key })
}

pub(crate) async fn unlock(caller: &Caller, request: UnlockRequest) -> Result<HeaderResponse> {
    Ok(HeaderResponse { header: txn::delete(caller, deletion(request.key)).await?.value.header })
}

pub(crate) async fn campaign(
    caller: &Caller,
    request: CampaignRequest,
) -> Result<CampaignResponse> {
    let caller = caller.clone();
    let (mut client, result) = oneshot::channel();
    // A task of its own, since it must withdraw if the call is dropped.
    tokio::spawn(async move {
        let result = run_candidate(&caller, request, client.closed()).await;
        drop(client.send(result));
    });
    result.await.unwrap_or(Err(Error::TimedOut))
}

/// Writes a candidate's key and waits until it wins. If the wait fails or `hangup` completes, the
/// key is withdrawn where that is safe.
async fn run_candidate(
    caller: &Caller,
    CampaignRequest { name, mut lease, value }: CampaignRequest,
    hangup: impl Future<Output = ()>,
) -> Result<CampaignResponse> {
    if lease == 0 {
        lease = lease::grant(caller, LeaseGrantRequest { ttl: DEFAULT_TTL, id: 0 }).await?.id;
    }
    let suffix = format!("/{}{:x}", if lease < 0 { "-" } else { "" }, lease.unsigned_abs());
    let key = [&name, suffix.as_bytes()].concat();
    let put = PutRequest { key: key.clone(), value, lease, prev_kv: true, ..Default::default() };
    let put = txn::put(caller, put).await?.value;
    let mod_revision = revision_of(&put.header);
    let rev = put.prev_kv.map_or(mod_revision, |earlier| earlier.create_revision);
    let own = LeaderKey { name, key: key.clone(), rev, lease };
    let mut still_behind = None;
    let result = tokio::select! {
        result = wait_for_turn(caller, &own, &mut still_behind) => result,
        () = hangup => Err(Error::TimedOut),
    };
    // An earlier call with this key may win at any time, unless a key ahead of it still exists.
    let is_repeated = rev < mod_revision;
    if result.is_err() && (!is_repeated || still_behind.is_some()) {
        // The key also stays if a later call has written it again.
        let target = CompareTarget::Mod as i32;
        let unchanged = Compare { target, key: key.clone(), mod_revision, ..Compare::default() };
        let mut compare = vec![unchanged];
        compare.extend(still_behind.filter(|_| is_repeated));
        only_if(caller, compare, deletion(key).into()).await.map_err(|_| Error::TimedOut)?;
    }
    Ok(CampaignResponse { header: result?, leader: Some(own) })
}

/// Waits until `own` is the oldest candidate of its election. Meanwhile `still_behind` is set to a
/// transaction condition that is true as long as the preceding candidate's key exists.
async fn wait_for_turn(
    caller: &Caller,
    own: &LeaderKey,
    still_behind: &mut Option<Compare>,
) -> Result<Option<ResponseHeader>> {
    let up_to_own =
        || RangeRequest { max_create_revision: own.rev, keys_only: true, ..candidates(&own.name) };
    loop {
        let RangeResponse { header, kvs, .. } =
            retry_without_leader(|| range::range(caller, up_to_own())).await?.value;
        let ahead = match kvs.iter().position(|kv| kv.key == own.key) {
            None => return Err(failure("mutex: session is expired")),
            Some(0) => return Ok(header),
            Some(place) => &kvs[place - 1],
        };
        *still_behind = Some(created_at(&ahead.key, ahead.create_revision));
        let ahead = RangeRead::key(&ahead.key);
        drop(kvs);
        match Changes::new(caller, ahead, revision_of(&header))?.next().await {
            Ok(_) | Err(Error::Compacted(_)) => {}
            Err(error) => return Err(error),
        }
    }
}

pub(crate) async fn proclaim(caller: &Caller, request: ProclaimRequest) -> Result<HeaderResponse> {
    let (exists, LeaderKey { key, lease, .. }) = candidate_exists(request.leader)?;
    let put = PutRequest { key, value: request.value, lease, ..PutRequest::default() };
    let TxnResponse { header, succeeded, .. } = only_if(caller, vec![exists], put.into()).await?;
    if succeeded { Ok(HeaderResponse { header }) } else { Err(failure("election: not leader")) }
}

pub(crate) async fn resign(caller: &Caller, request: ResignRequest) -> Result<HeaderResponse> {
    let (exists, LeaderKey { key, .. }) = candidate_exists(request.leader)?;
    Ok(HeaderResponse { header: only_if(caller, vec![exists], deletion(key).into()).await?.header })
}

pub(crate) async fn leader(caller: &Caller, request: LeaderRequest) -> Result<LeaderResponse> {
    let response = leader_at(caller, &request.name, 0).await?;
    if response.kv.is_some() { Ok(response) } else { Err(failure("election: no leader")) }
}

/// Handles `Observe`, which streams the present leader, then each new one and each new value.
pub(crate) fn observe(
    caller: Caller,
    requests: Messages<LeaderRequest>,
) -> Messages<LeaderResponse> {
    let leaders = move |LeaderRequest { name }| {
        let observer = Observer { caller: caller.clone(), name, changes: None, told: 0 };
        stream::try_unfold(observer, |mut observer| async {
            Ok::<_, Error>(Some((observer.next().await?, observer)))
        })
    };
    requests.take(1).map_ok(leaders).try_flatten().boxed()
}

struct Observer {
    caller: Caller,
    name: Vec<u8>,
    /// The watch on the candidates' keys. If `None`, the observer reads the present leader next.
    changes: Option<Changes>,
    /// The revision of the last value that the client was told.
    told: i64,
}

impl Observer {
    async fn next(&mut self) -> Result<LeaderResponse> {
        loop {
            match self.after_change().await {
                Ok(LeaderResponse { header, kv: Some(kv) }) if kv.mod_revision != self.told => {
                    self.told = kv.mod_revision;
                    return Ok(LeaderResponse { header, kv: Some(kv) });
                }
                Ok(_) => {}
                Err(Error::Compacted(_)) => self.changes = None,
                Err(error) => return Err(error),
            }
        }
    }

    async fn after_change(&mut self) -> Result<LeaderResponse> {
        let revision =
            if let Some(changes) = &mut self.changes { changes.next().await? } else { 0 };
        let response =
            retry_without_leader(|| leader_at(&self.caller, &self.name, revision)).await?;
        if self.changes.is_none() {
            let keys = RangeRead::prefix(candidates(&self.name).key);
            self.changes = Some(Changes::new(&self.caller, keys, revision_of(&response.header))?);
        }
        Ok(response)
    }
}

/// A watch on a range of keys that yields only the revisions of their changes.
struct Changes {
    watcher: Arc<Watcher>,
    woken: mpsc::UnboundedReceiver<Weak<Watcher>>,
    revisions: VecDeque<i64>,
}

impl Changes {
    fn new(caller: &Caller, keys: RangeRead, since: i64) -> Result<Changes> {
        let (due, woken) = mpsc::unbounded_channel();
        let since = since.cast_unsigned();
        let watcher = Watcher::new(caller, 0, Topic::new(keys), since, since, due)?;
        Ok(Changes { watcher, woken, revisions: VecDeque::new() })
    }

    async fn next(&mut self) -> Result<i64> {
        loop {
            if let Some(revision) = self.revisions.pop_front() {
                return Ok(revision);
            }
            self.woken.recv().await;
            let events = self.watcher.step().await?.value;
            self.revisions.extend(events.iter().map(|event| event.position.0.cast_signed()));
        }
    }
}

async fn leader_at(caller: &Caller, name: &[u8], revision: i64) -> Result<LeaderResponse> {
    let mut first =
        range::range(caller, RangeRequest { limit: 1, revision, ..candidates(name) }).await?.value;
    Ok(LeaderResponse { header: first.header, kv: first.kvs.pop() })
}

/// Returns the request that lists the candidates of the election `name`, oldest first.
fn candidates(name: &[u8]) -> RangeRequest {
    let [key, range_end] = [b'/', b'/' + 1].map(|last| [name, &[last]].concat());
    RangeRequest { key, range_end, sort_target: SortTarget::Create as i32, ..Default::default() }
}

fn candidate_exists(leader: Option<LeaderKey>) -> Result<(Compare, LeaderKey)> {
    let leader = leader.ok_or_else(|| failure("\"leader\" field must be provided"))?;
    Ok((created_at(&leader.key, leader.rev), leader))
}

fn created_at(key: &[u8], create_revision: i64) -> Compare {
    let target = CompareTarget::Create as i32;
    Compare { target, key: key.to_vec(), create_revision, ..Compare::default() }
}

async fn only_if(caller: &Caller, compare: Vec<Compare>, op: RequestOp) -> Result<TxnResponse> {
    Ok(txn::txn(caller, TxnRequest { compare, success: vec![op], failure: vec![] }).await?.value)
}

fn deletion(key: Vec<u8>) -> DeleteRangeRequest {
    DeleteRangeRequest { key, ..DeleteRangeRequest::default() }
}

fn revision_of(header: &Option<ResponseHeader>) -> i64 {
    header.as_ref().map_or(0, |header| header.revision)
}

fn failure(message: &str) -> Error {
    Error::Other(Code::Unknown, message.to_owned())
}
