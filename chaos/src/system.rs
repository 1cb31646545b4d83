//! A system under test other than kvraft, as its file describes it: shell commands that prepare,
//! start and probe a node, and one for a client. docs/testing/systems.md has the contract.

use std::collections::BTreeMap;
use std::net::Ipv4Addr;
use std::num::NonZeroU16;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

use serde::de::Error as _;
use serde::{Deserialize, Serialize};
use sim::names;

use crate::exit::{Exit, Failure};
use crate::fault::Fault;
use crate::host::programs;

/// Faults that need to know the files or the commands of kvnode.
const ONLY_KVRAFT: [&str; 9] = [
    names::TRUNCATE,
    names::FLIP,
    names::DISK_FULL,
    names::WIPE,
    names::MOVE,
    names::REPLACE,
    names::REMOVE,
    names::RECOVER,
    names::TRANSFER,
];

/// A shell script that runs each of its arguments as a command, in parallel. These are the
/// processes of one node, which is down as soon as any of them exits.
const START_ALL: &str = r#"exec >&2; trap 'exit 1' USR1
for command; do
  { sh -ec "$command"; echo "a start command has ended with exit code $?"; kill -USR1 $$; } &
done; wait"#;

/// The options that choose a system.
#[derive(clap::Args, Clone, Default, Debug, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct SystemArgs {
    /// Test the system that this file describes, instead of kvraft
    #[arg(long, value_name = "FILE", conflicts_with = "kvnode")]
    pub(crate) system: Option<PathBuf>,
    /// Change a variable of the table `env` in that file. May be repeated
    #[arg(long, value_name = "NAME=VALUE", requires = "system")]
    pub(crate) set: Vec<String>,
}

/// The content of a system file, which describes a system under test other than kvraft.
#[derive(Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct System {
    pub(crate) name: String,
    /// The port for clients, on every node.
    pub(crate) port: NonZeroU16,
    /// The command that runs once for a node with a new, empty data directory.
    pub(crate) prepare: Option<Script>,
    /// The commands that start a node, one for each of its processes.
    #[serde(deserialize_with = "one_or_more")]
    start: Vec<Script>,
    /// The command that succeeds if the node is ready.
    pub(crate) probe: Script,
    /// The command that runs once for a new cluster, when all nodes are ready.
    pub(crate) setup: Option<Script>,
    /// The command that succeeds if the node claims to lead, and may print its term.
    pub(crate) leader: Option<Script>,
    pub(crate) client: Script,
    #[serde(default)]
    env: BTreeMap<String, String>,
    /// The absolute path of the system file.
    #[serde(skip)]
    pub(crate) file: PathBuf,
}

/// A command that the shell can parse.
#[derive(Debug, Deserialize)]
#[serde(try_from = "String")]
pub(crate) struct Script(String);

impl TryFrom<String> for Script {
    type Error = String;

    fn try_from(text: String) -> Result<Script, String> {
        if text.trim().is_empty() {
            return Err("the command is empty".into());
        }
        programs::run("sh", ["-nc", &text], "").map_err(|error| error.to_string())?;
        Ok(Script(text))
    }
}

fn one_or_more<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<Script>, D::Error> {
    let values = match toml::Value::deserialize(from)? {
        toml::Value::Array(values) => values,
        value => vec![value],
    };
    if values.is_empty() {
        return Err(D::Error::custom("a node needs at least one command"));
    }
    values.into_iter().map(|value| Script::deserialize(value).map_err(D::Error::custom)).collect()
}

impl SystemArgs {
    /// Reads the system file and applies `--set`. Returns `None` if the system is kvraft.
    ///
    /// # Errors
    ///
    /// `Exit::Usage` if the file is unreadable or invalid, or `--set` names an unknown variable.
    pub(crate) fn load(&self) -> Result<Option<System>, Failure> {
        let Some(path) = &self.system else { return Ok(None) };
        let wrong = |why: String| {
            Exit::Usage.with_message(format!("{}: {}", path.display(), why.trim_end()))
        };
        let text = crate::user_file::read_toml(path).map_err(|error| wrong(error.to_string()))?;
        let mut system: System = toml::from_str(&text).map_err(|error| wrong(error.to_string()))?;
        system.file = programs::absolute(path)?;
        for setting in &self.set {
            let known = setting.split_once('=').filter(|(name, _)| system.env.contains_key(*name));
            let (name, value) = known.ok_or_else(|| {
                wrong(format!(
                    "--set {setting}: expected NAME=VALUE with a name of [env]: {:?}",
                    system.env.keys()
                ))
            })?;
            system.env.insert(name.into(), value.into());
        }
        Ok(Some(system))
    }
}

impl System {
    /// Fails if this kind of fault works only with kvraft.
    pub(crate) fn check_kind(&self, kind: &str) -> Result<(), Failure> {
        if ONLY_KVRAFT.contains(&kind) {
            return Err(Exit::Usage
                .with_message(format!("{kind} works only with kvraft, not with {}", self.name)));
        }
        Ok(())
    }

    /// Fails if the fault works only with kvraft, or is aimed at a role although the system cannot
    /// name its leader.
    pub(crate) fn check(&self, fault: &Fault) -> Result<(), Failure> {
        if self.leader.is_none() && fault.without_roles() != *fault {
            return Err(Exit::Usage.with_message(format!(
                "`{fault}`: {} has no command `leader`: add one, or name a node",
                self.file.display()
            )));
        }
        self.check_kind(fault.kind())
    }
}

/// A system other than kvraft, together with the addresses and the directory of its nodes. It
/// builds the shell commands for each node, given the node's index.
#[derive(Debug)]
pub(crate) struct Deployment {
    pub(crate) system: System,
    /// The name and the address of each node.
    pub(crate) nodes: Vec<DeployedNode>,
    pub(crate) dir: PathBuf,
    pub(crate) mark: String,
}

#[derive(Debug)]
pub(crate) struct DeployedNode {
    pub(crate) name: String,
    pub(crate) address: Ipv4Addr,
}

impl Deployment {
    /// Returns the command that runs all processes of a node, under the command `wrapper` if that
    /// is not empty.
    pub(crate) fn start(&self, node: usize, wrapper: &[String]) -> Command {
        let mut command = self.shell(node, wrapper);
        command.args(["-c", START_ALL, "sh"]).args(self.system.start.iter().map(|it| &it.0));
        command
    }

    pub(crate) fn command(&self, script: &Script, node: usize) -> Command {
        let mut command = self.shell(node, &[]);
        command.args(["-ec", &script.0]);
        command
    }

    fn shell(&self, node: usize, wrapper: &[String]) -> Command {
        let DeployedNode { name, address } = &self.nodes[node];
        let port = self.system.port;
        let list = |item: &dyn Fn(&DeployedNode) -> String| {
            self.nodes.iter().map(item).collect::<Vec<_>>().join(",")
        };
        // Programs beside this one come first, as for the built-in system.
        let mut path =
            std::env::current_exe().unwrap_or_default().with_file_name("").into_os_string();
        path.push(":");
        path.push(std::env::var_os("PATH").unwrap_or_default());
        let mut words = wrapper.iter().map(String::as_str).chain(["sh"]);
        let mut command = launcher::command(words.next().unwrap_or_default());
        command
            .args(words)
            .env("PATH", path)
            .env("no_proxy", "*") // no proxy can be reached from these hosts
            .env("NO_PROXY", "*")
            .envs(&self.system.env)
            .env(crate::journal::MARK, &self.mark)
            .env("CHAOS_NODE", name)
            .env("CHAOS_ADDRESS", address.to_string())
            .env("CHAOS_ENDPOINT", format!("{address}:{port}"))
            .env("CHAOS_DATA", self.dir.join(name))
            .env("CHAOS_NODES", list(&|DeployedNode { name, address }| format!("{name}={address}")))
            .env(
                "CHAOS_ENDPOINTS",
                list(&|DeployedNode { address, .. }| format!("{address}:{port}")),
            )
            .current_dir(self.system.file.parent().unwrap_or(Path::new("/")))
            .stdin(Stdio::null())
            .process_group(0);
        command
    }
}
