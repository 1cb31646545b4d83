//! Members, status, alarms and health. These calls need no credentials, and tell nothing of keys.
//!
//! Clients connect to the members, so the members are the gateways. The figures are the leader's.

use clerk::{NodeStatus, RangeRead};
use wire::client::health::{self, DISK_FULL, MEMORY_FULL};

use crate::errors::{Error, Result};
use crate::gateway::{Gateway, member_id};
use crate::messages::{
    Alarm, AlarmAction, AlarmMember, AlarmRequest, AlarmResponse, AuthStatusResponse, Member,
    MemberListResponse, StatusResponse,
};
use crate::users::{Peer, User};

/// The etcd that the gateway behaves like. Kubernetes asks for progress only from 3.5.13 on.
pub(crate) const VERSION: &str = "3.5.16";
pub(crate) const CLUSTER_VERSION: &str = "3.5.0";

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
    // All gateways name the same member, though each of them takes writes.
    let leader = gateway.options.advertise.iter().map(|url| member_id(url)).min();
    let errors = [(!is_led, "etcdserver: no leader"), (is_full(&node), "alarm:NOSPACE")];
    Ok(StatusResponse {
        header: gateway.header(revision),
        version: VERSION.to_owned(),
        db_size: (node.snapshot_bytes + node.log_bytes).max(node.data_bytes).cast_signed(),
        db_size_in_use: node.data_bytes.cast_signed(),
        leader: if is_led { leader.unwrap_or(gateway.member_id) } else { 0 },
        raft_index: node.commit_index.0.max(revision),
        raft_applied_index: node.applied_index.0.max(revision),
        raft_term: node.term.0,
        errors: errors.into_iter().filter(|(is, _)| *is).map(|(_, text)| text.to_owned()).collect(),
    })
}

/// The only alarm is NOSPACE. It ends when there is space again, so there is nothing to disarm.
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

/// Whether the cluster answers a read. A denial is an answer.
pub(crate) async fn check_read(own: &User, stale: bool) -> Result<()> {
    if !stale && *own.gateway.is_cut_off.borrow() {
        return Err(Error::NoLeader);
    }
    match own.page(RangeRead { limit: Some(0), ..RangeRead::key([0]) }, stale).await {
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
