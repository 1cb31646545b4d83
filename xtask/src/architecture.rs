//! The processor architectures that kvraft can be built for, and the tools for cross-compiling.

use std::io::Read as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use crate::shell;

/// A processor architecture, under the name that Rust and `uname -m` have for it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Architecture(&'static str);

pub(crate) const NATIVE: Architecture = Architecture(std::env::consts::ARCH);
pub(crate) const ARM64: Architecture = Architecture("aarch64");
pub(crate) const X86_64: Architecture = Architecture("x86_64");
/// The architectures for which a release has packages. Any other can only be built natively.
pub(crate) const RELEASED: [Architecture; 2] = [ARM64, X86_64];

impl Architecture {
    /// Returns the architecture of a Rust target triple. Fails unless it is the GNU/Linux triple of
    /// a released architecture or of this machine's.
    pub(crate) fn from_target(target: &str) -> Result<Architecture> {
        let found = RELEASED.into_iter().chain([NATIVE]).find(|known| known.target() == target);
        found.with_context(|| format!("use {}", RELEASED.map(Architecture::target).join(" or ")))
    }

    pub(crate) fn name(self) -> &'static str {
        self.0
    }

    /// Returns the Rust target triple, such as `aarch64-unknown-linux-gnu`.
    pub(crate) fn target(self) -> String {
        format!("{}-unknown-linux-gnu", self.0)
    }

    /// Returns Debian's name for this architecture, such as `amd64`. For one that is not released,
    /// it asks `dpkg`, and returns `None` if that fails.
    pub(crate) fn debian_name(self) -> Option<String> {
        match self {
            ARM64 => Some("arm64".to_owned()),
            X86_64 => Some("amd64".to_owned()),
            _ => Some(shell::output("dpkg", &["--print-architecture"])?.trim().to_owned()),
        }
    }

    /// Returns the command name of the GNU tool `name` for this architecture, such as `gcc`
    /// natively or `aarch64-linux-gnu-gcc` when cross-compiling.
    pub(crate) fn tool(self, name: &str) -> String {
        if self == NATIVE { name.to_owned() } else { format!("{}-linux-gnu-{name}", self.0) }
    }

    /// Returns a command that runs a program of this architecture, emulated if necessary.
    pub(crate) fn command(self, program: &Path) -> Command {
        if self == NATIVE {
            return Command::new(program);
        }
        let mut emulator = Command::new(self.emulator());
        // A program that is not linked statically finds its C library there.
        emulator.args(["-L", &format!("/usr/{}-linux-gnu", self.0)]).arg(program);
        emulator
    }

    fn emulator(self) -> String {
        format!("qemu-{}", self.0)
    }

    /// Returns the Debian package with the C library that is linked into the programs.
    pub(crate) fn c_library_package(self) -> String {
        match self.debian_name() {
            Some(name) if self != NATIVE => format!("libc6-dev-{name}-cross"),
            _ => "libc6".to_owned(),
        }
    }

    /// Returns whether `rustc` has the standard library for this architecture.
    fn has_standard_library(self) -> bool {
        // rustc prints this directory even if the target is not installed.
        shell::output("rustc", &["--print=target-libdir", "--target", &self.target()])
            .and_then(|dir| std::fs::read_dir(dir.trim()).ok()?.next())
            .is_some()
    }

    /// Returns the Debian packages that this machine lacks to link, strip and run programs of this
    /// architecture.
    fn missing_packages(self) -> Vec<String> {
        let mut missing = Vec::new();
        if self == NATIVE {
            return missing;
        }
        let gcc = self.tool("gcc");
        if shell::missing_program(&gcc).is_some() {
            missing.push(format!("gcc-{}-linux-gnu", self.0.replace('_', "-")));
        }
        // If gcc does not find the file, it prints the bare name.
        let library = shell::output(&gcc, &["-print-file-name=libc.a"]);
        if !library.is_some_and(|path| path.starts_with('/')) {
            missing.push(self.c_library_package());
        }
        if shell::missing_program(&self.emulator()).is_some() {
            missing.push("qemu-user".to_owned());
        }
        missing
    }

    /// Fails if this machine lacks the tools to package programs of this architecture or, with
    /// `must_build`, to compile them. The error lists the commands that install the missing tools.
    pub(crate) fn check_tools(self, must_build: bool) -> Result<()> {
        let mut commands = Vec::new();
        if must_build && !self.has_standard_library() {
            commands.push(format!("`rustup target add {}`", self.target()));
        }
        let packages = self.missing_packages();
        if !packages.is_empty() {
            commands.push(format!("`apt install {}`", packages.join(" ")));
        }
        ensure!(
            commands.is_empty(),
            "tools for {} are missing: install them with {}",
            self.0,
            commands.join(" and ")
        );
        Ok(())
    }

    /// Installs the missing tools to cross-compile and emulate this architecture. Installing Debian
    /// packages needs root and `apt-get`.
    pub(crate) fn install_tools(self) -> Result<()> {
        shell::install(self.missing_packages().iter().map(String::as_str))?;
        if self.has_standard_library() {
            return Ok(());
        }
        shell::run(Command::new("rustup").args(["target", "add", &self.target()]))
    }

    /// Checks that the ELF file `program` is for this architecture. Fails if it is unreadable or
    /// for a different one; architectures other than x86-64 and arm64 are not recognised, and pass.
    pub(crate) fn check_program(self, program: &Path) -> Result<()> {
        let mut header = [0; 20];
        std::fs::File::open(program)
            .and_then(|mut file| file.read_exact(&mut header))
            .with_context(|| format!("cannot read {}", program.display()))?;
        // The field `e_machine` of the ELF header.
        let found = match u16::from_le_bytes([header[18], header[19]]) {
            62 => X86_64,
            183 => ARM64,
            _ => return Ok(()),
        };
        if found != self {
            bail!(
                "{} is a program for {}: pack it with --target {}",
                program.display(),
                found.0,
                found.target()
            );
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_unsupported_target_triple_is_refused_with_a_list_of_the_supported_ones() {
        assert_eq!(Architecture::from_target("aarch64-unknown-linux-gnu").unwrap(), ARM64);
        for target in ["arm64", "aarch64-unknown-linux-musl", "aarch64-apple-darwin", ""] {
            assert_eq!(
                Architecture::from_target(target).unwrap_err().to_string(),
                "use aarch64-unknown-linux-gnu or x86_64-unknown-linux-gnu"
            );
        }
    }

    #[test]
    fn missing_tools_are_named_with_the_commands_that_install_them() {
        let uninstalled = Architecture("no_such");
        let error = |must_build| uninstalled.check_tools(must_build).unwrap_err().to_string();
        assert!(error(true).contains("`rustup target add no_such-unknown-linux-gnu` and `apt"));
        assert!(!error(false).contains("rustup"));
        assert!(error(false).contains("`apt install gcc-no-such-linux-gnu libc6"));
        assert!(error(false).ends_with(" qemu-user`"));
        NATIVE.check_tools(true).unwrap();
    }

    #[test]
    fn a_program_of_another_architecture_is_refused_and_the_error_names_the_target_option_to_use() {
        let dir = tempfile::tempdir().unwrap();
        let program = dir.path().join("kvnode");
        std::fs::write(&program, b"\x7fELF\x02\x01\x01\0\0\0\0\0\0\0\0\0\x02\0\xb7\0").unwrap();
        ARM64.check_program(&program).unwrap();
        let error = X86_64.check_program(&program).unwrap_err().to_string();
        assert!(error.ends_with("pack it with --target aarch64-unknown-linux-gnu"), "{error}");
        NATIVE.check_program(&std::env::current_exe().unwrap()).unwrap();
    }
}
