//! An operator: transfers leadership, replaces lost machines, and removes and adds members, one at
//! a time.

use clerk::{ClerkError, Request};
use data::{Identity, InitialMember};
use raft::{DiskId, NodeId};
use wire::{Member, MemberChange};

use crate::clients::clerks;
use crate::faults::effects::Effect;
use crate::faults::{inject, lost_majority};
use crate::machine::disk::WatchedDisk;
use crate::machine::process;
use crate::plan::stream;
use crate::report::trace::record;
use crate::world::World;
use crate::world::event::{Death, Event};

/// The timeout of a request.
const TIMEOUT_US: u64 = 2_000_000;
/// The time between two steps of a change.
const STEP_US: u64 = 100_000;

/// No machine has this name.
const NOBODY: &str = "n0";

/// Whether no cluster can make this change.
pub(crate) fn is_impossible(request: &Request) -> bool {
    matches!(request, Request::ChangeMembers(MemberChange::Replace { old, .. }) if old == NOBODY)
}

/// Makes a request as `kvcli` does: with a client of its own, which tries all nodes. Returns its
/// index in `clerks.calls`.
pub(crate) fn ask_as_operator(world: &mut World, request: Request) -> usize {
    let number = clerks::add_clerk(world, None);
    world.clerks.living.get_mut(&number).expect("it was just added").is_guest = true;
    clerks::submit(world, number, request, TIMEOUT_US)
}

/// A machine is lost with its disk. The operator replaces it after `down_us`.
pub(crate) fn lose_machine(world: &mut World, node: usize, down_us: u64) {
    if !world.formed || !inject::may_lose_disk(world, node) {
        return;
    }
    lose(world, node);
    world.member_change =
        Some(PendingChange { node, effect: Effect::MemberReplaced, step: Step::Request(None) });
    world.after(down_us, Event::Operator);
}

/// See `Fault::FoundAgain`.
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
    (host.is_former, host.wiped, world.former) = (true, true, Some(Box::default()));
    world.member_change =
        Some(PendingChange { node, effect: Effect::MemberReplaced, step: Step::Away });
    process::start(world, node);
    world.after(for_us, Event::Operator);
}

/// The operator removes a member. Its first request names a member that does not exist, and must be
/// refused.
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
        step: Step::Remove { call: None, away_us },
    });
    world.after(STEP_US, Event::Operator);
}

pub(crate) fn lose(world: &mut World, node: usize) {
    record!(world, "the machine of n{} is lost", node + 1);
    process::kill(world, node, Death::Power, None);
    world.hosts[node].is_lost = true;
}

/// Takes the next step of a change, if it is time for it.
pub(crate) fn operate(world: &mut World) {
    let Some(PendingChange { node, effect, step }) = world.member_change else { return };
    let is_member = !world.hosts[node].is_former
        && world.checker.members().contains(world.hosts[node].identity.node);
    let name = world.hosts[node].identity.name.clone();
    let peer_addr = world.hosts[node].address.for_peers();
    let mut delay_us = STEP_US;
    let step = match step {
        Step::Recover { come_back } => return lost_majority::recover_cluster(world, come_back),
        Step::Remove { call: None, away_us } if !is_member => {
            world.report.effects[Effect::MemberRemoved] += 1;
            delay_us += away_us;
            Step::Away
        }
        Step::Remove { call: None, away_us } => {
            let remove = MemberChange::Remove { name, force: false };
            Step::Remove {
                call: Some(ask_as_operator(world, Request::ChangeMembers(remove))),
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
        Step::Remove { call: Some(call), away_us } => match &world.clerks.calls[call].outcome {
            None => step,
            Some(_) => {
                delay_us = 0;
                Step::Remove { call: None, away_us }
            }
        },
        Step::Request(Some(call)) => match world.clerks.calls[call].outcome {
            None => step,
            // A member whose disk was wiped is refused, so the log has its old address still, which
            // may be this machine's since.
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
        // It has joined in a place that was given to another new machine since.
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
    process::start(world, node);
    true
}

/// A change of the members that is under way.
#[derive(Clone, Copy)]
pub(crate) struct PendingChange {
    pub(crate) node: usize,
    /// What is counted when it is done.
    pub(crate) effect: Effect,
    pub(crate) step: Step,
}

/// What the operator does next.
#[derive(Clone, Copy)]
pub(crate) enum Step {
    /// The removal of the member is requested; `None`: the request is due. Its node runs on for
    /// `away_us`.
    Remove { call: Option<usize>, away_us: u64 },
    /// The node is removed, or a cluster of its own, and still runs.
    Away,
    /// A majority of the machines is lost. `come_back`: they were only believed to be lost.
    Recover { come_back: bool },
    /// A place for a new machine is requested; `None`: the request is due.
    Request(Option<usize>),
    /// The cluster expects a new member, whose machine has an empty disk.
    Join,
    /// The new member runs, and does not vote yet.
    CatchUp,
}
