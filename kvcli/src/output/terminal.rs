//! The size of the terminal on standard output, and whether to use colours.

use std::io::{self, IsTerminal as _};

use anstream::{AutoStream, ColorChoice};
use clap::builder::styling::AnsiColor;
use terminal_size::{Height, Width};

/// The width that is assumed if there is no terminal, or its size is unknown.
const WIDTH: usize = 80;

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) struct Terminal {
    pub(crate) width: usize,
    /// The number of rows, or `None` if it is unknown.
    pub(crate) height: Option<usize>,
    pub(crate) has_colours: bool,
}

impl Terminal {
    /// Returns the current size of the terminal, and whether to use colours. Call it again for each
    /// output, since the size may change.
    pub(crate) fn now() -> Terminal {
        let stdout = io::stdout();
        let (width, height) = match terminal_size::terminal_size_of(&stdout) {
            Some((Width(width), Height(height))) => (width.into(), Some(height.into())),
            None => (WIDTH, None),
        };
        Terminal {
            width,
            height,
            has_colours: stdout.is_terminal() && AutoStream::choice(&stdout) != ColorChoice::Never,
        }
    }

    pub(crate) fn paint(self, colour: AnsiColor, text: &str) -> String {
        let style = colour.on_default();
        if self.has_colours { format!("{style}{text}{style:#}") } else { text.to_owned() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn text_is_painted_only_if_the_terminal_has_colours() {
        let terminal = Terminal { width: 80, height: None, has_colours: true };
        assert_eq!(terminal.paint(AnsiColor::Red, "no"), "\x1b[31mno\x1b[0m");
        assert_eq!(Terminal { has_colours: false, ..terminal }.paint(AnsiColor::Red, "no"), "no");
    }
}
