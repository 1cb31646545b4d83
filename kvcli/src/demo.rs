//! `kvcli demo`: starts three real nodes, shows the first commands, kills the leader under load,
//! and checks that no data was lost.
//!
//! Its steps, in order:
//!
//! 1. `context` starts three `kvnode` processes in a `demo_dir`, each behind a `relay`;
//! 2. `tour` runs the first commands that a user would try;
//! 3. `failover` kills the leader while clients append, and checks the result;
//! 4. on a terminal, the user gets a shell, with `Controls` for the nodes.
//!
//! The nodes end with the demo, even after SIGKILL. If the directory could not be deleted, the next
//! demo deletes it.

mod context; // the nodes, the terminal and the signals
mod demo_dir; // the directory of the demo
mod failover; // kills the leader under load
mod faults; // what the user has done to the nodes
mod gateway; // a gateway for etcd's clients
mod page; // the HTTP server for the status page
mod relay; // carries or drops the traffic between nodes
mod shell; // commands for the nodes
mod tour; // the first commands
mod view; // the faults and the logs of the nodes

use std::io::{IsTerminal as _, Write as _};

use anyhow::Context as _;

use self::context::{CheckFailed, DemoContext, StdoutFailed, say};
use self::demo_dir::{DemoDir, NotEmpty};
pub(crate) use self::faults::Advice;
use self::gateway::Gateway;
pub(crate) use self::shell::Controls;
use self::view::View;
use crate::client::interrupts::{Interrupted, Interrupts};
use crate::command_line::{DemoArgs, Mode};
use crate::{exit, output};

const NODES: usize = 3;
/// The options of the demo's nodes. They choose a small log to save disk space: each node
/// preallocates two segments of a quarter of this size.
const RUN_ARGS: [&str; 2] = ["--max-log-bytes", "16MiB"];

/// Runs the demo. Returns the exit code: 0 only if every check has passed. On a terminal, `shell`
/// runs before the end.
///
/// Call it before starting other threads, so that they inherit the blocked signals.
pub(crate) fn run(
    args: &DemoArgs,
    shell: impl FnOnce(&mut Controls<'_>) -> anyhow::Result<()>,
) -> u8 {
    let interrupts = match Interrupts::catch() {
        // Never dropped, so that a second Ctrl-C cannot cut the cleanup short.
        Ok(interrupts) => Box::leak(Box::new(interrupts)),
        Err(failure) => return exit::report(Err(failure), Mode::Plain),
    };
    let error = match start_and_run(args, interrupts, shell) {
        Ok(()) => return 0,
        Err(error) => error,
    };
    if let Some(Interrupted(signal)) = error.downcast_ref() {
        return exit::SIGNAL_BASE + *signal as u8;
    }
    match error.downcast_ref() {
        Some(StdoutFailed(io)) if io.kind() == std::io::ErrorKind::BrokenPipe => {
            return exit::CLOSED_PIPE;
        }
        // Ignore errors of stderr.
        _ => drop(writeln!(std::io::stderr(), "kvcli: demo: {error:#}")),
    }
    match error {
        error if error.is::<CheckFailed>() => exit::NO,
        error if error.is::<NotEmpty>() => exit::USAGE,
        _ => exit::LOCAL_IO,
    }
}

fn start_and_run(
    args: &DemoArgs,
    interrupts: &'static Interrupts,
    shell: impl FnOnce(&mut Controls<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    let kvnode = launcher::find_program("kvnode")?;
    let kvcli = std::env::current_exe().context("cannot find our own program")?;
    let dir = match &args.keep {
        Some(dir) => DemoDir::kept(dir).with_context(|| format!("cannot use {}", dir.display()))?,
        None => DemoDir::temporary(&std::env::temp_dir())
            .context("cannot make a temporary directory")?,
    };
    let mut demo = DemoContext::start(&kvnode, dir.path(), interrupts, kvcli)?;
    let played = run_steps(&mut demo, args, shell);
    let stopped = stop(demo, dir);
    // Report the first error, but stop the nodes in any case.
    played.and(stopped)
}

fn run_steps(
    demo: &mut DemoContext,
    args: &DemoArgs,
    shell: impl FnOnce(&mut Controls<'_>) -> anyhow::Result<()>,
) -> anyhow::Result<()> {
    demo.open()?;
    let gateway = if args.etcd { Some(Gateway::start(demo)?) } else { None };
    say(&demo.table())?;
    tour::tour(demo)?;
    say("")?;
    output::warn_if_unoptimised(Mode::Plain);
    failover::failover(demo)?;
    if let Some(gateway) = &gateway {
        gateway.show()?;
    }
    if std::io::stdin().is_terminal() && std::io::stdout().is_terminal() {
        let variables = variables(&demo.cluster.endpoints());
        let kvcli = demo.kvcli_as_typed();
        let page = page::serve(&View::of(demo)).context("cannot serve the status page")?;
        say(&format!("\nIn a browser, the cluster as it changes:\n  http://{page}/"))?;
        say(&format!(
            "\nIn a second terminal:\n  export {variables} {}={page}\n  {kvcli} get greeting\n",
            faults::VARIABLE
        ))?;
        say(r"Here: \kill leader, \partition leader, \help, any kvcli command; Ctrl-D ends it.")?;
        shell(&mut Controls::new(demo, page))?;
    }
    Ok(())
}

/// Returns the environment variables, as shell assignments, with which the user's own `kvcli`
/// reaches the demo's nodes, even if this machine has settings for another cluster.
fn variables(endpoints: &str) -> String {
    let config = if cli::settings_file::kvcli_has_any() { " KVCLI_CONFIG=/dev/null" } else { "" };
    format!("KVCLI_ENDPOINTS={endpoints}{config}")
}

fn stop(mut demo: DemoContext, dir: DemoDir) -> anyhow::Result<()> {
    let stopped = demo.cluster.stop();
    if dir.is_kept() {
        // The relays end with the demo, so each node must then listen where its relay did.
        demo.cluster.nodes.iter_mut().for_each(|node| node.run_args.clear());
        let commands: String = (0..NODES).map(|at| format!("\n  {}", demo.run_line(at))).collect();
        let dir = dir.path().display();
        let variables = variables(&demo.cluster.endpoints());
        say(&format!(
            "stopped; kept in {dir}. Start it again with these, each in a terminal of its \
             own:{commands}"
        ))?;
        say(&format!("and for kvcli:\n  export {variables}"))?;
    } else {
        dir.leave().context("cannot remove the temporary directory")?;
        say("stopped; nothing left")?;
    }
    Ok(stopped?)
}
