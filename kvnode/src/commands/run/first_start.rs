//! `kvnode run --cluster` with an empty directory. The node asks the listed members for an
//! invitation, and writes nothing until one invites it, or all are as new as itself. So one command
//! serves on the first day, after a lost disk, and after a restore.
//!
//! The safety of an existing cluster does not depend on this decision: members refuse a disk that
//! is not in their log (`replica/announcements.rs`). But members that were added later may have the
//! data while all listed ones are empty. So this node also asks every peer that connects to it.

use std::io::{ErrorKind, Read as _, Write as _};
use std::ops::ControlFlow;
use std::sync::mpsc::{Sender, channel};
use std::time::{Duration, Instant};

use address::Address;
use data::Identity;
use mio::net::{TcpListener, TcpStream};
use node::first_entry;
use tls::Socket;
use wire::limits::HELLO_BODY_LEN_MAX;
use wire::{FrameBuffer, Hello, Invitation, Refused, RefusedReason};

use crate::commands::first_admin;
use crate::commands::init::{
    create_disk, description, joined, lock, new_disk_id, open_disk, read_identity, wanted, write,
};
use crate::commands::join::greet;
use crate::commands::run::listen;
use crate::commands::run::loading::Loading;
use crate::config::flags::{FirstStartArgs, RunArgs};
use crate::exit::{Exit, Failure, OrExit};
use crate::logs::logging::Log;
use crate::server::Certificates;
use crate::server::notify::{self, Watchdog};
use crate::server::signals::{OnHangup, Signals};

/// The pause between two questions to a member grows from the first to the second.
const ASK_PAUSES: [Duration; 2] = [Duration::from_millis(100), Duration::from_secs(2)];

/// Before it founds a cluster, a node listens for unlisted members this much longer than an
/// election timeout, the longest pause between their dials.
const LISTEN_TIME: Duration = Duration::from_secs(2);

/// Time between two looks at the sockets.
const TURN_MS: u16 = 20;

/// Connections that have not greeted yet. One more closes the oldest.
const CALLERS_MAX: usize = 64;

/// What a member answers to a request for an invitation.
#[derive(Clone, PartialEq, Eq, Debug)]
enum Answer {
    Invited(Invitation),
    /// It belongs to no formed cluster.
    Fresh,
    /// Its cluster does not expect this disk. The text has the command that changes this.
    Uninvited(String),
    /// No answer, for this reason.
    Unknown(String),
}

enum Decision {
    Join(Invitation),
    Found,
    Stop,
}

/// Initialises the directory if it is empty and `--cluster` is given. `Break`: a signal has asked
/// to stop.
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
    let (dir, mut disk) = (&args.data_dir, create_disk(&args.data_dir)?);
    match read_identity(dir, &mut disk)? {
        Some(present) if present.name == *name => return Ok(ControlFlow::Continue(())),
        Some(present) => {
            let (dir, present) = (dir.display(), description(&present));
            return Err(Exit::Config.with_message(format!(
                "{dir} holds the data of {present}, not of {name}: correct --name or --data-dir"
            )));
        }
        None => {}
    }
    let own = cluster.0.iter().find(|(listed, _)| listed == name).map(|(_, address)| address);
    let others = cluster.0.iter().filter(|(listed, _)| listed != name).cloned();
    let members: Vec<_> =
        others.chain(args.addresses.peer.iter().map(|seed| (seed.host(), seed.clone()))).collect();
    let may_found =
        |answers: &[Answer]| own.is_some() && answers.iter().all(|answer| *answer == Answer::Fresh);
    match decide(args, name, own, &members, signals, may_found)? {
        Decision::Stop => return Ok(ControlFlow::Break(())),
        Decision::Join(invitation) => {
            write(dir, &mut disk, &joined(&invitation, name, new_disk_id()?), None)?
        }
        Decision::Found => {
            tracing::info!("all members are new: founds a cluster");
            let identity = wanted(cluster, name, cluster_token.as_deref().unwrap_or_default())?;
            admin_token_file.iter().try_for_each(|file| first_admin::keep(dir, file).map(drop))?;
            write(dir, &mut disk, &identity, Some(&first_entry(&identity.members)))?
        }
    };
    Ok(ControlFlow::Continue(()))
}

/// The directory was initialised as on the first day and never used, but the member with this
/// address and name belongs to a formed cluster. Waits for its invitation, as long as it answers.
/// `Continue`: start again.
pub(crate) fn join_anew(
    args: &RunArgs,
    identity: &Identity,
    (address, member): &(String, String),
) -> Result<ControlFlow<()>, Failure> {
    let signals =
        Signals::block(OnHangup::Reload).or_exit(Exit::Internal, || "cannot block signals")?;
    let members =
        [(member.clone(), address.parse().map_err(|error| Exit::Internal.with_message(error))?)];
    let is_gone = |answers: &[Answer]| !matches!(answers, [Answer::Uninvited(_), ..]);
    let invitation = match decide(args, &identity.name, None, &members, &signals, is_gone)? {
        Decision::Join(invitation) => invitation,
        Decision::Found => return Ok(ControlFlow::Continue(())),
        Decision::Stop => return Ok(ControlFlow::Break(())),
    };
    let (dir, joined) = (&args.data_dir, joined(&invitation, &identity.name, identity.disk_id));
    let (_lock, mut disk) = (lock(dir)?, open_disk(dir)?);
    let cannot = || format!("cannot initialise {} again", dir.display());
    if joined.cluster_id == identity.cluster_id {
        // The log holds nothing but the first entry, which is the same everywhere.
        data::replace_identity(&mut disk, &joined).or_exit(Exit::Io, cannot)?;
    } else {
        data::undo_init(&mut disk).or_exit(Exit::Io, cannot)?;
        data::init_empty(&mut disk, &joined).or_exit(Exit::Io, cannot)?;
    }
    Ok(ControlFlow::Continue(()))
}

/// Asks the members until one invites this node, or `may_found` holds for the answers of all.
/// `own`: its address in `--cluster`.
fn decide(
    args: &RunArgs,
    name: &str,
    own: Option<&Address>,
    members: &[(String, Address)],
    signals: &Signals,
    may_found: impl Fn(&[Answer]) -> bool,
) -> Result<Decision, Failure> {
    let RunArgs { data_dir, addresses, tuning, .. } = args;
    let _lock = lock(data_dir)?;
    let log = Log::start(name, &tuning.logging).map_err(|error| Exit::Io.with_message(error))?;
    let certificates = Certificates::given(&tuning.tls, name, tuning.insecure)?;
    let own = addresses.listen_peer.as_ref().or(own);
    let (mut peers, mut http) = (None, None);
    for (who, address, socket) in
        [("peer", own, &mut peers), ("http", addresses.listen_http.as_ref(), &mut http)]
    {
        if let Some(address) = address {
            let Some((listener, _)) = listen(who, address, None, signals, &log)? else {
                return Ok(Decision::Stop);
            };
            *socket = Some(listener.socket);
        }
    }
    let mut probes =
        Loading::begin(None::<&TcpListener>, http.as_ref(), name, certificates.clone())
            .or_exit(Exit::Io, || "cannot use the listening sockets")?;
    probes.message = format!("{name} has no data, and asks the other members");
    notify::ready(&probes.message);

    let (sender, received) = channel();
    let ask = |(place, member)| {
        let tls = certificates.as_ref().map(|certificates| certificates.client().clone());
        let (question, sender) = (
            Question { member, name: name.to_owned(), tls, or_plain: tuning.insecure },
            sender.clone(),
        );
        let thread = std::thread::Builder::new().name("join".to_owned());
        thread
            .spawn(move || question.repeat(place, &sender))
            .or_exit(Exit::Io, || "cannot start a thread")
            .map(drop)
    };
    members.iter().cloned().enumerate().try_for_each(ask)?;
    let (mut members, began) = (members.to_vec(), Instant::now());
    let peer_addr = addresses
        .advertise_peer
        .as_ref()
        .or(own)
        .map_or("HOST:PORT".to_owned(), Address::to_string);
    let (mut answers, mut callers, mut watchdog) =
        (vec![None; members.len()], Vec::new(), Watchdog::new(Instant::now()));
    while !signals.ask_to_stop() {
        for (place, answer) in received.try_iter() {
            if let Answer::Invited(invitation) = answer {
                tracing::info!("joins the cluster as node {}", invitation.node.0);
                return Ok(Decision::Join(invitation));
            }
            answers[place] = Some(answer);
        }
        if let Some(answers) = answers.iter().cloned().collect::<Option<Vec<Answer>>>() {
            if may_found(&answers)
                && began.elapsed() >= LISTEN_TIME + tuning.tick * tuning.election_ticks
            {
                return Ok(Decision::Found);
            }
            let message = why_waiting(name, &members, &answers).replace("HOST:PORT", &peer_addr);
            if message != probes.message && !may_found(&answers) {
                tracing::warn!("{message}");
                notify::status(&message);
                probes.message = message;
            }
        }
        for member in
            peers.iter().flat_map(|peers| answer_peers(peers, certificates.as_ref(), &mut callers))
        {
            if members.len() < CALLERS_MAX && members.iter().all(|(known, _)| *known != member.0) {
                ask((members.len(), member.clone()))?;
                members.push(member);
                answers.push(None);
            }
        }
        probes.answer();
        watchdog.ping(Instant::now());
        log.flush();
        signals.wait(TURN_MS);
    }
    Ok(Decision::Stop)
}

fn why_waiting(name: &str, members: &[(String, Address)], answers: &[Answer]) -> String {
    let mut silent = Vec::new();
    for ((member, address), answer) in members.iter().zip(answers) {
        match answer {
            Answer::Uninvited(why) => {
                return format!(
                    "{name} has no data, and waits until the cluster of {member} expects it: {why}"
                );
            }
            Answer::Unknown(why) => silent.push(format!("{member} at {address}: {why}")),
            Answer::Fresh | Answer::Invited(_) => {}
        }
    }
    match silent.is_empty() {
        true => format!(
            "{name} is not in --cluster, and waits. Once that cluster runs: kvcli member add \
             {name}=HOST:PORT"
        ),
        false => format!(
            "{name} has no data, and founds a cluster only if all members are new. It waits for {}",
            silent.join("; ")
        ),
    }
}

/// A request for an invitation. It blocks, so each has a thread.
struct Question {
    member: (String, Address),
    name: String,
    tls: Option<tls::Client>,
    /// The member may not have TLS yet.
    or_plain: bool,
}

impl Question {
    /// Sends answers until their receiver is dropped.
    fn repeat(&self, place: usize, answers: &Sender<(usize, Answer)>) {
        let [mut pause, pause_max] = ASK_PAUSES;
        loop {
            let answer = match self.ask(self.tls.as_ref()) {
                Answer::Unknown(_) if self.or_plain && self.tls.is_some() => self.ask(None),
                answer => answer,
            };
            let send = || answers.send((place, answer.clone())).is_ok();
            send();
            // sleeps because there is no notification when the answer changes
            std::thread::sleep(pause);
            // Once this node is a member, another question would be refused and logged.
            if !send() {
                return;
            }
            pause = pause_max.min(2 * pause);
        }
    }

    fn ask(&self, tls: Option<&tls::Client>) -> Answer {
        let (member, address) = &self.member;
        match greet(
            address,
            member,
            &Hello::Join { name: self.name.clone() },
            tls,
            wire::decode_invitation,
        ) {
            Ok((Ok(invitation), _)) => Answer::Invited(invitation),
            Ok((Err(Refused { reason, message }), _)) => match reason {
                RefusedReason::Fresh => Answer::Fresh,
                RefusedReason::NotAMember | RefusedReason::WrongDisk => Answer::Uninvited(message),
                _ => Answer::Unknown(message),
            },
            Err(error) => Answer::Unknown(format!("{error:#}")),
        }
    }
}

/// Tells other new nodes that this one is new, too. Returns the names and addresses of members that
/// have greeted. Never blocks.
fn answer_peers(
    listener: &TcpListener,
    certificates: Option<&Certificates>,
    callers: &mut Vec<(Socket<TcpStream>, FrameBuffer)>,
) -> Vec<(String, Address)> {
    let mut greeted = Vec::new();
    for (stream, _) in std::iter::from_fn(|| listener.accept().ok()).take(CALLERS_MAX) {
        let socket = match certificates {
            Some(certificates) => certificates.accept(stream, tls::Node::accept),
            None => Ok(Socket::Plain(stream)),
        };
        callers.extend(socket.map(|socket| (socket, FrameBuffer::new(HELLO_BODY_LEN_MAX))));
    }
    callers.drain(..callers.len().saturating_sub(CALLERS_MAX));
    callers.retain_mut(|(socket, buffer)| {
        match socket.read(buffer.space()) {
            Ok(count @ 1..) => buffer.filled(count),
            other => return other.is_err_and(|error| error.kind() == ErrorKind::WouldBlock),
        }
        let Some(frame) = buffer.next().transpose() else { return true };
        match frame.map(wire::decode_hello) {
            Ok(Ok(Hello::Join { .. })) => {
                let mut answer = Vec::new();
                wire::encode_refused(
                    &Refused {
                        reason: RefusedReason::Fresh,
                        message: "this node has no data yet".to_owned(),
                    },
                    &mut answer,
                );
                let _ = socket.write_all(&answer); // if it is lost, the other node asks again
            }
            Ok(Ok(Hello::Peer { peer, .. })) => {
                greeted.extend(peer.peer_addr.parse().map(|address| (peer.name, address)))
            }
            _ => {}
        }
        false
    });
    greeted
}
