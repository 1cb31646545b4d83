//! The Python package in `python/`: the environment that its tests need, and its wheel.

use std::path::Path;
use std::process::Command;

use anyhow::Result;
use test_support::host;

use crate::{root, shell};

/// Creates the virtual environment of the tests, with the latest releases of the package's
/// dependency and of its build backend. Those of Debian are too old.
pub(crate) fn install_environment() -> Result<()> {
    let environment = host::python_environment();
    if !host::python().exists() {
        shell::run(Command::new("/usr/bin/python3").args(["-m", "venv"]).arg(environment))?;
    }
    let mut pip = Command::new(host::python());
    shell::run(pip.args("-m pip install --quiet --upgrade urllib3 flit_core".split(' ')))
}

/// Returns the file name of this version's wheel.
pub(crate) fn wheel_name() -> String {
    format!("kvraft-{}-py3-none-any.whl", env!("CARGO_PKG_VERSION"))
}

/// Builds the wheel in the directory `to`, or says why it is left out. Without the environment of
/// the tests, pip has to download the build backend, which it does only if `may_download`.
pub(crate) fn pack_wheel(to: &Path, may_download: bool) -> Result<()> {
    let has_pip = || shell::output("python3", &["-m", "pip", "--version"]).is_some();
    let (python, options): (_, &[&str]) = if host::unmet_need("python").is_none() {
        (host::python(), &["--no-index", "--no-build-isolation"])
    } else if may_download && has_pip() {
        ("python3".into(), &[])
    } else {
        println!("the wheel is left out, so do not publish these packages: it needs Python's pip");
        return Ok(());
    };
    let mut pip = Command::new(python);
    pip.args("-B -m pip wheel --quiet --no-deps --ignore-requires-python".split(' ')).args(options);
    shell::run(pip.arg("--wheel-dir").arg(to).arg(root().join("python")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_python_package_has_the_version_of_the_workspace() {
        let line = format!("__version__ = \"{}\"", env!("CARGO_PKG_VERSION"));
        assert!(crate::read("python/src/kvraft/__init__.py").unwrap().contains(&line));
    }

    #[test]
    #[ignore = "full tier"]
    fn pip_installs_the_typed_package_from_its_wheel_and_from_a_git_url() {
        let name = "pip_installs_the_typed_package_from_its_wheel_and_from_a_git_url";
        if host::lacks("python", name) || host::lacks("git", name) {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let may_download = false;
        pack_wheel(dir.path(), may_download).unwrap();
        let script = r#"git init --quiet repository
            cp --recursive "$ROOT"/python "$ROOT"/LICENSE-* repository
            git -C repository add .
            git -C repository -c user.name=a -c user.email=a@localhost commit --quiet -m all
            for source in "$WHEEL" "git+file://$PWD/repository#subdirectory=python"; do
                "$0" -B -m pip install --quiet --no-index --no-deps --no-build-isolation \
                    --no-cache-dir --target installed "$source"
                PYTHONPATH=installed "$0" -B -c 'from kvraft import Client'
                ls installed/kvraft/py.typed installed/kvraft-*.dist-info/licenses/LICENSE-MIT
                rm -r installed
            done"#;
        let mut sh = Command::new("sh");
        sh.args(["-ec", script]).arg(host::python()).current_dir(&dir);
        shell::run(sh.env("ROOT", root()).env("WHEEL", wheel_name())).unwrap();
    }
}
