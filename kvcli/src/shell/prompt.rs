//! Reads lines from a terminal, with history and completion.

use std::io::{self, Write as _};
use std::os::fd::{AsFd as _, BorrowedFd};
use std::path::PathBuf;

use nix::sys::termios::{SetArg, tcgetattr, tcsetattr};
use rustyline::error::ReadlineError;
use rustyline::history::FileHistory;
use rustyline::{CompletionType, Config, Editor};

use super::completion::Completion;

const PROMPT: &str = "kvcli> ";
const HISTORY_LINES_MAX: usize = 1000;

pub(super) struct Prompt {
    /// The line editor, or `None` while the reading thread owns it.
    editor: Option<Editor<Completion, FileHistory>>,
    history: Option<PathBuf>,
}

impl Prompt {
    pub(super) fn new(completion: Completion) -> rustyline::Result<Prompt> {
        let config = Config::builder()
            .max_history_size(HISTORY_LINES_MAX)?
            .history_ignore_space(true)
            .auto_add_history(true)
            .completion_type(CompletionType::List) // as in bash: a second Tab lists the completions
            .bracketed_paste(false) // pasted lines are separate commands
            .build();
        let mut editor = Editor::with_config(config)?;
        editor.set_helper(Some(completion));
        let history = crate::command_line::settings::state_dir().map(|dir| dir.join("history"));
        if let Some(file) = &history {
            let _ = editor.load_history(file); // the file may not exist yet
        }
        Ok(Prompt { editor: Some(editor), history })
    }

    /// Returns the next line: an empty one after Ctrl-C, `None` at the end of the input.
    ///
    /// The editor runs on a thread of its own, so that the caller can wait for other events, too.
    /// `wait` returns when the descriptor is readable. If it fails, the line is dropped, and the
    /// prompt cannot be used any more.
    pub(super) fn line(
        &mut self,
        wait: impl FnOnce(BorrowedFd<'_>) -> anyhow::Result<()>,
    ) -> anyhow::Result<Option<String>> {
        let (is_read, reads) = io::pipe()?;
        let modes = tcgetattr(io::stdin());
        let mut editor = self.editor.take().expect("the line before was read to its end");
        let thread = std::thread::spawn(move || {
            let line = editor.readline(PROMPT);
            drop(reads);
            (editor, line)
        });
        if let Err(error) = wait(is_read.as_fd()) {
            // The thread waits for a key until the process ends, so it cannot restore the terminal.
            if let Ok(modes) = modes {
                let _ = tcsetattr(io::stdin(), SetArg::TCSANOW, &modes);
            }
            writeln!(io::stdout())?;
            return Err(error);
        }
        let (mut editor, line) = thread.join().expect("a panic ends the process");
        if let (Some(file), Ok(_)) = (&self.history, &line) {
            let _ = editor.append_history(file); // works without a history file
        }
        self.editor = Some(editor);
        match line {
            Ok(line) => Ok(Some(line)),
            Err(ReadlineError::Interrupted) => Ok(Some(String::new())),
            Err(ReadlineError::Eof) => Ok(None),
            Err(error) => Err(error.into()),
        }
    }
}
