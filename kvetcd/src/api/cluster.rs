//! Members, status, alarms and health. These calls need no credentials, and tell nothing of keys.
//!
//! Clients connect to the members, so the members are the gateways. The figures are the leader's.

use clerk::RangeRead;
use clerk::internal::requests;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use health::{DISK_FULL, MEMORY_FULL};
use wire::NodeStatus;

use super::Messages;
use crate::errors::{Error, Result};
use crate::gateway::{Gateway, member_id};
use crate::messages::{
    Alarm, AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AuthStatusResponse,
    HeaderResponse, Health, HealthCheckRequest, HealthCheckResponse, Member, MemberListResponse,
    StatusResponse,
};
use crate::users::{Peer, User};

pub(crate) async fn members(gateway: &Gateway, peer: &Peer) -> Result<MemberListResponse> {
    let member = |id, url: &str| Member {
        id,
        name: url.rsplit('/').next().unwrap_or_default().to_owned(),
        peer_urls: vec![url.to_owned()],
        client_urls: vec![url.to_owned()],
    };
    let scheme = if peer.is_encrypted { "https" } else { "http" };
    let members = match &gateway.options.advertise[..] {
        [] => vec![member(gateway.member_id, &format!("{scheme}://{}", peer.reached))],
        urls => urls.iter().map(|url| member(member_id(url), url)).collect(),
    };
    Ok(MemberListResponse { header: gateway.header(0), members })
}

pub(crate) async fn status(own: &User) -> Result<StatusResponse> {
    let gateway = &own.gateway;
    let is_cut_off = *gateway.is_cut_off.borrow();
    let revision = if is_cut_off { Err(Error::NoLeader) } else { own.revision().await };
    let is_led = revision != Err(Error::NoLeader);
    let revision = revision.unwrap_or(gateway.revision());
    let node = gateway.node.borrow().clone().ok_or(Error::NoLeader)?;
    let errors = [(!is_led, "etcdserver: no leader"), (is_full(&node), "alarm:NOSPACE")];
    // Even an empty etcd has a size.
    let db_size = node.data_bytes.max(1).cast_signed();
    Ok(StatusResponse {
        header: gateway.header(revision),
        version: gateway.options.etcd_version.clone(),
        // Tools take a difference between the two for space that a defrag would free.
        db_size,
        db_size_in_use: db_size,
        leader: if is_led { leading_member(gateway) } else { 0 },
        raft_index: node.commit_index.0.max(revision),
        raft_applied_index: node.applied_index.0.max(revision),
        raft_term: node.term.0,
        errors: errors.into_iter().filter(|(is, _)| *is).map(|(_, text)| text.to_owned()).collect(),
    })
}

/// Returns the id of the gateway that is reported as etcd's leader. All gateways name the same
/// member, though each of them takes writes.
pub(crate) fn leading_member(gateway: &Gateway) -> u64 {
    gateway.options.advertise.iter().map(|url| member_id(url)).min().unwrap_or(gateway.member_id)
}

/// Handles `Defragment`. The nodes free their space by themselves, so there is nothing to do.
pub(crate) async fn defragment((): ()) -> Result<HeaderResponse> {
    Ok(HeaderResponse { header: None })
}

/// Handles `Check` of gRPC's health service. As in etcd, it only says that the process takes calls.
pub(crate) async fn check_health(request: HealthCheckRequest) -> Result<HealthCheckResponse> {
    if request.service.is_empty() {
        Ok(HealthCheckResponse { status: Health::Serving as i32 })
    } else {
        Err(Error::Other(tonic::Code::NotFound, "unknown service".into()))
    }
}

pub(crate) fn watch_health(
    requests: Messages<HealthCheckRequest>,
) -> Messages<HealthCheckResponse> {
    let status = |request| async {
        let unknown = HealthCheckResponse { status: Health::ServiceUnknown as i32 };
        Ok(check_health(request).await.unwrap_or(unknown))
    };
    requests.take(1).and_then(status).chain(stream::pending()).boxed()
}

/// Handles `Alarm`, which lists or disarms alarms. The only alarm is NOSPACE. It ends when there is
/// space again, so there is nothing to disarm.
pub(crate) async fn alarm(gateway: &Gateway, request: AlarmRequest) -> Result<AlarmResponse> {
    let is_listed = match AlarmAction::of(request.action) {
        Some(AlarmAction::Get) => request.alarm != Alarm::Corrupt as i32 && has_alarm(gateway),
        Some(AlarmAction::Deactivate) => false,
        _ => return Err(Error::unimplemented("only the cluster raises alarms: see kvcli doctor")),
    };
    let alarm = AlarmMember { member_id: gateway.member_id, alarm: Alarm::NoSpace as i32 };
    let alarms = Vec::from_iter(is_listed.then_some(alarm));
    Ok(AlarmResponse { header: gateway.header(gateway.revision()), alarms })
}

pub(crate) async fn auth_status(own: &User) -> Result<AuthStatusResponse> {
    let enabled = own.are_users_enforced().await?;
    Ok(AuthStatusResponse { header: own.gateway.header(own.gateway.revision()), enabled })
}

/// Checks that the cluster answers a read. A denied read counts as answered.
pub(crate) async fn check_read(own: &User, stale: bool) -> Result<()> {
    if !stale && *own.gateway.is_cut_off.borrow() {
        return Err(Error::NoLeader);
    }
    let read = RangeRead { limit: Some(0), ..RangeRead::key([0]) };
    match own.page(requests::range(read, stale)).await {
        Ok(_) | Err(Error::Denied) => Ok(()),
        Err(error) => Err(error),
    }
}

pub(crate) fn has_alarm(gateway: &Gateway) -> bool {
    gateway.node.borrow().as_deref().is_some_and(is_full)
}

fn is_full(node: &NodeStatus) -> bool {
    let findings = health::findings(node, health::Context::default());
    findings.iter().any(|finding| [DISK_FULL, MEMORY_FULL].contains(finding.rule))
}
