//! `member` and `transfer-leader`: list and change the members, and transfer leadership.

use std::io::Write;

use address::Address;
use clerk::{Answer, Ask, MemberChange, MemberRole, Overview, Verdict};
use serde::Serialize;
use text::table;

use crate::calls;
use crate::cli::{MemberCommand, Mode};
use crate::escape::escape;
use crate::failure::{Failure, plainly};
use crate::output::{document, say};
use crate::settings::{Settings, clerk};

const COLUMNS: [&str; 6] = ["MEMBER", "ROLE", "PEER ADDRESS", "CLIENT ADDRESS", "NODE", "CONDITION"];

/// The port for clients of the first node on a machine.
const CLIENT_PORT: u16 = 7117;

pub(crate) fn run(command: MemberCommand, settings: &Settings) -> Result<(), Failure> {
    let named = |(name, address): (String, Address)| (name, address.to_string());
    let (change, done) = match command {
        MemberCommand::List => return list(settings),
        MemberCommand::Add { member, learner } => {
            let (name, peer_addr) = named(member);
            let done = if learner { format!("added {name}, a learner") } else { format!("added {name}. It votes once it has caught up") };
            (MemberChange::Add { name, peer_addr, learner }, done)
        }
        MemberCommand::Promote { name, force } => {
            let done = format!("{name} votes now");
            (MemberChange::Promote { name, force }, done)
        }
        MemberCommand::Remove { name, force } => {
            let done = format!("removed {name}. Stop it, and delete its data");
            (MemberChange::Remove { name, force }, done)
        }
        MemberCommand::Replace { old, member, force } => {
            let (name, peer_addr) = named(member);
            let done = format!("{old} is replaced. The new member gets its role once it has caught up");
            (MemberChange::Replace { old, name, peer_addr, force }, done)
        }
    };
    let new = match &change {
        MemberChange::Add { name, peer_addr, .. } | MemberChange::Replace { name, peer_addr, .. } => {
            Some((name.clone(), peer_addr.clone()))
        }
        MemberChange::Promote { .. } | MemberChange::Remove { .. } => None,
    };
    let mut clerk = clerk(settings)?;
    let position = match calls::run(&mut clerk, Ask::ChangeMembers(change), settings, |_| String::new())? {
        Answer::Changed { position } => position.0,
        _ => unreachable!("the core answers what was asked"),
    };
    let start = match new {
        Some((name, peer_addr)) => Some(start_line(&clerk.overview().map_err(plainly)?, &name, &peer_addr, settings.tls.is_used())),
        None => None,
    };
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &Changed { position, start }),
        _ => match start {
            Some(start) => writeln!(out, "{done}. On its machine, run:\n  {start}"),
            None => writeln!(out, "{done}"),
        },
    })
}

pub(crate) fn transfer(to: Option<String>, settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    let leader = match calls::run(&mut clerk, Ask::TransferLeader { to }, settings, |_| String::new())? {
        Answer::Transferred { leader } => leader,
        _ => unreachable!("the core answers what was asked"),
    };
    let leader = clerk.overview().map_err(plainly)?.name_of(leader);
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &Leader { leader }),
        _ => writeln!(out, "{} leads", escape(leader.as_bytes())),
    })
}

#[derive(Serialize)]
struct Changed {
    position: u64,
    /// The command that starts the new member.
    #[serde(skip_serializing_if = "Option::is_none")]
    start: Option<String>,
}

#[derive(Serialize)]
struct Leader {
    leader: String,
}

#[derive(Serialize)]
struct Member {
    name: String,
    role: &'static str,
    peer_addr: String,
    client_addr: String,
    node: u64,
    /// `null`: ready.
    problem: Option<String>,
}

fn list(settings: &Settings) -> Result<(), Failure> {
    let overview = clerk(settings)?.health().map_err(plainly)?;
    let members: Vec<Member> = overview
        .rows
        .iter()
        .filter_map(|row| {
            let member = row.member.as_ref()?;
            let problem =
                if member.announced { row.problem.as_ref().map(ToString::to_string) } else { Some("has never been up".to_owned()) };
            Some(Member {
                name: member.name.clone(),
                role: match member.role {
                    MemberRole::Voter => "voter",
                    MemberRole::Learner => "learner",
                    MemberRole::Joining => "joining",
                },
                peer_addr: member.peer_addr.clone(),
                client_addr: member.client_addr.clone(),
                node: member.id.0,
                problem,
            })
        })
        .collect();
    if members.is_empty() {
        return Err(calls::unreachable(settings, &overview));
    }
    say(|out| match settings.mode {
        Mode::Json => document(out, &members),
        Mode::Jsonl => members.iter().try_for_each(|member| document(out, member)),
        mode => {
            let rows = members.iter().map(|member| {
                let condition = member.problem.clone().unwrap_or_else(|| "ready".to_owned());
                let cells = [&member.name, member.role, &member.peer_addr, &member.client_addr, &member.node.to_string(), &condition];
                cells.map(|cell| escape(cell.as_bytes()))
            });
            if mode == Mode::Table {
                let rows: Vec<[String; 6]> = std::iter::once(COLUMNS.map(String::from)).chain(rows).collect();
                return write!(out, "{}", table(&rows));
            }
            rows.into_iter().try_for_each(|cells| writeln!(out, "{}", cells.join("\t")))
        }
    })
}

/// The command that makes a machine the new member, or one of the first. If other members listen for clients on the same host, the next port is free, most likely. With TLS
/// it names the files as `kvnode certs` does.
pub(crate) fn start_line(overview: &Overview, name: &str, peer_addr: &str, has_tls: bool) -> String {
    let members = || overview.rows.iter().filter_map(|row| row.member.as_ref()).filter(|member| member.name != name);
    let leader = members().find(|member| Some(member.id) == overview.leader).or_else(|| members().next());
    let join = leader.map_or("HOST:PORT", |leader| &leader.peer_addr);
    let listen = match peer_addr.parse::<Address>() {
        Ok(peer) => {
            let others = members().filter_map(|member| member.client_addr.parse::<Address>().ok());
            let same_host = others.filter(|other| other.with_port(0) == peer.with_port(0)).map(|other| other.port);
            peer.with_port(same_host.max().map_or(CLIENT_PORT, |port| port.wrapping_add(1).max(1))).to_string()
        }
        Err(_) => format!("HOST:{CLIENT_PORT}"),
    };
    let tls = match has_tls {
        true => format!(" --tls certs/node-{name}.pem"),
        false => String::new(),
    };
    let how = match overview.verdict {
        Verdict::Forming => {
            let members = overview.rows.iter().filter_map(|row| row.member.as_ref());
            let members: Vec<String> = members.map(|member| format!("{}={}", member.name, member.peer_addr)).collect();
            format!("--cluster {}", members.join(","))
        }
        _ => format!("--join {join}{tls}"),
    };
    format!("kvnode init --data-dir {name} --name {name} {how} && kvnode run --data-dir {name} --listen-client {listen}{tls}")
}
