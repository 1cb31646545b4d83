//! `member` and `transfer-leader`: list and change the members, and transfer leadership.

use std::io::Write;

use clerk::internal::{Overview, Row, Verdict, requests};
use cli::Service;
use cli::escape;
use cli::words::quote;
use serde::Serialize;
use wire::address::Address;
use wire::{MemberChange, MemberRole, NodeStatus};

use crate::client;
use crate::command_line::settings::{Settings, clerk};
use crate::command_line::{MemberCommand, Mode};
use crate::failure::{Failure, request_failure};
use crate::output::{self, document, say};

const COLUMNS: [&str; 6] =
    ["MEMBER", "ROLE", "PEER ADDRESS", "CLIENT ADDRESS", "NODE", "CONDITION"];

/// The default client port, which is suggested for a new member.
const CLIENT_PORT: u16 = 7117;

/// The default HTTP port, which is suggested for a new member.
const HTTP_PORT: u16 = 7317;

pub(crate) fn run(command: MemberCommand, settings: &Settings) -> Result<(), Failure> {
    let named = |(name, address): (String, Address)| (name, address.to_string());
    let (change, done) = match command {
        MemberCommand::List => return list(settings),
        MemberCommand::Add { member, learner } => {
            let (name, peer_addr) = named(member);
            let done = if learner {
                format!("added {name}, a learner")
            } else {
                format!("added {name}. It votes once it has caught up")
            };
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
            let done =
                format!("{old} is replaced. The new member gets its role once it has caught up");
            (MemberChange::Replace { old, name, peer_addr, force }, done)
        }
    };
    let new = match &change {
        MemberChange::Add { name, peer_addr, .. }
        | MemberChange::Replace { name, peer_addr, .. } => Some((name.clone(), peer_addr.clone())),
        MemberChange::Promote { .. } | MemberChange::Remove { .. } => None,
    };
    let mut clerk = clerk(settings)?;
    let position = client::run(&mut clerk, requests::change_members(change), settings)?.0;
    let start = match new {
        Some((name, peer_addr)) => Some(start_line(
            &clerk.overview().map_err(request_failure)?,
            &name,
            &peer_addr,
            settings.tls.is_used(),
        )),
        None => None,
    };
    say(|out| match settings.mode {
        Mode::Json | Mode::Jsonl => document(out, &Changed { position, start }),
        _ => match start {
            Some(start) => writeln!(
                out,
                "{done}. A node that waits there joins by itself. Otherwise run on its \
                 machine:\n  {start}"
            ),
            None => writeln!(out, "{done}"),
        },
    })
}

pub(crate) fn transfer(to: Option<String>, settings: &Settings) -> Result<(), Failure> {
    let mut clerk = clerk(settings)?;
    let leader = client::run(&mut clerk, requests::transfer_leader(to), settings)?;
    let overview = clerk.overview().map_err(request_failure)?;
    let leader = overview.name_of(leader);
    if overview.rows.iter().any(|row| row.name() == leader && output::status::avoids_leading(row)) {
        let warning =
            "it has --avoid-leading, and hands over as soon as an ordinary voter can lead";
        output::warn(settings.mode, warning);
    }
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
    /// The reason why the member is not ready, or `None` if it is.
    problem: Option<String>,
}

fn list(settings: &Settings) -> Result<(), Failure> {
    let overview = clerk(settings)?.health().map_err(request_failure)?;
    let members: Vec<Member> = overview
        .rows
        .iter()
        .filter_map(|row| {
            let member = row.member.as_ref()?;
            let problem = if member.announced {
                row.problem.as_ref().map(ToString::to_string)
            } else {
                Some("has never been up".to_owned())
            };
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
        return Err(client::unreachable(settings, &overview));
    }
    let rows = members.iter().map(|member| {
        let condition = member.problem.clone().unwrap_or_else(|| "ready".to_owned());
        let cells = [
            &member.name,
            member.role,
            &member.peer_addr,
            &member.client_addr,
            &member.node.to_string(),
            &condition,
        ];
        cells.map(|cell| escape(cell.as_bytes()))
    });
    say(|out| output::list(out, settings.mode, &members, COLUMNS, rows))
}

/// Returns the shell command that initialises and starts the member `name`, with settings copied
/// from another member. If no member reports its settings, the command assumes that the new
/// member's certificate is in a file with the name that `kvnode certs` gives it.
pub(crate) fn start_line(
    overview: &Overview,
    name: &str,
    peer_addr: &str,
    has_tls: bool,
) -> String {
    let members = || overview.rows.iter().filter_map(|row| row.member.as_ref());
    let others = || members().filter(|member| member.name != name);
    let mut nodes: Vec<&NodeStatus> = overview
        .rows
        .iter()
        .filter(|row| row.member.is_some() && row.name() != name)
        .filter_map(Row::status)
        .collect();
    // Put the leader first: the new member joins through it.
    nodes.sort_by_key(|node| Some(node.id) != overview.leader);

    let parse = |text: &str| text.parse::<Address>().ok();
    let clients: Vec<Address> = others().filter_map(|member| parse(&member.client_addr)).collect();
    let http_of = |node: &&NodeStatus| {
        Some(parse(&node.client_addr)?.with_port(parse(node.setting("listen-http")?)?.port))
    };
    let http: Vec<Address> = nodes.iter().filter_map(http_of).collect();
    let mut taken: Vec<Address> = members()
        .filter_map(|member| parse(&member.peer_addr))
        .chain(clients.clone())
        .chain(http.clone())
        .collect();
    let mut listen = |others: &[Address], default: u16| match parse(peer_addr) {
        Some(peer) => free_address(&peer, others, default, &mut taken).to_string(),
        None => format!("HOST:{default}"),
    };
    let mut settings = vec![("listen-client", listen(&clients, CLIENT_PORT))];
    if !http.is_empty() {
        settings.push(("listen-http", listen(&http, HTTP_PORT)));
    }

    // Copy from the member with the most settings, which is the least likely to lack one.
    if let Some(model) = nodes.iter().rev().max_by_key(|node| node.settings().count()) {
        for (setting, value) in model.settings().filter(|(setting, _)| {
            !setting.starts_with("listen-") && !setting.starts_with("advertise-")
        }) {
            let value = if setting.starts_with("tls") || setting == "audit-log" {
                renamed(value, &model.name, name)
            } else {
                value.to_owned()
            };
            settings.push((setting, value));
        }
    }
    let cluster: Vec<String> =
        members().map(|member| format!("{}={}", member.name, member.peer_addr)).collect();
    if let Some(service) = service(overview, name) {
        settings.splice(..0, [("name", name.to_owned()), ("cluster", cluster.join(","))]);
        return service_start_line(&service, settings);
    }

    let mut run = String::new();
    let mut tls = String::new();
    for (setting, value) in settings {
        let words = [format!("--{setting}"), value].into_iter().filter(|word| !word.is_empty());
        if setting.starts_with("tls") { &mut tls } else { &mut run }
            .extend(words.map(|word| format!(" {}", quote(word.as_bytes()))));
    }
    if has_tls && tls.is_empty() {
        tls = format!(" --tls certs/node-{name}.pem");
    }
    let how = match overview.verdict {
        Verdict::Forming => format!("--cluster {}", cluster.join(",")),
        _ => format!("--join {}{tls}", nodes.first().map_or("HOST:PORT", |node| &node.peer_addr)),
    };
    format!(
        "kvnode init --data-dir {name} --name {name} {how} && kvnode run --data-dir \
         {name}{run}{tls}"
    )
}

/// Returns the systemd service that runs a member, if there is one. If the member does not answer,
/// it is assumed to run as the others do.
pub(crate) fn service(overview: &Overview, name: &str) -> Option<Service> {
    let nodes = || overview.rows.iter().filter_map(Row::status);
    match nodes().find(|node| node.name == name) {
        Some(node) => node.service().map(Service),
        None => nodes().find_map(NodeStatus::service).map(|_| Service(name.to_owned())),
    }
}

/// Returns the shell command that writes a member's configuration file, unless it exists, and
/// starts its service.
fn service_start_line(service: &Service, settings: Vec<(&str, String)>) -> String {
    let line = |(key, value): (&str, String)| {
        // A JSON string is also a valid TOML string.
        let value = if value.is_empty() { true.into() } else { serde_json::Value::from(value) };
        quote(format!("{key} = {value}").as_bytes())
    };
    let lines = settings.into_iter().map(line).collect::<Vec<_>>().join(" ");
    let file = service.config_file();
    let start = service.systemctl("enable --now");
    // Use `echo`, because `printf` needs a backslash, which `doctor` would escape.
    format!("test -e {file} || for line in {lines}; do echo \"$line\"; done > {file}; {start}")
}

/// Chooses a listening address for a new member on the host of `peer`, and adds it to `taken`. The
/// port is the one that `others` have in common, or on a shared host the next free one.
fn free_address(
    peer: &Address,
    others: &[Address],
    default: u16,
    taken: &mut Vec<Address>,
) -> Address {
    let same_host = others
        .iter()
        .filter(|other| other.with_port(0) == peer.with_port(0))
        .map(|other| other.port)
        .max();
    let common = others
        .first()
        .map(|first| first.port)
        .filter(|port| others.iter().all(|other| other.port == *port));
    let first = same_host.or(common).filter(|port| *port != 0).unwrap_or(default);
    let free = (first..=u16::MAX)
        .map(|port| peer.with_port(port))
        .find(|address| address != peer && !taken.contains(address));
    taken.extend(free.clone());
    free.unwrap_or_else(|| peer.with_port(default))
}

/// Adapts the path of a member's file to another member, by replacing the name `old` with `new`
/// wherever it is a whole word.
fn renamed(path: &str, old: &str, new: &str) -> String {
    let mut renamed = path.to_owned();
    for (at, _) in path.rmatch_indices(old) {
        if !path[..at].ends_with(char::is_alphanumeric)
            && !path[at + old.len()..].starts_with(char::is_alphanumeric)
        {
            renamed.replace_range(at..at + old.len(), new);
        }
    }
    renamed
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn file_paths_and_ports_are_adapted_for_a_new_member() {
        assert_eq!(
            renamed("/run1/n1/n10/node-n1.pem", "n1", "east"),
            "/run1/east/n10/node-east.pem"
        );
        let all = |text: &str| {
            text.split(' ').map(|address| address.parse().unwrap()).collect::<Vec<Address>>()
        };
        for (others, expected) in
            [("a:80 b:80", "h:80"), ("a:80 b:81", "h:7"), ("h:80 h:81", "h:83")]
        {
            assert_eq!(
                free_address(&all("h:82")[0], &all(others), 7, &mut all(others)).to_string(),
                expected
            );
        }
    }
}
