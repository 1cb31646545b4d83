//! Runs Python with the package in `python/`.

use std::path::Path;
use std::process::Command;

use crate::{CommandOutput, host, programs};

/// The directory of the package.
pub const PACKAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../python");
/// The directory with the recipes in Python.
pub const RECIPES: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/guide/python");

/// Returns a command for a Python that imports the package from its sources, and talks to `urls`.
pub fn command(urls: &str) -> Command {
    let mut python = programs::command(host::python());
    configure(&mut python, urls);
    python
}

/// Returns a command like [`programs::bash`], in which `python3` is that of [`command`].
pub fn bash(script: &str, urls: &str) -> Command {
    let mut bash = programs::bash(&format!("PATH=$PYTHON_ENVIRONMENT/bin:$PATH\n{script}"));
    configure(bash.env("PYTHON_ENVIRONMENT", host::python_environment()), urls);
    bash
}

fn configure(command: &mut Command, urls: &str) {
    command.env("PYTHONPATH", format!("{PACKAGE}/src")).env("PYTHONDONTWRITEBYTECODE", "1");
    command.env("KVRAFT_URLS", urls).env_remove("KVRAFT_TOKEN");
}

/// Builds the package with pip, and installs it in the directory `to`, without the network.
///
/// # Panics
///
/// Panics if pip fails.
pub fn install(to: &Path) {
    let mut pip = programs::command(host::python());
    pip.args("-B -m pip install --no-index --no-deps --no-build-isolation --target".split(' '));
    pip.arg(to).arg(PACKAGE);
    CommandOutput::run(pip, b"").expect_code(0);
}
