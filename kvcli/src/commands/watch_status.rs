//! `status --watch`: prints the status every second.

use std::io::{self, IsTerminal as _, Write as _};
use std::time::Duration;

use clerk::internal::{Overview, Verdict};
use cli::escape;

use crate::client::interrupts::Interrupts;
use crate::client::shared_clerk::ClerkGuard;
use crate::command_line::Mode;
use crate::command_line::settings::Settings;
use crate::failure::{Failure, request_failure};
use crate::output;
use crate::output::terminal::Terminal;

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

// ANSI escape sequences.
const CLEAR_SCREEN: &[u8] = b"\x1b[2J";
const CLEAR_LINE: &[u8] = b"\x1b[K";
const CLEAR_BELOW: &[u8] = b"\x1b[J";
const CURSOR_HOME: &[u8] = b"\x1b[H";
const WRAP_OFF: &[u8] = b"\x1b[?7l";
const WRAP_ON: &[u8] = b"\x1b[?7h";

/// Prints the status every second until Ctrl-C. On a terminal each table replaces the previous one.
pub(crate) fn run(clerk: &mut ClerkGuard, settings: &Settings) -> Result<(), Failure> {
    let interrupts = Interrupts::catch()?;
    let mut stdout = io::stdout().lock();
    let in_place = settings.mode == Mode::Table && stdout.is_terminal();
    let mut first = true;
    let mut last = None;
    loop {
        let overview = clerk.health().map_err(request_failure)?;
        let terminal = Terminal::now();
        let frame = frame(&overview, settings.mode, terminal)?;
        match (in_place, settings.mode) {
            (true, _) => stdout.write_all(&redraw(&frame, terminal, last.replace(terminal)))?,
            (false, Mode::Table | Mode::Plain | Mode::Raw) if !first => {
                stdout.write_all(&[b"\n", &frame[..]].concat())?
            }
            (false, _) => stdout.write_all(&frame)?,
        }
        stdout.flush()?;
        first = false;
        if interrupts.sleep(REFRESH_INTERVAL).is_err() {
            return Err(Failure::Stopped(interrupts.last()));
        }
    }
}

fn frame(overview: &Overview, mode: Mode, terminal: Terminal) -> io::Result<Vec<u8>> {
    let mut frame = Vec::new();
    output::status::overview(&mut frame, mode, terminal, overview)?;
    if mode == Mode::Table && overview.verdict == Verdict::Unreachable {
        // Other commands print these reasons with their error.
        for tried in overview.tried() {
            writeln!(frame, "  {}", escape(tried.to_string().as_bytes()))?;
        }
    }
    Ok(frame)
}

/// Returns the bytes that draw `frame` over the previous one on a terminal. To avoid flicker, it
/// clears each line just before writing it, and the rest of a longer frame afterwards. If the
/// terminal's size has changed, its lines have moved, so it is cleared first.
fn redraw(frame: &[u8], terminal: Terminal, last: Option<Terminal>) -> Vec<u8> {
    let mut bytes = if last == Some(terminal) { Vec::new() } else { CLEAR_SCREEN.to_vec() };
    // A wrapped or surplus line would scroll the frame: the terminal cuts long lines, and the
    // last row stays empty.
    bytes.extend_from_slice(CURSOR_HOME);
    bytes.extend_from_slice(WRAP_OFF);
    let lines_max = terminal.height.map_or(usize::MAX, |height| height.saturating_sub(1));
    for line in frame.split_inclusive(|byte| *byte == b'\n').take(lines_max) {
        bytes.extend_from_slice(CLEAR_LINE);
        bytes.extend_from_slice(line);
    }
    bytes.extend_from_slice(CLEAR_BELOW);
    bytes.extend_from_slice(WRAP_ON);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    const SCREEN: Terminal = Terminal { width: 80, height: Some(3), has_colours: false };

    #[test]
    fn the_status_is_redrawn_in_place_and_the_screen_is_cleared_after_a_resize() {
        let same = redraw(b"healthy\n\nn1\n", SCREEN, Some(SCREEN));
        assert_eq!(
            same, b"\x1b[H\x1b[?7l\x1b[Khealthy\n\x1b[K\n\x1b[J\x1b[?7h",
            "two of three rows"
        );
        for last in [None, Some(Terminal { width: 100, ..SCREEN })] {
            assert_eq!(redraw(b"healthy\n\nn1\n", SCREEN, last), [b"\x1b[2J", &same[..]].concat());
        }
    }
}
