//! Runs a request interactively: tells the user what it is waiting for, and reports the request's
//! outcome even after Ctrl-C.

pub(crate) mod interrupts; // Ctrl-C and other signals
pub(crate) mod shared_clerk; // one clerk for many commands

use std::io::{self, IsTerminal};
use std::time::{Duration, Instant};

use clerk::internal::{Driver, FromAnswer, Overview, RequestNumber, TypedRequest};
use clerk::{ClerkError, ResumeToken, Tried};
use cli::escape;
use interrupts::Interrupts;

use crate::command_line::settings::{Settings, clerk, resume_command};
use crate::command_line::sources::Origin;
use crate::demo::Advice;
use crate::failure::Failure;

/// How long a request may take before a user on a terminal is told what it is waiting for.
const WAIT_NOTICE_DELAY: Duration = Duration::from_secs(1);

/// Runs a request that never needs `--resume`, such as a read. Fails like [`run_write`].
pub(crate) fn run<T: FromAnswer>(
    clerk: &mut Driver,
    request: TypedRequest<T>,
    settings: &Settings,
) -> Result<T, Failure> {
    run_with_grace(clerk, request, &Interrupts::catch()?, Duration::ZERO, settings)
}

/// Runs one request until it finishes, times out or is interrupted. `finish` returns the command
/// line that resumes the request if its outcome is unknown.
///
/// # Errors
///
/// `Failure::Interrupted` if a signal arrives before the reply, and `Failure::Clerk` if the request
/// fails.
pub(crate) fn run_write<T: FromAnswer>(
    clerk: &mut Driver,
    request: TypedRequest<T>,
    settings: &Settings,
    finish: impl Fn(&ResumeToken) -> String,
) -> Result<T, Failure> {
    let outcome = run_with_grace(clerk, request, &Interrupts::catch()?, Duration::ZERO, settings);
    outcome.map_err(|mut failure| {
        if let Failure::Clerk { error, finish: line, .. }
        | Failure::Interrupted { error, finish: line, .. } = &mut failure
        {
            *line = error.resume().map(finish);
        }
        failure
    })
}

/// Runs one request, and cancels it if it still has no answer `grace` after a signal. A failure has
/// no command that resumes it, and is otherwise like those of [`run_write`].
pub(crate) fn run_with_grace<T: FromAnswer>(
    clerk: &mut Driver,
    request: TypedRequest<T>,
    interrupts: &Interrupts,
    grace: Duration,
    settings: &Settings,
) -> Result<T, Failure> {
    let wrap =
        |error: ClerkError| Failure::Clerk { finish: None, hint: hint(&error, settings), error };
    clerk.watch_descriptor(interrupts).map_err(wrap)?;
    let began = Instant::now();
    let request_number = match settings.resume {
        Some(token) => clerk.submit_resumed(token, request.into(), settings.request_timeout()),
        None => clerk.submit(request.into(), settings.request_timeout()),
    };
    let mut told = !io::stderr().is_terminal();
    let mut interrupted = false;
    let mut cancel_at: Option<Instant> = None;
    let outcome = loop {
        let wait = if let Some(time) = cancel_at {
            time.saturating_duration_since(Instant::now())
        } else if told {
            Duration::from_secs(3600)
        } else {
            WAIT_NOTICE_DELAY.saturating_sub(began.elapsed())
        };
        match clerk.turn(wait) {
            Ok(finished) => {
                if let Some((_, outcome)) =
                    finished.into_iter().find(|(number, _)| *number == request_number)
                {
                    break outcome;
                }
            }
            Err(error) => break Err(error),
        }
        if interrupts.take_pending() {
            interrupted = true;
            cancel_at.get_or_insert(Instant::now() + grace);
        }
        if cancel_at.take_if(|time| *time <= Instant::now()).is_some() {
            clerk.cancel(request_number);
        }
        if !told && began.elapsed() >= WAIT_NOTICE_DELAY {
            told = true;
            eprintln!("{}", waiting_message(clerk, request_number, settings));
        }
    };
    clerk.unwatch_descriptor(interrupts).map_err(wrap)?;
    outcome.and_then(T::from_answer).map_err(|error| match interrupted {
        true => Failure::Interrupted { signal: interrupts.last(), finish: None, error },
        false => wrap(error),
    })
}

/// Performs one write, or resumes it if `--resume` was given. `name` and `arguments` are the
/// command as the user would type it again.
///
/// # Errors
///
/// `Failure::Usage` if the resume token belongs to another write. Otherwise like [`run_write`].
pub(crate) fn settle<T: FromAnswer>(
    settings: &Settings,
    op: impl Into<TypedRequest<T>>,
    name: &str,
    arguments: &str,
) -> Result<T, Failure> {
    let request = op.into();
    if let Some(token) = settings.resume
        && !token.is_of(request.untyped())
    {
        return Err(Failure::Usage(
            "--resume: the token was made for another command, key or value".into(),
        ));
    }
    let finish =
        |token: &ResumeToken| resume_command(settings, token, &format!("{name} {arguments}"));
    let mut clerk = clerk(settings)?;
    run_write(&mut clerk, request, settings, finish)
}

/// Returns the message for a slow request, with the nodes that were tried so far.
fn waiting_message(clerk: &Driver, request_number: RequestNumber, settings: &Settings) -> String {
    let mut text =
        format!("waiting up to {} (Ctrl-C ends it)", humantime::format_duration(settings.timeout));
    for tried in clerk.tried(request_number) {
        // the text may come from a node
        text += &format!("\n  {}", escape(tried.to_string().as_bytes()));
    }
    text
}

/// Returns advice on the endpoints and settings files, if they may have caused `error`.
pub(crate) fn hint(error: &ClerkError, settings: &Settings) -> Option<String> {
    let hints = [endpoints_hint(error, settings), files_hint(error, settings)];
    let lines: Vec<String> = hints.into_iter().flatten().collect();
    (!lines.is_empty()).then(|| lines.join("\n"))
}

/// Returns a hint that lists the settings that came from files, if `error` says that no node was
/// reached or that the client was refused. The user has not typed them, and may not know of them.
fn files_hint(error: &ClerkError, settings: &Settings) -> Option<String> {
    let is_unreached = matches!(error, ClerkError::NotDone { .. })
        && error.endpoints().iter().all(|tried| tried.reason.is_before_greeting());
    if !is_unreached && !matches!(error, ClerkError::Refused { .. }) {
        return None;
    }
    let from_files: Vec<String> = settings
        .chosen
        .iter()
        .filter(|setting| matches!(setting.origin, Origin::File { .. }))
        .map(|setting| format!("{} ({})", setting.key, setting.origin))
        .collect();
    (!from_files.is_empty()).then(|| {
        format!("settings from files: {}; --config /dev/null ignores them", from_files.join(", "))
    })
}

/// Returns advice if the only endpoint cannot be reached: to name this machine's node if the
/// default address was tried and there is such a node, and otherwise to list more endpoints.
fn endpoints_hint(error: &ClerkError, settings: &Settings) -> Option<String> {
    let [Tried { reason, .. }] = error.endpoints() else { return None };
    let is_up = !reason.is_before_greeting() || matches!(reason, clerk::Reason::Refused { .. });
    if is_up || settings.endpoints.len() > 1 {
        return None;
    }
    let is_default = settings.chosen.get("endpoints").is_none();
    if is_default
        && let Some(node) = settings.files.local_node()
        && let Some(endpoints) = node.get("endpoints")
    {
        return Some(format!(
            "the node of this machine is at {}. Name it and your certificate with --endpoints and \
             --tls, or as endpoints and tls in /etc/kvcli.toml",
            endpoints.text
        ));
    }
    let others = "other members may be alive; name them, too: --endpoints HOST:PORT,HOST:PORT,... \
                  or KVCLI_ENDPOINTS";
    Some(match is_default && matches!(error, ClerkError::NotDone { .. }) {
        true => format!("{others}\nto try it out, start a node: kvnode dev"),
        false => others.into(),
    })
}

/// Returns the error for a status request that no node has answered.
pub(crate) fn unreachable(settings: &Settings, overview: &Overview) -> Failure {
    let endpoints = overview.tried();
    let error = match overview.refusal() {
        Some(message) => {
            ClerkError::Refused { message: message.to_owned(), resume: None, endpoints }
        }
        None => ClerkError::NotDone { endpoints },
    };
    let in_demo = Advice::fetch(overview).into_iter().map(|fault| fault.next);
    let hint =
        in_demo.reduce(|all, next| format!("{all}\n{next}")).or_else(|| hint(&error, settings));
    Failure::Clerk { hint, error, finish: None }
}

#[cfg(test)]
mod tests {
    use clerk::Reason;

    use super::*;
    use crate::command_line::{Command, Global};

    #[test]
    fn if_the_only_endpoint_is_unreachable_a_hint_shows_how_to_list_more() {
        let settings = |endpoints: Option<&str>| {
            let global = Global { endpoints: endpoints.map(str::to_owned), ..Global::default() };
            Settings::new(global, &Command::Doctor, |_| None, Default::default()).unwrap()
        };
        let not_done = |reason| ClerkError::NotDone {
            endpoints: vec![Tried { address: "127.0.0.1:7117".into(), reason }],
        };
        let nobody = not_done(Reason::Connect { message: "connection refused".into() });
        let text = hint(&nobody, &settings(None)).unwrap();
        assert!(text.contains("kvnode dev") && text.contains("KVCLI_ENDPOINTS"), "{text}");
        let text = hint(&nobody, &settings(Some("a"))).unwrap();
        assert!(
            text.contains("other members may be alive")
                && text.contains("--endpoints")
                && !text.contains("kvnode dev"),
            "{text}"
        );
        assert_eq!(hint(&nobody, &settings(Some("a,b,c"))), None, "they are named");
        assert_eq!(
            hint(&not_done(Reason::NotLeader { leader: None }), &settings(None)),
            None,
            "somebody is there"
        );
    }
}
