//! `kvnode run --cluster` with an empty directory. The node asks the listed members for an
//! invitation, and writes nothing until it has one, or an operator runs `kvnode found`. So one
//! command serves on the first day, after a lost disk, and after a restore.
//!
//! Members that were added later may have the data while all listed ones are empty. So this node
//! also asks every peer that connects to it, and takes part in no founding while one has data.

use std::io::{ErrorKind, Read as _, Write as _};
use std::ops::ControlFlow;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use data::Identity;
use mio::net::{TcpListener, TcpStream};
use node::first_entry;
use tls::Socket;
use wire::address::Address;
use wire::limits::HELLO_BODY_LEN_MAX;
use wire::{FrameBuffer, Hello, Invitation, PeerHello, Refused, RefusedReason};

use crate::commands::first_admin;
use crate::commands::found::{self, FoundListener, FoundRequest};
use crate::commands::init::{
    create_disk, description, initial_identity, joined, lock, new_disk_id, open_disk,
    read_identity, write,
};
use crate::commands::join::greet;
use crate::commands::run::loading::Loading;
use crate::commands::run::ports::{Ports, open_ports};
use crate::config::addresses::Addresses;
use crate::config::flags::{FirstStartArgs, RunArgs};
use crate::exit::{Exit, Failure, OrExit};
use crate::logs::logging::Log;
use crate::server::notify::{self, Watchdog};
use crate::server::signals::{OnHangup, Signals};
use crate::server::{Certificates, Inviter, TlsMode};

/// The first pause between two requests of an empty node to join its cluster. It doubles with each
/// attempt.
const ASK_PAUSE_MIN: Duration = Duration::from_millis(100);
/// The longest pause between two requests of an empty node to join its cluster.
const ASK_PAUSE_MAX: Duration = Duration::from_secs(2);

/// How long, beyond one election timeout, an empty node waits to be dialled by members that
/// `--cluster` does not list, before it may found a cluster. An election timeout is the longest
/// pause between their dials.
const LISTEN_TIME: Duration = Duration::from_secs(2);

/// The interval at which an empty node that waits to join or found a cluster polls its sockets. It
/// is short because it delays every client that tries this node first.
const TURN_MS: u16 = 2;

/// The limit of connections per port that have not sent their greeting. One more closes the oldest.
const HANDSHAKES_MAX: usize = 64;

/// What a member answers to an empty node's request to join its cluster.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Answer {
    Invited(Invitation),
    /// An operator has founded this cluster, and it waits for its first members.
    Founding(Invitation),
    /// The member belongs to no cluster that has started to serve.
    Fresh,
    /// The member's cluster does not expect a node with this data directory. The text has the
    /// command that lets it join.
    Uninvited(String),
    /// The member runs, but hangs or refuses the question, for this reason.
    Unclear(String),
    /// The member cannot be reached, for this reason.
    Unknown(String),
}

/// The decision with which an empty node stops waiting for its cluster.
enum Decision<T> {
    Join(Invitation),
    /// The caller's own check of the members' answers (the `judge` argument of `decide`) has ended
    /// the wait with this value.
    Other(T),
    Stop,
}

/// A member that this empty node asks to let it join, with its latest answer.
struct Asked {
    name: String,
    address: Address,
    answer: Option<Answer>,
    /// When the member last dialled this node as a member of a cluster that has started to serve.
    dialled_at: Option<Instant>,
}

/// The answers that an empty node has collected from the other members. A survey is made once a
/// member with data is found, or when all were asked and unlisted members have had time to dial.
struct Survey<'a> {
    members: &'a [Asked],
    /// The message that explains why this node must wait, if some member already has data.
    occupied: Option<String>,
}

/// Initialises the directory if it is empty and `--cluster` is given. Returns `Break` if a signal
/// has asked to stop.
pub(crate) fn prepare(args: &RunArgs, signals: &Signals) -> Result<ControlFlow<()>, Failure> {
    let FirstStartArgs {
        name: Some(name),
        cluster: Some(cluster),
        cluster_token,
        admin_token_file,
    } = &args.first_start
    else {
        return Ok(ControlFlow::Continue(()));
    };
    let dir = &args.data_dir;
    let mut disk = create_disk(&args.data_dir)?;
    match read_identity(dir, &mut disk)? {
        Some(present) if present.name == *name => return Ok(ControlFlow::Continue(())),
        Some(present) => {
            let dir = dir.display();
            let present = description(&present);
            return Err(Exit::Config.with_message(format!(
                "{dir} holds the data of {present}, not of {name}: correct --name or --data-dir"
            )));
        }
        None => {}
    }
    let addresses = Addresses::new(&args.addresses, name, &cluster.0);
    let is_listed = cluster.0.iter().any(|(listed, _)| listed == name);
    let token = cluster_token.as_deref().unwrap_or_default();
    let founder = is_listed.then(|| initial_identity(cluster, name, token)).transpose()?;
    // If that fails, the node can still join.
    let requests = FoundListener::bind(dir);
    let command = match &requests {
        Ok(_) => found::command(dir),
        Err(error) => format!("kvnode init, since `kvnode found` cannot reach it ({error})"),
    };
    let judge = |survey: &Survey<'_>| {
        let request = requests.as_ref().ok().and_then(FoundListener::accept);
        founding(survey, name, founder.as_ref(), admin_token_file.is_some(), request, &command)
    };
    match decide(args, name, &addresses, signals, judge)? {
        Decision::Stop => return Ok(ControlFlow::Break(())),
        Decision::Join(invitation) => {
            write(dir, &mut disk, &joined(&invitation, name, new_disk_id()?), None)?;
        }
        Decision::Other((identity, request)) => {
            tracing::info!("becomes a first member of cluster {}", identity.cluster_id);
            if let Some(file) = admin_token_file {
                first_admin::keep(dir, file)?;
            }
            if write(dir, &mut disk, &identity, Some(&first_entry(&identity.members)))?
                && let Some(request) = request
            {
                request.confirm(&identity);
            }
        }
    }
    Ok(ControlFlow::Continue(()))
}

/// Decides whether this node becomes a first member of a new cluster. Returns `Break` with its
/// identity if so, and otherwise `Continue` with the reason to wait.
///
/// `founder` is the identity that the node would get, or `None` if `--cluster` does not list it.
fn founding(
    survey: &Survey<'_>,
    name: &str,
    founder: Option<&Identity>,
    has_first_admin: bool,
    request: Option<FoundRequest>,
    command: &str,
) -> ControlFlow<(Identity, Option<FoundRequest>), String> {
    let founded = survey.members.iter().find_map(|member| match &member.answer {
        Some(Answer::Founding(invitation)) => Some((&member.name, invitation)),
        _ => None,
    });
    let unclear = survey.members.iter().find_map(|member| match &member.answer {
        Some(Answer::Unclear(why)) => Some((&member.name, why)),
        _ => None,
    });
    let why = match (&survey.occupied, founder, founded) {
        (Some(occupied), ..) => occupied.clone(),
        (None, None, _) => format!(
            "{name} is not in --cluster, and waits. Once that cluster runs: kvcli member add \
             {name}=HOST:PORT"
        ),
        (None, Some(identity), Some((member, theirs)))
            if (theirs.cluster_id, theirs.has_first_admin)
                != (identity.cluster_id, has_first_admin) =>
        {
            format!(
                "{name} has no data, and {member} was founded with another --cluster, \
                 --cluster-token or --admin-token-file. Give {name} the same ones"
            )
        }
        (None, Some(_), _) if let Some((member, why)) = unclear => format!(
            "{name} has no data, and waits for {member}, which runs but does not say whether it \
             has any: {why}"
        ),
        (None, Some(identity), _) if founded.is_some() || request.is_some() => {
            return ControlFlow::Break((identity.clone(), request));
        }
        (None, Some(_), _) => {
            let silent =
                survey.members.iter().filter_map(|Asked { name, address, answer, .. }| {
                    let Some(Answer::Unknown(why)) = answer else { return None };
                    Some(format!(" It waits for {name} at {address}: {why}."))
                });
            format!(
                "{name} has no data, and reaches no member that has.{} After a disaster, see \
                 `kvnode help recover` and `kvnode help restore`. Only if this is a new cluster, \
                 run once: {command}",
                silent.collect::<String>()
            )
        }
    };
    if let Some(request) = request {
        request.refuse(&why);
    }
    ControlFlow::Continue(why)
}

/// Initialises an unused directory again, as a new member of the formed cluster that has invited
/// it.
///
/// Waits for the invitation for as long as the inviting member answers. Returns `Continue` if the
/// node should restart, and `Break` if a signal has stopped it.
pub(crate) fn join_anew(
    args: &RunArgs,
    identity: &Identity,
    Inviter { address, name: member }: &Inviter,
) -> Result<ControlFlow<()>, Failure> {
    let signals =
        Signals::block(OnHangup::Reload).or_exit(Exit::Internal, || "cannot block signals")?;
    let address = address.parse().map_err(|error| Exit::Internal.with_message(error))?;
    let mut addresses = Addresses::of(&args.addresses, identity);
    addresses.own = args.addresses.clone();
    addresses.others = vec![(member.clone(), address)];
    let until_gone = |survey: &Survey<'_>| {
        survey.occupied.clone().map_or(ControlFlow::Break(()), ControlFlow::Continue)
    };
    let invitation = match decide(args, &identity.name, &addresses, &signals, until_gone)? {
        Decision::Join(invitation) => invitation,
        Decision::Other(()) => return Ok(ControlFlow::Continue(())),
        Decision::Stop => return Ok(ControlFlow::Break(())),
    };
    let dir = &args.data_dir;
    let joined = joined(&invitation, &identity.name, identity.disk_id);
    let _lock = lock(dir)?;
    let mut disk = open_disk(dir)?;
    let cannot = || format!("cannot initialise {} again", dir.display());
    data::undo_init(&mut disk).or_exit(Exit::Io, cannot)?;
    data::init_empty(&mut disk, &joined).or_exit(Exit::Io, cannot)?;
    Ok(ControlFlow::Continue(()))
}

/// Asks the members until one invites this node, `judge` returns `Break`, or a signal stops the
/// node.
///
/// With `Continue`, `judge` gives the reason for waiting, which is logged and sent to clients.
fn decide<T>(
    args: &RunArgs,
    name: &str,
    addresses: &Addresses,
    signals: &Signals,
    judge: impl Fn(&Survey<'_>) -> ControlFlow<T, String>,
) -> Result<Decision<T>, Failure> {
    let RunArgs { data_dir, tuning, .. } = args;
    let _lock = lock(data_dir)?;
    let log = Log::start(name, &tuning.logging).map_err(|error| Exit::Io.with_message(error))?;
    let certificates =
        Certificates::given(&tuning.tls, name, TlsMode::optional_if(tuning.insecure))?;
    let Some(Ports { client, peer, http, faults }) =
        open_ports(data_dir, addresses, tuning, signals, &log)?
    else {
        return Ok(Decision::Stop);
    };
    let [clients, peers, http] = [Some(client), peer, http].map(|port| Some(port?.listener.socket));
    let fault = faults.first().map(|worst| format!("{worst}. ")).unwrap_or_default();
    let mut probes =
        Loading::begin(None::<&TcpListener>, http.as_ref(), name, certificates.clone())
            .or_exit(Exit::Io, || "cannot use the listening sockets")?;
    probes.message = format!("{name} has no data, and asks the other members");
    notify::ready(&probes.message);

    let (sender, received) = channel();
    let ask = |(index, (member, address)): (usize, (String, Address))| {
        let request = JoinRequest {
            member: member.clone(),
            address: address.clone(),
            name: name.to_owned(),
            tls: certificates.as_ref().map(|certificates| certificates.client().clone()),
            or_plain: tuning.insecure,
        };
        let thread = std::thread::Builder::new().name("join".to_owned());
        let sender = sender.clone();
        thread
            .spawn(move || request.repeat(index, &sender))
            .or_exit(Exit::Io, || "cannot start a thread")
            .map(|_| Asked { name: member, address, answer: None, dialled_at: None })
    };
    let mut members: Vec<Asked> =
        addresses.others.iter().cloned().enumerate().map(ask).collect::<Result<_, _>>()?;
    let began = Instant::now();
    let listen_time = LISTEN_TIME + tuning.tick * tuning.election_ticks;
    let own = &addresses.own;
    let peer_addr = own
        .advertise_peer
        .as_ref()
        .or(own.listen_peer.as_ref())
        .map_or("HOST:PORT".to_owned(), Address::to_string);
    let mut clients =
        WaitingPort { listener: clients, accept: tls::Node::accept_anyone, open: vec![] };
    let mut peers = WaitingPort { listener: peers, accept: tls::Node::accept, open: vec![] };
    let mut watchdog = Watchdog::new(began);
    while !signals.ask_to_stop() {
        for (index, answer) in received.try_iter() {
            if let Answer::Invited(invitation) = answer {
                tracing::info!("joins the cluster as node {}", invitation.node.0);
                return Ok(Decision::Join(invitation));
            }
            members[index].answer = Some(answer);
        }
        // A peer that dials this node may be a member that `--cluster` does not list: ask it, too.
        for hello in peers.answer(certificates.as_ref(), &probes.message) {
            let Ok(address) = hello.peer_addr.parse() else { continue };
            let index = members.iter().take_while(|member| member.name != hello.name).count();
            if index == members.len() && index < HANDSHAKES_MAX {
                members.push(ask((index, (hello.name, address)))?);
            }
            if let Some(member) = members.get_mut(index).filter(|_| hello.origin.is_some()) {
                member.dialled_at = Some(Instant::now());
            }
        }
        let occupied = occupied(name, &members, listen_time);
        let occupied = occupied.map(|why| why.replace("HOST:PORT", &peer_addr));
        let has_all = members.iter().all(|member| member.answer.is_some());
        if occupied.is_some() || has_all && listen_time <= began.elapsed() {
            let message = match judge(&Survey { members: &members, occupied }) {
                ControlFlow::Break(decision) => return Ok(Decision::Other(decision)),
                ControlFlow::Continue(why) => fault.clone() + &why.replace("HOST:PORT", &peer_addr),
            };
            if message != probes.message {
                tracing::warn!("{message}");
                notify::status(&message);
                probes.message = message;
            }
        }
        clients.answer(certificates.as_ref(), &probes.message);
        probes.answer();
        watchdog.ping(Instant::now());
        log.flush();
        signals.wait(TURN_MS);
    }
    Ok(Decision::Stop)
}

/// Returns the message that explains why the node `name` must wait, if some member has data. A
/// member of a formed cluster that dials this node counts even if it cannot be reached from here.
fn occupied(name: &str, members: &[Asked], listen_time: Duration) -> Option<String> {
    let refusing = members.iter().find_map(|member| match &member.answer {
        Some(Answer::Uninvited(why)) => Some((member, format!(": {why}"))),
        _ => None,
    });
    let dials = |member: &&Asked| member.dialled_at.is_some_and(|at| at.elapsed() < listen_time);
    let dialling = members.iter().find(dials).map(|member| match &member.answer {
        Some(Answer::Unknown(why) | Answer::Unclear(why)) => {
            (member, format!(". It cannot ask {}: {why}", member.address))
        }
        _ => (member, String::new()),
    });
    let (member, why) = refusing.or(dialling)?;
    Some(format!(
        "{name} has no data, and waits until the cluster of {} expects it{why}",
        member.name
    ))
}

/// A request to one member to let this node join its cluster. Asking blocks, so each request has
/// its own thread.
struct JoinRequest {
    member: String,
    address: Address,
    name: String,
    tls: Option<tls::Client>,
    /// Whether to retry without TLS, which the member may not have enabled yet.
    or_plain: bool,
}

impl JoinRequest {
    /// Asks the member repeatedly and sends each answer to the channel, until its receiver is
    /// dropped.
    fn repeat(&self, index: usize, answers: &Sender<(usize, Answer)>) {
        let mut pause = ASK_PAUSE_MIN;
        loop {
            let answer = match self.ask(self.tls.as_ref()) {
                Answer::Unknown(_) | Answer::Unclear(_) if self.or_plain && self.tls.is_some() => {
                    self.ask(None)
                }
                answer => answer,
            };
            let send = || answers.send((index, answer.clone())).is_ok();
            send();
            // sleeps because there is no notification when the answer changes
            std::thread::sleep(pause);
            // Once this node is a member, another question would be refused and logged.
            if !send() {
                return;
            }
            pause = ASK_PAUSE_MAX.min(2 * pause);
        }
    }

    fn ask(&self, tls: Option<&tls::Client>) -> Answer {
        let JoinRequest { member, address, .. } = self;
        match greet(
            address,
            member,
            &Hello::Join { name: self.name.clone() },
            tls,
            wire::decode_invitation,
        ) {
            Ok((Ok(invitation @ Invitation { origin: None, .. }), _)) => {
                Answer::Founding(invitation)
            }
            Ok((Ok(invitation), _)) => Answer::Invited(invitation),
            Ok((Err(Refused { reason, message }), _)) => match reason {
                RefusedReason::Fresh => Answer::Fresh,
                RefusedReason::NotAMember | RefusedReason::WrongDisk => Answer::Uninvited(message),
                _ => Answer::Unclear(message),
            },
            Err(error)
                if error.downcast_ref().is_some_and(|error: &std::io::Error| {
                    error.kind() == ErrorKind::WouldBlock || tls::Refusal::of(error).is_some()
                }) =>
            {
                Answer::Unclear(format!("{error:#}"))
            }
            Err(error) => Answer::Unknown(format!("{error:#}")),
        }
    }
}

/// A port of an empty node that waits to join or found a cluster, with the connections that have
/// not greeted yet.
struct WaitingPort {
    listener: Option<TcpListener>,
    accept: fn(&tls::Node, TcpStream) -> Result<Socket<TcpStream>, tls::Refusal>,
    open: Vec<(Socket<TcpStream>, FrameBuffer)>,
}

impl WaitingPort {
    /// Tells clients and other empty nodes why this empty node is still waiting for its cluster.
    /// Returns the greetings of members. Never blocks.
    fn answer(&mut self, certificates: Option<&Certificates>, why: &str) -> Vec<PeerHello> {
        let WaitingPort { listener, accept, open } = self;
        let accepted = std::iter::from_fn(|| listener.as_ref()?.accept().ok());
        for (stream, _) in accepted.take(HANDSHAKES_MAX) {
            let socket = match certificates {
                Some(certificates) => certificates.accept(stream, *accept),
                None => Ok(Socket::Plain(stream)),
            };
            open.extend(socket.map(|socket| (socket, FrameBuffer::new(HELLO_BODY_LEN_MAX))));
        }
        open.drain(..open.len().saturating_sub(HANDSHAKES_MAX));
        let mut greeted = Vec::new();
        open.retain_mut(|(socket, buffer)| {
            match socket.read(buffer.space()) {
                Ok(count @ 1..) => buffer.filled(count),
                other => return other.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
            }
            let Some(frame) = buffer.next().transpose() else { return true };
            match frame.map(wire::decode_hello) {
                Ok(Ok(Hello::Peer { peer, .. })) => greeted.push(peer),
                Ok(Ok(Hello::Join { .. } | Hello::Client { .. })) => {
                    let refused = Refused { reason: RefusedReason::Fresh, message: why.to_owned() };
                    let mut answer = Vec::new();
                    wire::encode_refused(&refused, &mut answer);
                    let _ = socket.write_all(&answer); // if it is lost, the other side asks again
                }
                _ => {}
            }
            false
        });
        greeted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::config::flags::Cluster;

    #[test]
    fn an_empty_node_joins_a_new_cluster_only_if_settings_match_and_no_member_refuses_it() {
        let address: Address = "h:1".parse().unwrap();
        let own =
            initial_identity(&Cluster(vec![("n1".into(), address.clone())]), "n1", "").unwrap();
        let follows = |cluster_id, has_first_admin, third| {
            let node = own.node;
            let members = Vec::new();
            let origin = None;
            let invitation = Invitation { cluster_id, node, members, origin, has_first_admin };
            let members = [Answer::Founding(invitation), third].map(|answer| Asked {
                name: "other".into(),
                address: address.clone(),
                answer: Some(answer),
                dialled_at: None,
            });
            let survey = Survey { members: &members, occupied: None };
            founding(&survey, "n1", Some(&own), false, None, "").is_break()
        };
        assert!(follows(own.cluster_id, false, Answer::Unknown("down".into())));
        assert!(!follows(own.cluster_id, false, Answer::Unclear("another CA".into())));
        assert!(!follows(own.cluster_id, true, Answer::Fresh));
        assert!(!follows(raft::ClusterId(1), false, Answer::Fresh));
    }
}
