//! Clients, which use the core of the real Clerk, and their faults. A clerk may be cut off from
//! some nodes, interrupted or lost during a request; then another one with its own session replaces
//! it. Some requests of unknown outcome are resumed later, by their tokens.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use clerk::internal::{Action, Answer, ConnectionId, Core, CoreConfig, Request, RequestNumber};
use clerk::{ClerkError, RangePage, ResumeToken, Timeout};
use fastrand::Rng;
use raft::Index;
use wire::client::Reply;
use wire::command::SessionId;
use wire::{WriteOutcome, Written};

use crate::checks::ledger::{Ledger, SessionSeq};
use crate::checks::outcomes;
use crate::clients::archiver::Archiver;
use crate::clients::caches::{Cache, OwnWrite};
use crate::clients::connections::Connections;
use crate::clients::watcher::Watcher;
use crate::clients::workload::{RequestGenerator, range};
use crate::clients::{archiver, caches, connections};
use crate::faults::recovery;
use crate::report::trace::{Seconds, record};
use crate::report::words::ShowClerkRequest;
use crate::world::World;
use crate::world::event::{Death, Due, Event};

/// The simulated clients, with their connections and all calls that they have made.
pub(crate) struct Clerks {
    pub(crate) rng: Rng,
    pub(crate) connections: Connections,
    pub(crate) running: BTreeMap<u64, Clerk>,
    /// The numbers of the clerks that run the random workload.
    pub(crate) workload_clerks: Vec<u64>,
    pub(crate) archivers: Vec<Archiver>,
    /// Nodes that no clerk can reach.
    pub(crate) unreachable: BTreeSet<usize>,
    /// The replies to the requests that a script has sent without a clerk, by request id.
    pub(crate) script_replies: BTreeMap<u64, Reply>,
    pub(crate) last_clerk: u64,
    /// All requests that clients have made, with their outcomes, oldest first.
    pub(crate) calls: Vec<Call>,
    pub(crate) generator: RequestGenerator,
    /// The number of writes of unknown outcome that are scheduled to be retried with their resume
    /// tokens.
    pub(crate) resumes_due: usize,
    /// The ids of the writes that any node has received, for counting retries.
    pub(crate) received_writes: BTreeSet<SessionSeq>,
    pub(crate) ledger: Ledger,
}

pub(crate) struct Clerk {
    pub(crate) core: Core,
    pub(crate) tick_us: Option<u64>,
    pub(crate) connections: BTreeMap<ConnectionId, u64>,
    pub(crate) in_flight: BTreeMap<RequestNumber, usize>,
    /// The nodes that this clerk cannot reach.
    pub(crate) cut_from: BTreeSet<usize>,
    /// The node whose reply this clerk is reading.
    pub(crate) hears: Option<usize>,
    /// The number of this clerk's calls of unknown outcome. After each, it appears in the recording
    /// as a new client.
    pub(crate) unknown_count: u64,
    /// The watch of a range that this clerk runs besides its other requests, if any.
    pub(crate) watcher: Option<Watcher>,
    /// The clerk's cache of keys, if it has one.
    pub(crate) cache: Option<Cache>,
    /// Whether the clerk is removed after its only request.
    pub(crate) is_one_shot: bool,
    /// Whether the clerk uses one session for all its writes, as `kvcli load` does.
    pub(crate) is_loader: bool,
}

/// A call in the recording: a client's request, its times and its outcome.
pub(crate) struct Call {
    pub(crate) clerk: u64,
    pub(crate) unknown_count: u64,
    pub(crate) request: Request,
    pub(crate) called_us: u64,
    pub(crate) deadline_us: u64,
    /// The time at which the call returned, or `None` if it is pending or its clerk was lost.
    pub(crate) returned_us: Option<u64>,
    pub(crate) outcome: Option<Result<Reply, ClerkError>>,
    /// All write ids under which the request was sent.
    pub(crate) identities: Vec<SessionSeq>,
    /// The node that answered.
    pub(crate) node: Option<usize>,
    /// The pages of a range read that have arrived so far, merged into one.
    pub(crate) pages: RangePage,
    pub(crate) resumes: u32,
    /// The id of this write, if it resumes a bulk load. No earlier write of its session may take
    /// effect after it.
    pub(crate) fence: Option<SessionSeq>,
    /// The log position after which no earlier write of the session in `fence` may take effect. It
    /// matters only if this write resumes an interrupted bulk load.
    pub(crate) fenced_at: Option<Index>,
}

/// Formats the call with its clerk, its request as a command line, and its start time.
impl fmt::Display for Call {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let call = ShowClerkRequest(&self.request);
        let at = Seconds(self.called_us);
        write!(f, "c{} {call}, sent at {at} s", self.clerk)
    }
}

impl Call {
    /// Returns whether this write was sent with a resume token, after an unknown outcome or an
    /// interrupted bulk load.
    pub(crate) fn resumed(&self) -> bool {
        self.resumes > 0 || self.fence.is_some()
    }
}

impl Clerks {
    pub(crate) fn new(seed: u64) -> Clerks {
        Clerks {
            rng: Rng::with_seed(seed ^ 0xc1e2_c500),
            connections: Connections::default(),
            running: BTreeMap::new(),
            workload_clerks: Vec::new(),
            archivers: Vec::new(),
            unreachable: BTreeSet::new(),
            script_replies: BTreeMap::new(),
            last_clerk: 0,
            calls: Vec::new(),
            generator: RequestGenerator::default(),
            resumes_due: 0,
            received_writes: BTreeSet::new(),
            ledger: Ledger::default(),
        }
    }

    /// Returns whether no request is pending, and none will be resumed. The endless requests of
    /// watchers do not count.
    pub(crate) fn are_idle(&self) -> bool {
        self.resumes_due == 0 && self.running.values().all(|clerk| clerk.in_flight.is_empty())
    }

    /// Returns whether all watching clerks have seen every change in their ranges.
    pub(crate) fn watchers_are_current(&self) -> bool {
        self.running
            .values()
            .filter_map(|clerk| clerk.watcher.as_ref())
            .all(|watcher| watcher.is_current(&self.ledger))
    }

    pub(crate) fn describe(&self) -> String {
        let under_way = |clerk: &Clerk| {
            let calls = clerk.in_flight.iter().map(|(call, index)| {
                let tried: Vec<String> =
                    clerk.core.tried(*call).iter().map(ToString::to_string).collect();
                format!("{}: {}\n", self.calls[*index], tried.join("; "))
            });
            calls.collect::<String>()
        };
        self.running.values().map(under_way).collect()
    }

    pub(crate) fn is_cut(&self, clerk: u64, node: usize) -> bool {
        self.unreachable.contains(&node)
            || self.running.get(&clerk).is_some_and(|clerk| clerk.cut_from.contains(&node))
    }

    /// Cuts a clerk off from these nodes, if it still exists.
    pub(crate) fn cut(&mut self, clerk: u64, nodes: BTreeSet<usize>) {
        if let Some(clerk) = self.running.get_mut(&clerk) {
            clerk.cut_from = nodes;
        }
    }

    pub(crate) fn connections_of(&self, clerk: u64) -> Vec<u64> {
        self.running
            .get(&clerk)
            .map(|clerk| clerk.connections.values().copied().collect())
            .unwrap_or_default()
    }

    /// Removes a closed connection from its clerk.
    pub(crate) fn forget(&mut self, clerk: u64, connection: ConnectionId) {
        if let Some(clerk) = self.running.get_mut(&clerk) {
            clerk.connections.remove(&connection);
        }
    }

    /// Notes that the next reply that a clerk reads comes from this node.
    pub(crate) fn hears(&mut self, clerk: u64, node: usize) {
        if let Some(clerk) = self.running.get_mut(&clerk) {
            clerk.hears = Some(node);
        }
    }
}

/// The maximum number of times that a write of unknown outcome is retried with its resume token.
const RESUMES_MAX: u32 = 2;

/// The longest timeout of a watcher's request. A watch request waits for changes for half of its
/// timeout.
const WATCHER_TIMEOUT_US_MAX: u64 = 10_000_000;

/// The interval at which the workload looks whether its user has got its role.
const ROLE_AWAITED_US: u64 = 10_000;

/// Creates the clerks of the workload.
pub(crate) fn start_workload(world: &mut World) {
    for index in 0..world.plan.workload.clerk_count {
        let watcher = new_watcher(world, index);
        let clerk = add_workload_clerk(world, index, watcher);
        world.clerks.workload_clerks.push(clerk);
    }
    if world.plan.workload.clerk_count > 0 {
        world.after(0, Event::Clerks(Due::Submit));
    }
    archiver::start(world);
    next_clerk_fault(world);
}

/// Creates a watcher for the clerk with this index in the workload, if it should have one.
fn new_watcher(world: &mut World, index: usize) -> Option<Watcher> {
    let workload = &world.plan.workload;
    (index < workload.watcher_count).then(|| Watcher::new(range(workload, &mut world.clerks.rng)))
}

/// Adds a clerk of the workload.
fn add_workload_clerk(world: &mut World, index: usize, watcher: Option<Watcher>) -> u64 {
    let number = add_clerk(world, None);
    let cache = caches::new_cache(world, index);
    let clerk = world.clerks.running.get_mut(&number).expect("it was just added");
    clerk.watcher = watcher;
    clerk.cache = cache;
    continue_watch(world, number);
    pump(world, number);
    number
}

/// Adds a clerk that knows all nodes, or only this one.
pub(crate) fn add_clerk(world: &mut World, node: Option<usize>) -> u64 {
    let first = world.clerks.rng.usize(0..world.hosts.len());
    let nodes = match node {
        Some(node) => vec![node],
        None => (0..world.hosts.len()).map(|index| (first + index) % world.hosts.len()).collect(),
    };
    add_clerk_of(world, nodes)
}

/// Adds a clerk that knows these nodes, in this order.
pub(crate) fn add_clerk_of(world: &mut World, nodes: Vec<usize>) -> u64 {
    world.clerks.last_clerk += 1;
    let number = world.clerks.last_clerk;
    let rng = &mut world.clerks.rng;
    let endpoints = nodes.into_iter().map(|node| world.hosts[node].address.for_clients()).collect();
    let timeouts = world.plan.workload.timeouts;
    let session = SessionId(rng.u128(..));
    let seed = rng.u64(..);
    // A bulk load stops after an unknown outcome, so its writes could not meet a time limit.
    let limit_us = world.plan.workload.write_us_max.or(world.plan.workload.gap_us_max);
    let is_loader = world.conditions.is_none() && rng.bool() && limit_us.is_none();
    let mut core =
        Core::new(CoreConfig { endpoints, session, seed, cluster_id: None, token: None, timeouts });
    if is_loader {
        core.hold_session();
    }
    let clerk = Clerk {
        core,
        tick_us: None,
        connections: BTreeMap::new(),
        in_flight: BTreeMap::new(),
        cut_from: BTreeSet::new(),
        hears: None,
        unknown_count: 0,
        watcher: None,
        cache: None,
        is_one_shot: false,
        is_loader,
    };
    world.clerks.running.insert(number, clerk);
    number
}

/// Submits a request of a clerk, and returns its index in `clerks.calls`.
pub(crate) fn submit(world: &mut World, number: u64, request: Request, timeout_us: u64) -> usize {
    if let Some(answer) = caches::read_cached(world, number, &request) {
        let index = note_call(world, number, request, timeout_us);
        let record = &mut world.clerks.calls[index];
        record.returned_us = Some(world.now_us);
        record.outcome = Some(Ok(answer));
        outcomes::note_outcome(world, index);
        return index;
    }
    let clerk = world.clerks.running.get_mut(&number).expect("a living clerk");
    let checked = clerk.cache.as_mut().and_then(|cache| cache.check_claim(&request));
    let (request, own_write) =
        checked.map_or((request, None), |(request, write)| (request, Some(write)));
    submit_checked(world, number, request, own_write, timeout_us)
}

/// Submits a request without consulting the cache, and returns its index in `clerks.calls`.
/// `own_write` is set if the request requires the clerk's cache to still hold its reservation of a
/// prefix.
pub(crate) fn submit_checked(
    world: &mut World,
    number: u64,
    request: Request,
    own_write: Option<OwnWrite>,
    timeout_us: u64,
) -> usize {
    let index = note_call(world, number, request.clone(), timeout_us);
    let clerk = world.clerks.running.get_mut(&number).expect("a living clerk");
    let call = clerk.core.submit(world.now_us, request, exact(timeout_us));
    clerk.in_flight.insert(call, index);
    if let (Some(cache), Some(write)) = (&mut clerk.cache, own_write) {
        cache.submitted(call, write);
    }
    pump(world, number);
    index
}

fn note_call(world: &mut World, number: u64, request: Request, timeout_us: u64) -> usize {
    let clerk = world.clerks.running.get_mut(&number).expect("a living clerk");
    world.clerks.calls.push(Call {
        clerk: number,
        unknown_count: clerk.unknown_count,
        request,
        called_us: world.now_us,
        deadline_us: world.now_us + timeout_us,
        returned_us: None,
        outcome: None,
        identities: Vec::new(),
        node: None,
        pages: RangePage { revision: raft::Index(u64::MAX), ..RangePage::default() },
        resumes: 0,
        fence: None,
        fenced_at: None,
    });
    world.clerks.calls.len() - 1
}

/// Passes an event to a clerk, if it still exists.
pub(crate) fn pass_event(world: &mut World, number: u64, event: impl FnOnce(&mut Core, u64)) {
    if let Some(clerk) = world.clerks.running.get_mut(&number) {
        event(&mut clerk.core, world.now_us);
        pump(world, number);
    }
}

/// Carries out the actions that a client's state machine has queued, such as sending requests,
/// until none is left.
pub(crate) fn pump(world: &mut World, number: u64) {
    caches::keep_up(world, number);
    while let Some(clerk) = world.clerks.running.get_mut(&number) {
        let actions = clerk.core.take_actions();
        if actions.is_empty() {
            break;
        }
        // A write gets its number when it is sent, and can get another one only when it is sent
        // again.
        for action in &actions {
            if let Action::Send { number: Some(call), .. } = action
                && let (Some(index), Some(identity)) =
                    (clerk.in_flight.get(call), clerk.core.identity(*call))
                && let identities = &mut world.clerks.calls[*index].identities
                && !identities.contains(&identity)
            {
                identities.push(identity);
            }
        }
        for action in actions {
            act(world, number, action);
        }
        caches::keep_up(world, number);
    }
    let Some(clerk) = world.clerks.running.get_mut(&number) else { return };
    clerk.hears = None;
    if clerk.is_one_shot && clerk.in_flight.is_empty() {
        return remove_clerk(world, number, Death::Process);
    }
    if let Some(next_us) = clerk.core.next_tick_us()
        && clerk.tick_us.is_none_or(|tick_us| next_us < tick_us)
    {
        let at_us = next_us.max(world.now_us);
        clerk.tick_us = Some(at_us);
        world.after(at_us - world.now_us, Event::Clerks(Due::Tick { clerk: number, at_us }));
    }
}

fn act(world: &mut World, number: u64, action: Action) {
    match action {
        Action::Dial { connection, address } => {
            let dialled = connections::dial(world, number, connection, &address);
            if let Some(clerk) = world.clerks.running.get_mut(&number) {
                clerk.connections.insert(connection, dialled);
            }
        }
        Action::Send { connection, bytes, .. } => {
            let dialled = world
                .clerks
                .running
                .get(&number)
                .and_then(|clerk| clerk.connections.get(&connection))
                .copied();
            connections::send_up(
                world,
                dialled.expect("a clerk sends on what it has dialled"),
                bytes,
            );
        }
        Action::Close { connection } => {
            let dialled = world
                .clerks
                .running
                .get_mut(&number)
                .and_then(|clerk| clerk.connections.remove(&connection));
            if let Some(dialled) = dialled {
                connections::leave_connection(world, dialled, Death::Process);
            }
        }
        Action::Finished { number: call, outcome } => finished(world, number, call, outcome),
    }
}

/// Submits the next request of a clerk's watcher, if it has one.
fn continue_watch(world: &mut World, number: u64) {
    let Some(clerk) = world.clerks.running.get_mut(&number) else { return };
    if let Some(watcher) = &mut clerk.watcher {
        let timeout_us = world.clerks.rng.u64(1_000_000..WATCHER_TIMEOUT_US_MAX);
        watcher.call = Some(clerk.core.submit(world.now_us, watcher.ask(), exact(timeout_us)));
    }
}

/// Converts microseconds of simulated time to a timeout that never grows.
pub(super) fn exact(timeout_us: u64) -> Timeout {
    Timeout::Exact(std::time::Duration::from_micros(timeout_us))
}

/// Passes the outcome of a request to the archiver, cache or watcher that sent it, or else records
/// and checks it.
fn finished(
    world: &mut World,
    number: u64,
    call: RequestNumber,
    outcome: Result<Answer, ClerkError>,
) {
    if let Some(place) = archiver::waiting_for(world, number, call) {
        return archiver::finished(world, place, outcome);
    }
    let (outcome, next) = match outcome {
        Ok(Answer { reply, next }) => (Ok(reply), next),
        Err(error) => (Err(error), None),
    };
    let Some(clerk) = world.clerks.running.get_mut(&number) else { return };
    if let Some(cache) = &mut clerk.cache {
        let found = cache.found_by(call).to_vec();
        if cache.finished(world.now_us, call, &outcome) {
            return caches::write_buffer(world, number);
        }
        if let Ok(Reply::Written(Written {
            outcome: WriteOutcome::Decided { .. }, position, ..
        })) = &outcome
        {
            caches::check_buffered(world, number, &found, *position);
        }
    }
    let Some(clerk) = world.clerks.running.get_mut(&number) else { return };
    if let Some(watcher) = clerk.watcher.as_mut().filter(|watcher| watcher.call == Some(call)) {
        match outcome {
            Err(ClerkError::PositionGone { .. }) => world
                .checker
                .reached
                .count(&mut vec!["a follower begins again since its position is gone"]),
            Err(ClerkError::ScanLost { .. }) => world
                .checker
                .reached
                .count(&mut vec!["a follower begins again since its scan is lost"]),
            _ => {}
        }
        let answer = outcome.map(|reply| Answer { reply, next });
        world.report.followed += u64::from(watcher.take(answer, &world.clerks.ledger));
        return continue_watch(world, number);
    }
    let index = clerk.in_flight.remove(&call).expect("a call finishes once");
    let record = &mut world.clerks.calls[index];
    let outcome = match outcome {
        // A range is one call, even if it takes several pages.
        Ok(Reply::Range(mut page)) => {
            world.report.pages += 1;
            record.pages.records.append(&mut page.records);
            record.pages.count += page.count;
            // The node of the first page has chosen the position. Later ones may know more.
            record.pages.revision = record.pages.revision.min(page.revision);
            if let Some(request) = next {
                let timeout_us = record.deadline_us.saturating_sub(world.now_us);
                let next = clerk.core.submit(world.now_us, request, exact(timeout_us));
                clerk.in_flight.insert(next, index);
                return;
            }
            let RangePage { records, count, revision, .. } = std::mem::take(&mut record.pages);
            Ok(Reply::Range(RangePage { records, count, revision, ..page }))
        }
        outcome => outcome,
    };
    record.returned_us = Some(world.now_us);
    record.node = clerk.hears;
    clerk.unknown_count += u64::from(matches!(outcome, Err(ClerkError::Unknown { .. })));
    let token = outcome.as_ref().err().and_then(ClerkError::resume).copied();
    if let Some(cache) = &mut clerk.cache {
        cache.learn(&record.request, &outcome);
    }
    record.outcome = Some(outcome);
    // A script itself decides which calls are resumed.
    if let Some(token) = token
        && world.conditions.is_none()
    {
        maybe_resume_later(world, index, token);
    }
    outcomes::note_outcome(world, index);
}

// Tokens.

fn maybe_resume_later(world: &mut World, index: usize, token: ResumeToken) {
    let record = &mut world.clerks.calls[index];
    record.resumes += 1;
    if record.resumes <= RESUMES_MAX && world.clerks.rng.bool() {
        resume_later(world, index, token);
    }
}

fn resume_later(world: &mut World, index: usize, token: ResumeToken) {
    let rng = &mut world.clerks.rng;
    let longest_us = if rng.bool() { 200_000 } else { 4_000_000 };
    // A call that is resumed after the end of the faults is resumed soon, so that the run need not
    // wait for it.
    let left_us = world.plan.faulty_us.saturating_sub(world.now_us) + 200_000;
    let delay_us = rng.u64(10_000..longest_us).min(left_us);
    world.clerks.resumes_due += 1;
    // The token is printed and parsed, as if a user had copied it.
    let token = Box::new(token.to_string().parse().expect("a token survives its text"));
    world.after(delay_us, Event::Clerks(Due::Resume { call: index, token }));
}

/// Interrupts a clerk's bulk load. It is resumed with another write; after that one, no earlier
/// write of unknown outcome may take effect.
fn interrupt_load(world: &mut World, number: u64) {
    let request = world.clerks.generator.next_write(&world.plan.workload, &mut world.clerks.rng);
    let digest = ResumeToken::digest_of(&request).expect("a write");
    let Some(clerk) = world.clerks.running.get_mut(&number).filter(|clerk| clerk.is_loader) else {
        return;
    };
    let Some(token) = clerk.core.leave_session(digest) else { return };
    let index = note_call(world, number, request, 0);
    let call = &mut world.clerks.calls[index];
    call.fence = Some((token.session, token.seq));
    world.report.fences += 1;
    resume_later(world, index, token);
}

fn resume(world: &mut World, index: usize, token: ResumeToken) {
    world.clerks.resumes_due -= 1;
    if world.hosts.iter().all(|host| host.is_former || host.identity.cluster_id != token.cluster_id)
    {
        return; // the cluster of the token was lost
    }
    world.report.resumes += 1;
    let number = add_clerk(world, None);
    let timeout_us = world.clerks.rng.u64(500_000..3_000_000);
    let record = &mut world.clerks.calls[index];
    record.outcome = None;
    record.returned_us = None;
    record.deadline_us = world.now_us + timeout_us;
    let request = record.request.clone();
    let clerk = world.clerks.running.get_mut(&number).expect("it was just added");
    clerk.is_one_shot = true;
    let call = clerk.core.resume(world.now_us, request, token, exact(timeout_us));
    clerk.in_flight.insert(call, index);
    pump(world, number);
}

// Faults of clerks.

pub(crate) fn handle_due(world: &mut World, due: Due) {
    match due {
        Due::Tick { clerk, at_us } => {
            let Some(due) =
                world.clerks.running.get_mut(&clerk).filter(|due| due.tick_us == Some(at_us))
            else {
                return;
            };
            due.tick_us = None;
            pass_event(world, clerk, |core, now_us| core.tick(now_us));
        }
        Due::Cache { clerk } => pump(world, clerk),
        Due::Archive { place } => archiver::ask(world, place),
        Due::Submit => submit_random(world),
        Due::Resume { call, token } => resume(world, call, *token),
        Due::LastWrite => recovery::begin_last_write(world),
        Due::Fault => clerk_fault(world),
        Due::Heal { clerk } => {
            if let Some(clerk) = world.clerks.running.get_mut(&clerk) {
                clerk.cut_from.clear();
            }
        }
    }
}

/// Lets a random clerk submit a request or a burst of them, and schedules the next.
fn submit_random(world: &mut World) {
    if world.now_us >= world.plan.faulty_us {
        return;
    }
    if world.hostile.as_ref().is_some_and(|hostile| !hostile.have_others_their_role()) {
        // The role would hide the earlier changes, which the ledger expects them to see.
        return world.after(ROLE_AWAITED_US, Event::Clerks(Due::Submit));
    }
    let workload = world.plan.workload.clone();
    world.clerks.generator.position = world.clerks.ledger.last_index();
    world.clerks.generator.wall_ms = world.clerks.ledger.wall_ms(world.clerks.generator.position);
    let rng = &mut world.clerks.rng;
    let is_burst = rng.f64() < workload.bursts / 8.0;
    let count = if is_burst { 1 << rng.u32(1..=6) } else { 1 };
    let number = world.clerks.workload_clerks[rng.usize(0..world.clerks.workload_clerks.len())];
    for _ in 0..count {
        let rng = &mut world.clerks.rng;
        let timeout_us =
            if rng.u32(0..4) == 0 { rng.u64(20_000..500_000) } else { rng.u64(500_000..4_000_000) };
        let timeout_us = timeout_us.max(workload.write_us_max.or(workload.gap_us_max).unwrap_or(0));
        let request = world.clerks.generator.next(&workload, rng);
        if !caches::write_later(world, number) {
            submit(world, number, request, timeout_us);
        }
    }
    let mean_us = count * 1_000_000 / workload.requests_per_s;
    let delay_us = world.clerks.rng.u64(0..2 * mean_us);
    world.after(delay_us, Event::Clerks(Due::Submit));
}

fn next_clerk_fault(world: &mut World) {
    if let Some(every_us) = world.plan.workload.fault_every_us {
        let delay_us = world.clerks.rng.u64(0..2 * every_us);
        world.after(delay_us, Event::Clerks(Due::Fault));
    }
}

fn clerk_fault(world: &mut World) {
    if world.calm || world.clerks.workload_clerks.is_empty() {
        return;
    }
    let rng = &mut world.clerks.rng;
    let index = rng.usize(0..world.clerks.workload_clerks.len());
    let number = world.clerks.workload_clerks[index];
    if let Some(cache) =
        world.clerks.running.get_mut(&number).and_then(|clerk| clerk.cache.as_mut())
        && rng.u32(0..4) == 0
    {
        let us = rng.u64(0..4_000_000);
        if rng.bool() {
            cache.jump_ahead(us);
            record!(world, "the clock of c{number} jumps ahead by {us} us");
            pump(world, number);
        } else {
            cache.paused_until_us = world.now_us + us;
            record!(world, "the cache of c{number} pauses for {us} us");
            world.after(us, Event::Clerks(Due::Cache { clerk: number }));
        }
        return next_clerk_fault(world);
    }
    match rng.u32(0..7) {
        0 | 1 => {
            // Often the clerk reaches only the leader. If that one is deposed, its clerks are the
            // last to learn of it, and must not get stale answers.
            let leads = |host: &crate::machine::Host| {
                host.process.as_ref().is_some_and(|node| node.raft().is_leader())
            };
            let leader = world.hosts.iter().position(leads).filter(|_| rng.u32(0..4) > 0);
            let is_cut = |node: &usize| leader.map_or_else(|| rng.bool(), |leader| *node != leader);
            let cut_from: BTreeSet<usize> = (0..world.hosts.len()).filter(is_cut).collect();
            let names: Vec<String> = cut_from.iter().map(|node| format!("n{}", node + 1)).collect();
            record!(world, "c{number} is cut off from {}", names.join(", "));
            let rng = &mut world.clerks.rng;
            let delay_us = rng.u64(50_000..3_000_000);
            if let Some(clerk) = world.clerks.running.get_mut(&number) {
                clerk.cut_from = cut_from;
            }
            world.report.clerk_cuts += 1;
            world.after(delay_us, Event::Clerks(Due::Heal { clerk: number }));
        }
        2 | 3 => connections::break_connection_of_clerk(world, number),
        4 | 5 => {
            // The user interrupts the calls: each ends with what is known, and a token.
            let calls: Vec<RequestNumber> =
                world.clerks.running[&number].in_flight.keys().copied().collect();
            for call in calls {
                pass_event(world, number, |core, now_us| core.cancel(now_us, call));
            }
            interrupt_load(world, number);
            replace(world, index, Death::Process);
        }
        _ => {
            let death = if world.clerks.rng.bool() { Death::Power } else { Death::Process };
            replace(world, index, death);
        }
    }
    next_clerk_fault(world);
}

/// Restarts the clerks of the workload with the current addresses of the nodes.
pub(crate) fn restart_clerks(world: &mut World) {
    for index in 0..world.clerks.workload_clerks.len() {
        replace(world, index, Death::Process);
    }
}

fn replace(world: &mut World, index: usize, death: Death) {
    world.report.clerks_lost += 1;
    record!(
        world,
        "c{} is killed{}",
        world.clerks.workload_clerks[index],
        if death == Death::Power { " with its machine" } else { "" }
    );
    let watcher = world
        .clerks
        .running
        .get_mut(&world.clerks.workload_clerks[index])
        .and_then(|clerk| clerk.watcher.take());
    remove_clerk(world, world.clerks.workload_clerks[index], death);
    world.clerks.workload_clerks[index] =
        add_workload_clerk(world, index, watcher.map(Watcher::continued));
}

/// Removes all clerks, and replaces those of the workload.
pub(crate) fn remove_clerks(world: &mut World) {
    let running: Vec<u64> = world.clerks.running.keys().copied().collect();
    for number in running {
        remove_clerk(world, number, Death::Power);
    }
    for index in 0..world.clerks.workload_clerks.len() {
        let watcher = new_watcher(world, index);
        world.clerks.workload_clerks[index] = add_workload_clerk(world, index, watcher);
    }
}

/// Removes a clerk. The outcomes of its pending calls stay unknown.
pub(super) fn remove_clerk(world: &mut World, number: u64, death: Death) {
    let Some(clerk) = world.clerks.running.remove(&number) else { return };
    for dialled in clerk.connections.into_values() {
        connections::leave_connection(world, dialled, death);
    }
}
