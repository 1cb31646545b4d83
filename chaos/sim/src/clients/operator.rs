//! An operator: transfers leadership, replaces lost machines, and removes and adds members, one at
//! a time.

use clerk::ClerkError;
use clerk::internal::Request;
use data::{Identity, InitialMember};
use raft::{DiskId, NodeId};
use wire::{Member, MemberChange};

use crate::clients::clerks;
use crate::faults::effects::Effect;
use crate::faults::{inject, lost_majority, recovery};
use crate::machine::disk::WatchedDisk;
use crate::machine::process;
use crate::plan::stream;
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The timeout of the operator's requests.
const TIMEOUT_US: u64 = 2_000_000;
/// The time between two steps of a membership change.
const STEP_US: u64 = 100_000;

/// A member name that no machine has.
const NOBODY: &str = "n0";

/// Returns whether the request replaces a member that does not exist, and so must be refused.
pub(crate) fn is_impossible(request: &Request) -> bool {
    matches!(request, Request::ChangeMembers(MemberChange::Replace { old, .. }) if old == NOBODY)
}

/// Makes a request as `kvcli` does: with a client of its own, which tries all nodes. Returns its
/// index in `clerks.calls`.
pub(crate) fn ask_as_operator(world: &mut World, request: Request) -> usize {
    let number = clerks::add_clerk(world, None);
    world.clerks.running.get_mut(&number).expect("it was just added").is_one_shot = true;
    clerks::submit(world, number, request, TIMEOUT_US)
}

/// Destroys a machine with its disk, if the cluster can afford that. The operator replaces it after
/// `down_us`.
pub(crate) fn lose_machine(world: &mut World, node: usize, down_us: u64) {
    if !world.formed || !inject::may_lose_disk(world, node) {
        return;
    }
    lose(world, node);
    world.member_change =
        Some(PendingChange { node, effect: Effect::MemberReplaced, step: Step::Request(None) });
    world.after(down_us, Event::Operator);
}

/// Wipes n1 and runs it as a separate single-node cluster for `for_us`. See `Fault::FoundAgain`.
pub(crate) fn found_again(world: &mut World, for_us: u64) {
    let node = 0;
    let old = world.hosts[0].identity.clone();
    let is_founder = world.former.is_none() && old.node == NodeId(1);
    if !world.formed || !is_founder || !inject::may_lose_disk(world, node) {
        return;
    }
    lose(world, node);
    record!(world, "n1 founds the cluster again");
    let disk_id = DiskId(stream(world.plan.seed, "found again").u128(..));
    let identity = Identity { disk_id, members: old.members[..1].to_vec(), ..old };
    let mut disk = WatchedDisk::new();
    data::init(&mut disk, &identity, &node::first_entry(&identity.members))
        .expect("init succeeds on an empty disk");
    let host = &mut world.hosts[node];
    host.set_disk(identity, disk);
    host.is_former = true;
    host.wiped = true;
    world.former = Some(Box::default());
    world.member_change =
        Some(PendingChange { node, effect: Effect::MemberReplaced, step: Step::Away });
    process::start(world, node);
    world.after(for_us, Event::Operator);
}

/// Lets the operator remove a member, and later add a new one in its place. The first request names
/// a member that does not exist, and must be refused.
pub(crate) fn remove_member(world: &mut World, node: usize, away_us: u64) {
    if !world.formed || world.hosts[node].wiped || !inject::may_lose_disk(world, node) {
        return;
    }
    let nobody = || NOBODY.to_owned();
    let impossible = MemberChange::Replace {
        old: nobody(),
        name: nobody(),
        peer_addr: format!("{NOBODY}:7217"),
        force: false,
    };
    ask_as_operator(world, Request::ChangeMembers(impossible));
    world.member_change = Some(PendingChange {
        node,
        effect: Effect::MemberAdded,
        step: Step::Remove { pending: None, away_us },
    });
    world.after(STEP_US, Event::Operator);
}

pub(crate) fn lose(world: &mut World, node: usize) {
    record!(world, "the machine of n{} is lost", node + 1);
    process::kill(world, node, Death::Power, None);
    world.hosts[node].is_lost = true;
}

/// Takes the next step of the pending membership change, and schedules the one after it.
pub(crate) fn operate(world: &mut World) {
    let Some(PendingChange { node, effect, step }) = world.member_change else { return };
    let is_member = !world.hosts[node].is_former
        && world.checker.members().contains(world.hosts[node].identity.node);
    let name = world.hosts[node].identity.name.clone();
    let peer_addr = world.hosts[node].address.for_peers();
    let mut delay_us = STEP_US;
    let step = match step {
        Step::Recover { come_back } => return lost_majority::recover_cluster(world, come_back),
        Step::Remove { pending: None, away_us } if !is_member => {
            world.report.effects[Effect::MemberRemoved] += 1;
            delay_us += away_us;
            Step::Away
        }
        Step::Remove { pending: None, away_us } => {
            let remove = MemberChange::Remove { name, force: false };
            Step::Remove {
                pending: Some(ask_as_operator(world, Request::ChangeMembers(remove))),
                away_us,
            }
        }
        Step::Away => {
            lose(world, node);
            if std::mem::take(&mut world.hosts[node].is_former) {
                world.former = None;
            }
            Step::Request(None)
        }
        Step::Request(None) => {
            if world.hosts[node].is_former && !world.hosts[node].is_lost {
                lose(world, node); // its directory is deleted
            }
            let change = match is_member {
                true => MemberChange::Replace { old: name.clone(), name, peer_addr, force: false },
                false => MemberChange::Add { name, peer_addr, learner: false },
            };
            Step::Request(Some(ask_as_operator(world, Request::ChangeMembers(change))))
        }
        Step::Remove { pending: Some(pending), away_us } => {
            match &world.clerks.calls[pending].outcome {
                None => step,
                Some(_) => {
                    delay_us = 0;
                    Step::Remove { pending: None, away_us }
                }
            }
        }
        Step::Request(Some(pending)) => match world.clerks.calls[pending].outcome {
            None => step,
            // The log still gives this address to a wiped member, which is refused and so cannot
            // announce that it has moved.
            Some(Err(ClerkError::Declined { ref message }))
                if message.contains("has the address") =>
            {
                world.hosts[node].address = world.addresses.add(node);
                Step::Request(None)
            }
            // A refusal may mean that an earlier request of unknown outcome has succeeded.
            Some(Ok(_) | Err(ClerkError::Declined { .. })) => Step::Join,
            Some(Err(_)) => Step::Request(None),
        },
        Step::Join if join(world, node) => Step::CatchUp,
        Step::Join => Step::Request(None),
        // The machine joined with an invitation that a later replacement has superseded.
        Step::CatchUp if world.hosts[node].refused => {
            lose(world, node);
            Step::Join
        }
        Step::CatchUp
            if world.checker.members().voters.contains(&world.hosts[node].identity.node) =>
        {
            world.report.effects[effect] += 1;
            world.member_change = None;
            return lost_majority::join_next(world, 0);
        }
        Step::CatchUp => step,
    };
    world.member_change = Some(PendingChange { node, effect, step });
    world.after(delay_us, Event::Operator);
}

/// Does on a new machine what `kvnode init --join` does, and starts its node. It has the name and
/// the addresses of the old one. Returns false if no node knows the new member yet.
fn join(world: &mut World, node: usize) -> bool {
    let name = world.hosts[node].identity.name.clone();
    let awake = (0..world.hosts.len())
        .filter(|peer| !process::is_paused(world, *peer) && !world.hosts[*peer].is_former)
        .filter_map(|peer| world.hosts[peer].process.as_ref());
    let Some(invitation) = awake
        .filter_map(|peer| peer.invite(&name).ok())
        .find(|invitation| invitation.origin.is_some())
    else {
        return false;
    };
    let member = |member: Member| InitialMember {
        id: member.id,
        name: member.name,
        peer_addr: member.peer_addr,
    };
    let incarnation = world.hosts[node].incarnation;
    let identity = Identity {
        cluster_id: invitation.cluster_id,
        node: invitation.node,
        name,
        disk_id: DiskId(u128::from(
            stream(world.plan.seed, &format!("join {node} {incarnation}")).u64(..),
        )),
        members: invitation.members.into_iter().map(member).collect(),
        origin: invitation.origin,
    };
    record!(world, "a new machine joins as n{}, node {}", node + 1, identity.node.0);
    let mut disk = WatchedDisk::new();
    data::init_empty(&mut disk, &identity).expect("init succeeds on an empty disk");
    world.hosts[node].set_disk(identity, disk);
    if recovery::may_start(world, node) {
        process::start(world, node);
    }
    true
}

/// A change of the members that is under way.
#[derive(Clone, Copy)]
pub(crate) struct PendingChange {
    pub(crate) node: usize,
    /// The effect that is counted when the change is complete.
    pub(crate) effect: Effect,
    pub(crate) step: Step,
}

/// What the operator does next.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// The operator removes the member, whose node then runs on for `away_us`. `pending` is the
    /// pending request, if one was sent.
    Remove { pending: Option<usize>, away_us: u64 },
    /// The operator switches off a node that still runs, although it was removed or forms a cluster
    /// of its own.
    Away,
    /// The operator recovers the cluster from the loss of a majority. With `come_back`, the lost
    /// machines then return.
    Recover { come_back: bool },
    /// The operator asks the cluster to add or replace a member. The value is the pending request,
    /// if one was sent.
    Request(Option<usize>),
    /// The operator initialises and starts the new machine that the cluster expects.
    Join,
    /// The operator waits until the new member has caught up and votes.
    CatchUp,
}
