//! `PROGRAM --write-pages DIR`: every program writes its own manual pages and shell completions.

use std::io::{self, Write as _};
use std::path::{Path, PathBuf};
use std::process::ExitCode;

use clap::{Arg, Command, value_parser};
use clap_complete::{Generator as _, Shell};

use crate::Program;
use crate::escape::one_line;
use crate::usage::printable_usage;

/// Each shell, and where it looks for completions below a `share` directory.
const SHELLS: [(Shell, &str); 3] = [
    (Shell::Bash, "bash-completion/completions"),
    (Shell::Zsh, "zsh/site-functions"),
    (Shell::Fish, "fish/vendor_completions.d"),
];
/// The exit code after an I/O error: `EX_IOERR` of sysexits.h.
const IO_ERROR: u8 = 74;

/// Shell code that completes what the definition of a command line cannot know, such as keys.
///
/// Each script defines the function `_PROGRAM_dynamic`. It is called first, and returns 0 if it has
/// dealt with the word at the cursor.
#[derive(Clone, Copy)]
pub struct Completers {
    pub bash: &'static str,
    pub zsh: &'static str,
}

impl Completers {
    /// Returns the `generated` script of the program `name` with the completer for `shell` added.
    fn add_to(self, generated: String, shell: Shell, name: &str) -> String {
        let completer = match shell {
            Shell::Bash => self.bash,
            Shell::Zsh => self.zsh,
            _ => return generated,
        };
        let start = format!("_{name}() {{\n");
        let extended = format!("{completer}\n{start}    _{name}_dynamic \"$@\" && return\n");
        generated.replacen(&start, &extended, 1)
    }
}

/// Writes the manual pages and shell completions of a program if the first argument of this process
/// is `--write-pages`, and then returns the code to exit with: 0, `usage_code` for wrong arguments,
/// or 74 if a file cannot be written. Errors go to standard error.
///
/// The option is not part of `definition`, because it must work without the subcommands and
/// settings that a program otherwise requires.
pub(crate) fn write_pages_if_asked(program: &Program) -> Option<ExitCode> {
    let Program { definition, usage_code, completers, .. } = *program;
    let first = std::env::args_os().nth(1)?;
    if first.to_string_lossy().split('=').next() != Some("--write-pages") {
        return None;
    }
    let program = definition();
    let name = program.get_name().to_owned();
    let option = Arg::new("DIR").long("write-pages").value_parser(value_parser!(PathBuf));
    let matches = match Command::new(&name).disable_help_flag(true).arg(option).try_get_matches() {
        Ok(matches) => matches,
        Err(error) => {
            let _ = printable_usage(error).print();
            return Some(usage_code.into());
        }
    };
    let share: &PathBuf = matches.get_one("DIR").expect("it is the first argument");
    if let Err(error) = write_pages(program, completers, share) {
        let message = format!("{name}: cannot write pages to {}: {error}", share.display());
        let _ = writeln!(io::stderr(), "{}", one_line(&message));
        return Some(IO_ERROR.into());
    }
    Some(ExitCode::SUCCESS)
}

fn write_pages(
    mut program: Command,
    completers: Option<Completers>,
    share: &Path,
) -> io::Result<()> {
    let manual = share.join("man/man1");
    std::fs::create_dir_all(&manual)?;
    clap_mangen::generate_to(program.clone(), &manual)?;
    let name = program.get_name().to_owned();
    for (shell, folder) in SHELLS {
        // Into memory first, because the generator panics if it cannot write.
        let mut script = Vec::new();
        clap_complete::generate(shell, &mut program, &name, &mut script);
        let mut script = String::from_utf8(script).map_err(io::Error::other)?;
        if let Some(completers) = completers {
            script = completers.add_to(script, shell, &name);
        }
        let dir = share.join(folder);
        std::fs::create_dir_all(&dir)?;
        std::fs::write(dir.join(shell.file_name(&name)), script)?;
    }
    Ok(())
}
