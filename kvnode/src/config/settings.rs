//! `kvnode config`, and the rules that several settings must keep together.

use std::net::SocketAddr;

use clap::parser::ValueSource;
use clap::{Arg, ArgMatches, FromArgMatches as _};
use wire::address::Address;

use crate::config::file::{ConfigFile, assignment, example, settings};
use crate::config::flags::{AddressArgs, FirstStartArgs, Tuning};
use crate::exit::{Exit, Failure, say};

/// Runs `kvnode config show`, which prints the effective settings as a configuration file.
pub(crate) fn show(flags: &ArgMatches, file: &ConfigFile) {
    for flag in settings() {
        let values = values(&flag, flags);
        let line = if values.is_empty() {
            format!("#{}", example(&flag))
        } else {
            assignment(&flag, values)
        };
        say(cli::one_line(&format!("{} # {}", cli::pad(&line, 40), origin(&flag, flags, file))));
    }
}

fn values(flag: &Arg, flags: &ArgMatches) -> Vec<String> {
    flags
        .get_raw(flag.get_id().as_str())
        .into_iter()
        .flatten()
        .map(|value| value.to_string_lossy().into_owned())
        .collect()
}

/// Returns the settings that the node reports in its status. `kvcli` compares them, and passes them
/// on to new members.
pub(crate) fn reported(flags: &ArgMatches, file: &ConfigFile) -> Vec<String> {
    // These concern only this member or its first start, and so are not passed on.
    const OWN: [&str; 8] = [
        "data-dir",
        "name",
        "cluster",
        "cluster-token",
        "admin-token-file",
        "peer",
        "apply-trace",
        "avoid-leading",
    ];
    let setting = |flag: &Arg| {
        let name = flag.get_long().filter(|name| !OWN.contains(name))?;
        let value = values(flag, flags).join(",");
        let is_given = flags.value_source(flag.get_id().as_str())? != ValueSource::DefaultValue
            || file.place(name).is_some();
        match flag.get_action().takes_values() {
            true => (is_given || name == "listen-client").then(|| format!("{name}={value}")),
            false => (value == "true").then(|| name.to_owned()),
        }
    };
    // no list of the protocol is longer
    settings().iter().filter_map(setting).take(wire::limits::MEMBERS_MAX).collect()
}

/// Returns whether `name` matches one of the patterns of a setting such as `--http-hosts`. One `*`
/// in a pattern stands for any text. Case does not matter, as in DNS.
pub(crate) fn matches_any(patterns: &[String], name: &str) -> bool {
    let name = name.to_ascii_lowercase();
    patterns.iter().map(|pattern| pattern.to_ascii_lowercase()).any(|pattern| {
        match pattern.split_once('*') {
            Some((start, end)) => name.strip_prefix(start).is_some_and(|rest| rest.ends_with(end)),
            None => name == pattern,
        }
    })
}

/// Prints the result of a `kvnode config check` that has found no error.
pub(crate) fn say_valid(file: &ConfigFile) {
    match &file.path {
        Some(path) => say(format_args!("{} is valid", path.display())),
        None => say("there is no configuration file; environment and flags are valid"),
    }
}

fn origin(flag: &Arg, flags: &ArgMatches, file: &ConfigFile) -> String {
    match flags.value_source(flag.get_id().as_str()) {
        Some(ValueSource::CommandLine) => "flag".to_owned(),
        Some(ValueSource::EnvVariable) => {
            format!("environment {}", flag.get_env().unwrap_or_default().display())
        }
        _ => match flag.get_long().and_then(|key| file.place(key)) {
            Some(place) => format!("file {place}"),
            None => default(flag),
        },
    }
}

/// Describes the default of a flag for `kvnode config show`. If the default is not a constant, its
/// description ends the help of the flag.
fn default(flag: &Arg) -> String {
    let help = flag.get_help().map(ToString::to_string).unwrap_or_default();
    match help.split_once("[default: ") {
        Some((_, description)) => format!("default: {}", description.trim_end_matches(']')),
        None if flag.is_required_set() => "not set, but required".to_owned(),
        None => "default".to_owned(),
    }
}

/// Settings that are valid alone, but not together.
struct Conflict {
    exit: Exit,
    /// The keys of the conflicting settings, beginning with the one that most likely needs
    /// correcting.
    keys: Vec<String>,
    /// The error message, which names flags. Their `--` is removed if the error is in the file.
    message: String,
}

/// Checks that the settings do not conflict with each other. The error names the file and line if a
/// conflicting setting comes from the file.
pub(crate) fn check(flags: &ArgMatches, file: &ConfigFile) -> Result<(), Failure> {
    let cannot = |error: clap::Error| Exit::Internal.with_error(error);
    let addresses = AddressArgs::from_arg_matches(flags).map_err(cannot)?;
    let tuning = Tuning::from_arg_matches(flags).map_err(cannot)?;
    let first_start = FirstStartArgs::from_arg_matches(flags).map_err(cannot)?;
    let Some(conflict) = conflict(&addresses, &tuning).or_else(|| unnamed(&first_start)) else {
        return Ok(());
    };
    let is_in_file = |key: &&String| {
        flags.value_source(&key.replace('-', "_")) == Some(ValueSource::DefaultValue)
    };
    match conflict.keys.iter().filter(is_in_file).find_map(|key| file.place(key)) {
        Some(place) => {
            Err(Exit::Config
                .with_message(format!("{place}: {}", conflict.message.replace("--", ""))))
        }
        None => Err(conflict.exit.with_message(conflict.message)),
    }
}

/// Checks for conflicts among the settings that `kvnode dev` takes from the environment.
pub(crate) fn check_tuning(tuning: &Tuning) -> Result<(), Failure> {
    too_few_ticks(tuning)
        .or_else(|| incomplete_tls(tuning))
        .map_or(Ok(()), |conflict| Err(conflict.exit.with_message(conflict.message)))
}

fn conflict(addresses: &AddressArgs, tuning: &Tuning) -> Option<Conflict> {
    let AddressArgs {
        listen_client,
        listen_peer,
        listen_http,
        advertise_client,
        advertise_peer,
        advertise_http,
        ..
    } = addresses;
    too_few_ticks(tuning)
        .or_else(|| incomplete_tls(tuning))
        .or_else(|| unreachable("client", Some(listen_client), advertise_client.as_ref()))
        .or_else(|| unreachable("peer", listen_peer.as_ref(), advertise_peer.as_ref()))
        .or_else(|| unreachable("http", listen_http.as_ref(), advertise_http.as_ref()))
        .or_else(|| open_to_all(addresses, tuning))
}

fn unnamed(args: &FirstStartArgs) -> Option<Conflict> {
    let message = "--cluster needs --name, the name of this member".to_owned();
    (args.cluster.is_some() && args.name.is_none()).then(|| Conflict {
        exit: Exit::Usage,
        keys: vec!["cluster".to_owned()],
        message,
    })
}

fn too_few_ticks(tuning: &Tuning) -> Option<Conflict> {
    let election = tuning.election_ticks;
    let heartbeat = tuning.heartbeat_ticks;
    let message = format!(
        "--election-ticks is {election}, which is less than twice --heartbeat-ticks, {heartbeat}: \
         one lost heartbeat would end a leadership. Set it to {}",
        6 * heartbeat
    );
    let keys = ["election-ticks", "heartbeat-ticks"].map(str::to_owned).to_vec();
    (election < 2 * heartbeat).then_some(Conflict { exit: Exit::Usage, keys, message })
}

/// Returns an error message if other machines could reach one of these sockets without TLS, and
/// `--insecure` does not allow that.
pub(crate) fn exposed(
    sockets: impl IntoIterator<Item = SocketAddr>,
    has_tls: bool,
    insecure: bool,
) -> Option<String> {
    let exposed: Vec<String> = sockets
        .into_iter()
        .filter(|at| !at.ip().to_canonical().is_loopback())
        .map(|at| at.to_string())
        .collect();
    (!exposed.is_empty() && !has_tls && !insecure).then(|| {
        let exposed = exposed.join(" or ");
        format!(
            "without TLS, anyone who can connect to {exposed} could read and write everything. \
             Set --tls to a file that `kvnode certs` makes, or allow this with --insecure \
             (KVNODE_INSECURE=true)"
        )
    })
}

fn open_to_all(addresses: &AddressArgs, tuning: &Tuning) -> Option<Conflict> {
    let AddressArgs { listen_client, listen_peer, listen_http, .. } = addresses;
    let sockets = [Some(listen_client), listen_peer.as_ref(), listen_http.as_ref()];
    let has_tls = matches!(tuning.tls.files(), Ok(Some(_)));
    let message = exposed(
        sockets.into_iter().flatten().filter_map(Address::literal),
        has_tls,
        tuning.insecure,
    )?;
    Some(Conflict {
        exit: Exit::Config,
        keys: ["listen-client", "listen-peer", "listen-http"].map(str::to_owned).to_vec(),
        message,
    })
}

fn incomplete_tls(tuning: &Tuning) -> Option<Conflict> {
    let message = tuning.tls.files().err()?;
    Some(Conflict {
        exit: Exit::Usage,
        keys: ["tls-cert", "tls-key", "tls-ca"].map(str::to_owned).to_vec(),
        message,
    })
}

/// Returns a conflict if the node would advertise an address that others cannot connect to.
fn unreachable(
    port_kind: &str,
    listen: Option<&Address>,
    advertise: Option<&Address>,
) -> Option<Conflict> {
    let keys = vec![format!("advertise-{port_kind}"), format!("listen-{port_kind}")];
    let message = match (listen, advertise) {
        (_, Some(advertise)) if advertise.is_wildcard() || advertise.port == 0 => {
            format!(
                "--advertise-{port_kind} is {advertise}, and others cannot connect to that. Set it to \
                 the address that others reach this node at"
            )
        }
        (Some(listen), None) if listen.is_wildcard() => format!(
            "--listen-{port_kind} is {listen}, every address of this machine, which cannot be announced \
             to others. Set --advertise-{port_kind} to HOST:{}, the address that others reach this node \
             at",
            listen.port
        ),
        _ => return None,
    };
    Some(Conflict { exit: Exit::Config, keys, message })
}
