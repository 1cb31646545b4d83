//! The cluster file, in which the user describes a deployed cluster. docs/testing/deployed.md
//! explains its settings.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clerk::{ClusterId, Options, Tls};
use serde::Deserialize;

use crate::exit::{Exit, Failure};
use crate::host::network::HOSTS_MAX;

/// The name that stands for all clients in a fault, and so cannot be that of a node.
pub(super) const CLIENTS: &str = "clients";
/// The maximum length of the key prefix, in bytes. The prefix, the name of the run and the header
/// of a generated key must fit into the 64 bytes in which `sim::shorten` looks for that header.
const PREFIX_LEN_MAX: usize = 32;
/// The default of the setting `max-fault-time`, which limits a fault injected without a duration.
const FAULT_TIME_MAX: Duration = Duration::from_secs(600);

/// The validated content of a cluster file.
#[derive(Clone, Debug)]
pub(crate) struct ClusterFile {
    /// The absolute path of the file.
    pub(crate) path: PathBuf,
    /// The client options for reaching the cluster: credentials, and the cluster id if it is known.
    pub(super) options: Options,
    /// The key prefix for test data. Each run uses its own prefix below this one.
    pub(crate) prefix: String,
    /// How long a fault lasts at most if it is injected without a duration (`max-fault-time`).
    pub(crate) fault_time_max: Duration,
    /// The name or path of the `chaos` executable on the nodes' hosts.
    pub(super) chaos: String,
    pub(super) entries: Vec<Entry>,
}

/// One `[[node]]` table of the cluster file.
#[derive(Clone, Debug, Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Entry {
    #[serde(deserialize_with = "name")]
    pub(super) name: String,
    /// The node's address for clients, as `HOST:PORT`.
    #[serde(deserialize_with = "endpoint")]
    pub(super) client: String,
    /// The command that runs another command as root on the node's host, such as `ssh db1 sudo`. If
    /// it is empty, chaos has access to the host only if that is this machine.
    #[serde(default, deserialize_with = "command")]
    pub(super) run: Vec<String>,
    /// The command that starts the node on its host, if systemd does not.
    #[serde(default, deserialize_with = "command")]
    pub(super) start: Vec<String>,
}

#[derive(Deserialize)]
#[serde(deny_unknown_fields, rename_all = "kebab-case")]
struct File {
    tls: Option<PathBuf>,
    tls_ca: Option<PathBuf>,
    tls_cert: Option<PathBuf>,
    tls_key: Option<PathBuf>,
    token_file: Option<PathBuf>,
    cluster_id: Option<String>,
    prefix: Option<String>,
    max_fault_time: Option<String>,
    chaos: Option<String>,
    node: Vec<Entry>,
}

impl ClusterFile {
    /// Reads and checks a cluster file, and loads the certificates that it names.
    ///
    /// # Errors
    ///
    /// `Exit::Usage`, with the name of the file and the place of the mistake.
    pub(crate) fn read(path: &Path) -> Result<ClusterFile, Failure> {
        let read = || {
            let text = crate::user_file::read_toml(path).map_err(|error| error.to_string())?;
            let absolute = std::path::absolute(path).map_err(|error| error.to_string())?;
            ClusterFile::parse(&text, absolute)
        };
        let wrong = |why: String| format!("{}: {}", path.display(), why.trim_end());
        read().map_err(|why| Exit::Usage.with_message(wrong(why)))
    }

    fn parse(text: &str, path: PathBuf) -> Result<ClusterFile, String> {
        let file: File = toml::from_str(text).map_err(|error| error.to_string())?;
        check_entries(&file.node)?;
        let options = file.options(path.parent().unwrap_or(&path))?;
        let prefix = file.prefix.unwrap_or_else(|| "chaos/".into());
        if prefix.len() > PREFIX_LEN_MAX || !is_plain(&prefix) {
            return Err(format!("prefix: use 1 to {PREFIX_LEN_MAX} letters, digits and -_./"));
        }
        // This is the only word of ours that a command such as ssh hands to a shell.
        let chaos = file.chaos.unwrap_or_else(|| "chaos".into());
        if !is_plain(&chaos) || chaos.starts_with('-') {
            return Err("chaos: use a path that has only letters, digits and -_./".into());
        }
        let fault_time_max = match file.max_fault_time {
            Some(time) => crate::duration::bounded_duration(&time)
                .map_err(|why| format!("max-fault-time: {why}"))?,
            None => FAULT_TIME_MAX,
        };
        Ok(ClusterFile { path, options, prefix, fault_time_max, chaos, entries: file.node })
    }

    /// Returns `--cluster PATH` for this file, quoted for a shell, for commands that chaos
    /// suggests.
    pub(crate) fn as_option(&self) -> String {
        format!("--cluster {}", cli::words::quote(self.path.as_os_str().as_encoded_bytes()))
    }
}

impl File {
    /// Builds the client options, loading the TLS and token files. Relative paths start at `dir`.
    fn options(&self, dir: &Path) -> Result<Options, String> {
        let files = [&self.tls, &self.tls_ca, &self.tls_cert, &self.tls_key];
        let tls = match files.map(|file| file.as_ref().map(|file| dir.join(file))) {
            [None, None, None, None] => None,
            [Some(all), None, None, None] => Some(Tls::load(&all, Some((&all, &all)))),
            [None, Some(ca), None, None] => Some(Tls::load(&ca, None)),
            [None, Some(ca), Some(cert), Some(key)] => Some(Tls::load(&ca, Some((&cert, &key)))),
            _ => {
                return Err(
                    "use either tls, or tls-ca with both or neither of tls-cert and tls-key".into(),
                );
            }
        };
        let tls = tls.transpose().map_err(|error| error.to_string())?;
        let read_token = |file: &PathBuf| {
            let file = dir.join(file);
            clerk::read_token(&file).map_err(|error| format!("{}: {error}", file.display()))
        };
        let token = self.token_file.as_ref().map(read_token).transpose()?;
        let parse_id = |text: &String| match u128::from_str_radix(text, 16) {
            Ok(id) if text.len() == 32 => Ok(ClusterId(id)),
            _ => Err("cluster-id: expected 32 hexadecimal digits, as in `kvcli status -o json`"),
        };
        let cluster_id = self.cluster_id.as_ref().map(parse_id).transpose()?;
        Ok(Options::default().with_tls(tls).with_token(token).with_cluster_id(cluster_id))
    }
}

fn check_entries(entries: &[Entry]) -> Result<(), String> {
    if !(1..=HOSTS_MAX).contains(&entries.len()) {
        return Err(format!("expected 1 to {HOSTS_MAX} entries [[node]]"));
    }
    for (at, Entry { name, client, .. }) in entries.iter().enumerate() {
        if entries[..at].iter().any(|earlier| earlier.name == *name) {
            return Err(format!("{name} has two entries: keep one"));
        }
        if let Some(earlier) = entries[..at].iter().find(|earlier| earlier.client == *client) {
            return Err(format!("{} and {name} have the same address, {client}", earlier.name));
        }
    }
    Ok(())
}

/// Returns whether `text` is non-empty and has only letters, digits and `-_./`, so that it needs no
/// quoting in a shell.
fn is_plain(text: &str) -> bool {
    let is_allowed = |byte: u8| byte.is_ascii_alphanumeric() || b"-_./".contains(&byte);
    !text.is_empty() && text.bytes().all(is_allowed)
}

fn name<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let name = wire::address::parse_name(&String::deserialize(from)?);
    match name.map_err(serde::de::Error::custom)? {
        name if name == CLIENTS => {
            Err(serde::de::Error::custom("chaos keeps this name for clients"))
        }
        name => Ok(name),
    }
}

fn endpoint<'de, D: serde::Deserializer<'de>>(from: D) -> Result<String, D::Error> {
    let text = String::deserialize(from)?;
    let address = wire::address::Address::with_default_port(&text, clerk::DEFAULT_PORT);
    address.map(|address| address.to_string()).map_err(serde::de::Error::custom)
}

/// Deserializes a command from a list of words, or from a string that is split at unquoted spaces.
fn command<'de, D: serde::Deserializer<'de>>(from: D) -> Result<Vec<String>, D::Error> {
    let words = match toml::Value::deserialize(from)? {
        toml::Value::String(line) => {
            let words = cli::words::split(line.as_bytes()).map_err(serde::de::Error::custom)?;
            words.iter().map(|word| word.to_string_lossy().into_owned()).collect()
        }
        list => Vec::deserialize(list).map_err(serde::de::Error::custom)?,
    };
    if words.is_empty() { Err(serde::de::Error::custom("the command is empty")) } else { Ok(words) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const NODE: &str = "[[node]]\nname = 'n1'\nclient = 'db1'\n";

    fn parse(text: &str) -> Result<ClusterFile, String> {
        ClusterFile::parse(text, "/nowhere/cluster.toml".into())
    }

    #[test]
    fn a_client_address_may_be_a_host_name_or_an_ipv4_or_ipv6_address_with_an_optional_port() {
        for (given, expected) in [
            ("db1", "db1:7117"),
            ("10.0.0.1:9", "10.0.0.1:9"),
            ("fd00::1", "[fd00::1]:7117"),
            ("[fd00::1]:9", "[fd00::1]:9"),
        ] {
            let file = parse(&NODE.replace("db1", given)).unwrap();
            assert_eq!(file.entries[0].client, expected);
        }
    }

    #[test]
    fn a_run_command_is_split_into_words_without_shell_expansion() {
        for run in [r#""ssh -i 'my key' $(id) sudo""#, "['ssh', '-i', 'my key', '$(id)', 'sudo']"] {
            let file = parse(&format!("{NODE}run = {run}")).unwrap();
            assert_eq!(file.entries[0].run, ["ssh", "-i", "my key", "$(id)", "sudo"]);
        }
    }

    #[test]
    fn an_invalid_cluster_file_is_refused_with_an_error_that_points_to_the_mistake() {
        for (text, expected) in [
            (format!("{NODE}unit = 'x'"), "line 4"),
            (NODE.replace("n1", "$(id)"), "is not a valid name"),
            (NODE.replace("n1", "clients"), "keeps this name"),
            (NODE.replace("db1", "db1;id"), "line 3"),
            (format!("{NODE}run = ''"), "the command is empty"),
            (format!("{NODE}run = \"ssh 'db1\""), "no closing '"),
            (format!("{NODE}{NODE}"), "n1 has two entries"),
            (format!("{NODE}{}", NODE.replace("n1", "n2")), "n1 and n2 have the same address"),
            (format!("chaos = '/opt/chaos; id'\n{NODE}"), "chaos: use a path"),
            (format!("prefix = ''\n{NODE}"), "prefix: use 1 to"),
            (format!("cluster-id = 'abc'\n{NODE}"), "32 hexadecimal digits"),
            (format!("max-fault-time = '0s'\n{NODE}"), "max-fault-time: expected a time"),
            (format!("tls = 'admin.pem'\n{NODE}"), "/nowhere/admin.pem"),
            (format!("tls-key = 'admin.pem'\n{NODE}"), "use either tls"),
            ("node = []".to_owned(), "expected 1 to"),
        ] {
            let error = parse(&text).unwrap_err();
            assert!(error.contains(expected), "{text}: {error}");
        }
    }
}
