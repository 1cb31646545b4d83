//! The settings of a command, parsed and completed with their defaults.

use std::ffi::OsString;
use std::io::IsTerminal;
use std::os::unix::ffi::OsStrExt as _;
use std::path::PathBuf;
use std::time::Duration;

use clap::ValueEnum;
use clerk::internal::{Purpose, Verdict, adaptive_if_default};
use clerk::{Namespace, ResumeToken, Timeout, parse_endpoints};
use cli::words::quote;

use crate::client::shared_clerk::{ClerkGuard, SharedClerk};
use crate::command_line::settings_files::SettingsFiles;
use crate::command_line::sources::Chosen;
use crate::command_line::tls_files::{TlsArgs, TlsFiles};
use crate::command_line::{Command, Global, Mode, parse_timeout, uses};
use crate::failure::{Failure, request_failure};

pub(crate) const DEFAULT_ENDPOINTS: &str = "127.0.0.1:7117";
const DEFAULT_WAIT_TIMEOUT: Duration = Duration::from_secs(30);

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) endpoints: Vec<String>,
    /// The text and origin of each setting that does not have its default.
    pub(crate) chosen: Chosen,
    /// The settings files that were read.
    pub(crate) files: SettingsFiles,
    /// The path given with `--config`, if any.
    pub(crate) config: Option<PathBuf>,
    /// The command-line options that select the cluster, as text for the commands that `kvcli`
    /// suggests in its messages.
    pub(crate) cluster_flags: String,
    pub(crate) namespace: Namespace,
    /// Whether the user has set the namespace, even to an empty one. If so, the commands that
    /// `kvcli` suggests in its messages must include `--namespace`.
    pub(crate) namespace_given: bool,
    pub(crate) timeout: Duration,
    /// Whether the user has set the timeout. If so, it is not extended while the cluster is slow.
    pub(crate) timeout_given: bool,
    pub(crate) tls: TlsFiles,
    pub(crate) mode: Mode,
    pub(crate) resume: Option<ResumeToken>,
    /// The slot from which the command borrows its client of the cluster, which the commands of a
    /// shell share.
    pub(crate) shared_clerk: SharedClerk,
}

impl Settings {
    /// Combines options, environment variables, files and defaults into the settings of `command`.
    ///
    /// # Errors
    ///
    /// `Failure::Usage` if a setting is invalid or does not suit the command.
    pub(crate) fn new(
        global: Global,
        command: &Command,
        env: impl Fn(&str) -> Option<OsString>,
        files: SettingsFiles,
    ) -> Result<Settings, Failure> {
        let chosen = Chosen::new(&global, env, &files)?;
        let timeout = chosen.get("timeout");
        let namespace = chosen.get("namespace").filter(|_| uses(command.name(), "namespace"));
        let default_timeout = if matches!(command, Command::Wait { .. }) {
            DEFAULT_WAIT_TIMEOUT
        } else {
            Timeout::Adaptive.shortest()
        };
        let mode = match chosen.get("output") {
            Some(given) => {
                let mode = given.parse(parse_mode)?;
                if !command.takes(mode) {
                    let several = if matches!(command, Command::Get { .. }) {
                        " of several keys"
                    } else {
                        ""
                    };
                    return Err(Failure::Usage(format!(
                        "{}: {}{several} has no {} output",
                        given.origin,
                        command.name(),
                        given.text
                    )));
                }
                mode
            }
            None => default_mode(command, std::io::stdout().is_terminal()),
        };
        let tls = TlsFiles::new(&global.tls, &chosen)?;
        check_resume(global.resume.as_ref(), command)?;
        let mut cluster_flags = String::new();
        if let Some(file) = &global.config {
            cluster_flags += &format!(" --config {}", quote(file.as_os_str().as_bytes()));
        }
        if let Some(endpoints) = &global.endpoints {
            cluster_flags += &format!(" --endpoints {}", quote(endpoints.as_bytes()));
        }
        Ok(Settings {
            endpoints: endpoints(&chosen)?,
            config: global.config,
            cluster_flags,
            namespace_given: namespace.is_some(),
            namespace: namespace.map(|given| Namespace::new(&given.text)).unwrap_or_default(),
            timeout_given: timeout.is_some(),
            timeout: timeout
                .map(|given| given.parse(parse_timeout))
                .transpose()?
                .unwrap_or(default_timeout),
            tls,
            mode,
            resume: global.resume,
            shared_clerk: SharedClerk::default(),
            chosen,
            files,
        })
    }

    /// Switches the endpoints and TLS files to those of the nodes that run as services on this
    /// machine, if `command` is `status` or `doctor`, no endpoints are set, and no node answers at
    /// the default address. `args` are the TLS options of the command line.
    ///
    /// # Errors
    ///
    /// Fails like [`SharedClerk::acquire`], or if the settings of that node are invalid.
    pub(crate) fn or_local_node(
        mut self,
        command: &Command,
        args: &TlsArgs,
    ) -> Result<Settings, Failure> {
        // Other commands must not reach a cluster by a guess, or act with the identity of a node.
        if matches!(command, Command::Status { .. } | Command::Doctor)
            && self.chosen.get("endpoints").is_none()
            && let Some(node) = self.files.local_node()
            && clerk(&self)?.health().map_err(request_failure)?.verdict == Verdict::Unreachable
        {
            self.chosen.add_file(&node);
            self.endpoints = endpoints(&self.chosen)?;
            self.tls = TlsFiles::new(args, &self.chosen)?;
        }
        Ok(self)
    }

    /// Passes the path of `--config` to `child` in `KVCLI_CONFIG`. Otherwise a `kvcli` that the
    /// child runs would read the default settings files, and could reach another cluster.
    pub(crate) fn pass_config_to(&self, child: &mut std::process::Command) -> std::io::Result<()> {
        if let Some(file) = &self.config {
            child.env("KVCLI_CONFIG", std::path::absolute(file)?);
        }
        Ok(())
    }

    /// Returns the timeout of each request, which is exact if the user has set it.
    pub(crate) fn request_timeout(&self) -> Timeout {
        if self.timeout_given {
            Timeout::Exact(self.timeout)
        } else {
            adaptive_if_default(self.timeout)
        }
    }
}

fn endpoints(chosen: &Chosen) -> Result<Vec<String>, Failure> {
    match chosen.get("endpoints") {
        Some(given) => given.parse(|text| parse_endpoints(text).map_err(|error| error.to_string())),
        None => Ok(vec![DEFAULT_ENDPOINTS.into()]),
    }
}

/// Checks that a resume token is used with the kind of command that printed it: a load or a single
/// write.
fn check_resume(token: Option<&ResumeToken>, command: &Command) -> Result<(), Failure> {
    let is_load = matches!(command, Command::Load(_));
    let refuse = |why: String| Err(Failure::Usage(format!("--resume: {why}")));
    match token.map(|token| token.purpose) {
        Some(Purpose::Write) if is_load => {
            refuse("this token settles one write, and cannot continue a load".into())
        }
        Some(Purpose::Load) if !is_load => refuse(format!(
            "this token continues a load, and cannot settle this {}",
            command.name()
        )),
        _ => Ok(()),
    }
}

/// Parses the name of an output mode.
pub(crate) fn parse_mode(text: &str) -> Result<Mode, String> {
    Mode::from_str(text, false).map_err(|_| {
        format!("{text:?} is not an output mode (expected table, plain, raw, json or jsonl)")
    })
}

fn default_mode(command: &Command, on_terminal: bool) -> Mode {
    match command {
        _ if on_terminal => Mode::Table,
        Command::Get { keys, .. } if keys.len() == 1 => Mode::Raw,
        _ => Mode::Plain,
    }
}

/// Returns the command line that resumes `command` with `token`, quoted for a shell.
pub(crate) fn resume_command(settings: &Settings, token: &ResumeToken, command: &str) -> String {
    format!(
        "kvcli --resume {token}{}{} {command}",
        cluster_and_namespace_options(settings),
        settings.tls.flags
    )
}

/// Returns a command line that runs `command` with the same cluster, user and namespace.
pub(crate) fn command_line(settings: &Settings, command: &str) -> String {
    format!("kvcli{}{} {command}", cluster_and_namespace_options(settings), settings.tls.flags)
}

/// Returns the directory `$XDG_STATE_HOME/kvcli`, and creates it if necessary. Returns `None` if
/// that is impossible.
pub(crate) fn state_dir() -> Option<PathBuf> {
    let absolute =
        |name| std::env::var_os(name).map(PathBuf::from).filter(|path| path.is_absolute());
    let state =
        absolute("XDG_STATE_HOME").or_else(|| Some(absolute("HOME")?.join(".local/state")))?;
    Some(state.join("kvcli")).filter(|dir| std::fs::create_dir_all(dir).is_ok())
}

/// Returns the options that select the current cluster and namespace, as text for a command that
/// `kvcli` suggests to the user.
pub(crate) fn cluster_and_namespace_options(settings: &Settings) -> String {
    // Also repeat a namespace from the environment, and an empty one that has replaced it: on
    // another machine the key would differ.
    let namespace = settings
        .namespace_given
        .then(|| format!(" --namespace={}", quote(settings.namespace.prefix())));
    format!("{}{}", settings.cluster_flags, namespace.unwrap_or_default())
}

/// Borrows the client of the cluster for a command. Fails like [`SharedClerk::acquire`].
pub(crate) fn clerk(settings: &Settings) -> Result<ClerkGuard, Failure> {
    settings.shared_clerk.acquire(settings)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn settings(args: &[&str], env: &[(&str, &str)]) -> Result<Settings, Failure> {
        let words: Vec<OsString> =
            [&["kvcli"], args].concat().into_iter().map(OsString::from).collect();
        let cli = crate::command_line::parse::parse(&words).unwrap();
        let look_up = |name: &str| {
            env.iter().find(|(known, _)| *known == name).map(|(_, value)| OsString::from(value))
        };
        Settings::new(cli.global, &cli.command, look_up, SettingsFiles::default())
    }

    #[test]
    fn options_override_the_environment_and_the_environment_overrides_defaults() {
        let env = [("KVCLI_ENDPOINTS", "a,b:1"), ("KVCLI_TIMEOUT", "2s"), ("KVCLI_OUTPUT", "json")];
        let by_default = settings(&["get", "k"], &[]).unwrap();
        assert_eq!(
            (by_default.endpoints, by_default.timeout),
            (vec!["127.0.0.1:7117".into()], Duration::from_secs(5))
        );
        let by_env = settings(&["get", "k"], &env).unwrap();
        assert_eq!(
            (by_env.endpoints, by_env.timeout, by_env.mode),
            (vec!["a:7117".into(), "b:1".into()], Duration::from_secs(2), Mode::Json)
        );
        let by_flag =
            settings(&["get", "k", "--endpoints", "[::1]", "--timeout", "1s", "-o", "plain"], &env)
                .unwrap();
        assert_eq!(
            (by_flag.endpoints, by_flag.timeout, by_flag.mode),
            (vec!["[::1]:7117".into()], Duration::from_secs(1), Mode::Plain)
        );
    }

    #[test]
    fn an_empty_environment_variable_is_ignored() {
        let settings = settings(
            &["status"],
            &[("KVCLI_ENDPOINTS", ""), ("KVCLI_TIMEOUT", ""), ("KVCLI_OUTPUT", "")],
        )
        .unwrap();
        assert_eq!(settings.endpoints, [DEFAULT_ENDPOINTS]);
    }

    #[test]
    fn the_resume_command_repeats_the_namespace_from_option_or_environment() {
        let env = [("KVCLI_NAMESPACE", "team")];
        for (args, env, flag) in [
            (&["put", "k", "v"][..], &[][..], ""),
            (&["put", "k", "v"], &env, " --namespace=team/"),
            (&["--namespace=", "put", "k", "v"], &env, " --namespace=''"),
            (&["lease", "revoke", "1"], &env, ""), // it has no such option
        ] {
            assert_eq!(
                cluster_and_namespace_options(&settings(args, env).unwrap()),
                flag,
                "{args:?}"
            );
        }
    }

    #[test]
    fn the_wait_command_has_a_default_timeout_of_30_seconds() {
        assert_eq!(settings(&["wait"], &[]).unwrap().timeout, Duration::from_secs(30));
        assert_eq!(
            settings(&["wait", "--timeout", "2s"], &[]).unwrap().timeout,
            Duration::from_secs(2)
        );
    }

    #[test]
    fn the_error_for_an_invalid_setting_names_its_option_or_variable() {
        for (origin, text) in [
            ("--endpoints", "a:x"),
            ("KVCLI_ENDPOINTS", "a:0"),
            ("--timeout", "5"),
            ("KVCLI_TIMEOUT", "soon"),
            ("--output", "xml"),
            ("KVCLI_OUTPUT", "raw"),
        ] {
            let result = if origin.starts_with('-') {
                settings(&["status", origin, text], &[])
            } else {
                settings(&["status"], &[(origin, text)])
            };
            match result {
                Err(Failure::Usage(message)) => {
                    assert!(message.contains(origin) && message.contains(text), "{message}")
                }
                other => panic!("{origin} {text}: {other:?}"),
            }
        }
    }

    #[test]
    fn every_command_accepts_an_output_mode_or_refuses_it_before_it_starts() {
        let commands: [(&[&str], &str); 13] = [
            (&["put", "k", "v"], "table plain json jsonl"),
            (&["append", "k", "v"], "table plain json jsonl"),
            (&["delete", "k"], "table plain json jsonl"),
            (&["cas", "--absent", "k", "v"], "table plain json jsonl"),
            (&["get", "k"], "table plain raw json jsonl"),
            (&["scan"], "table plain json jsonl"),
            (&["watch"], "table plain json jsonl"),
            (&["dump"], "table plain json jsonl"),
            (&["load"], "table plain json jsonl"),
            (&["status"], "table plain json jsonl"),
            (&["wait"], "table plain json jsonl"),
            (&["bench"], "table plain json jsonl"),
            (&["shell"], "table plain raw json jsonl"),
        ];
        for (args, taken) in commands {
            for mode in ["table", "plain", "raw", "json", "jsonl"] {
                let result = settings(&[args, &["-o", mode]].concat(), &[]);
                match taken.split(' ').any(|one| one == mode) {
                    true => assert!(result.is_ok(), "{args:?} {mode}"),
                    false => assert!(matches!(result, Err(Failure::Usage(_))), "{args:?} {mode}"),
                }
            }
        }
    }

    #[test]
    fn a_token_resumes_only_the_kind_of_command_that_printed_it() {
        let text = |purpose| {
            let cluster_id = raft::ClusterId(1);
            let session = wire::SessionId(2);
            let birth_index = raft::Index(3);
            ResumeToken {
                purpose,
                cluster_id,
                origin: None,
                session,
                birth_index,
                seq: 1,
                op_digest: 4,
            }
            .to_string()
        };
        let write = text(Purpose::Write);
        let load = text(Purpose::Load);
        let resume = |token: &str, command: &[&str]| {
            settings(&[command, &["--resume", token]].concat(), &[])
        };
        assert_eq!(
            resume(&write, &["put", "k", "v"]).unwrap().resume,
            Some(write.parse().unwrap())
        );
        assert_eq!(resume(&load, &["load", "f"]).unwrap().resume, Some(load.parse().unwrap()));
        for (token, command, why) in [
            (&write, &["load", "f"][..], "settles one write"),
            (&load, &["append", "k", "v"], "continues a load, and cannot settle this append"),
        ] {
            match resume(token, command) {
                Err(Failure::Usage(message)) => assert!(message.contains(why), "{message}"),
                other => panic!("{command:?}: {other:?}"),
            }
        }
    }
}
