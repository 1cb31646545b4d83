//! What the parts of the soak need from the machine: how to install it, and how to tell that it is
//! missing.

use std::path::PathBuf;
use std::process::Command;

use anyhow::Result;
use test_support::host;

use crate::architecture::{ARM64, NATIVE};
use crate::{containers, python, release, root, shell, target_dir};

/// The wrapper script under which a command and its children can run arm64 programs, through QEMU.
pub(super) const WITH_ARM64: &str = "tests/soak/with-arm64.sh";

/// Something without which a part cannot run.
#[derive(Clone, Copy)]
pub(super) enum Need {
    /// Ansible, and all that it takes to give it machines.
    Ansible,
    /// A compiler and an emulator for arm64.
    Arm64,
    /// Docker, and the downloads for the part with this name.
    Containers(&'static str),
    /// A facility that [`host::unmet_need`] knows.
    Facility(&'static str),
    /// A git history that includes the last release.
    LastRelease,
    /// A program in the `PATH`.
    Program(&'static str),
    /// The environment in which the Python package is tested.
    Python,
    /// A server for S3.
    S3,
    Schemathesis,
    X86,
}

impl Need {
    /// Installs what this need takes besides the packages that all tests use.
    pub(super) fn install(self) -> Result<()> {
        match self {
            Self::Arm64 => ARM64.install_tools(),
            Self::Containers(part) => containers::install(part),
            Self::Python => python::install_environment(),
            Self::S3 => containers::install_rclone(),
            Self::Schemathesis => {
                shell::install(["python3-venv"])?;
                let mut script = Command::new(root().join("tests/judges/install.sh"));
                shell::run(script.arg(target_dir().join("compat")).arg("schemathesis"))
            }
            Self::Ansible
            | Self::Facility(_)
            | Self::LastRelease
            | Self::Program(_)
            | Self::X86 => Ok(()),
        }
    }

    /// Returns the reason if this machine or this git clone does not meet the need.
    pub(super) fn obstacle(self) -> Option<String> {
        match self {
            Self::Ansible => ["ansible", "systemd", "ssh", "iptables", "jq", "openssl", "faketime"]
                .into_iter()
                .find_map(|facility| Self::Facility(facility).obstacle()),
            Self::Arm64 => arm64_obstacle(),
            Self::Containers(part) => containers::obstacle(part),
            Self::Facility(name) => host::unmet_need(name).map(|need| format!("needs {need}")),
            Self::LastRelease => release::obstacle(&root()),
            Self::Program(name) => shell::missing_program(name),
            Self::Python => Self::Facility("python").obstacle(),
            Self::S3 => Self::Facility("s3").obstacle(),
            Self::Schemathesis => (!schemathesis().exists())
                .then(|| "needs Schemathesis, which --install gets".to_owned()),
            Self::X86 => (NATIVE == ARM64).then(|| "needs an x86-64 machine".to_owned()),
        }
    }
}

fn arm64_obstacle() -> Option<String> {
    if NATIVE == ARM64 {
        return Some("needs a machine with another architecture to compare with".to_owned());
    }
    if let Err(error) = ARM64.check_tools(true) {
        return Some(format!("{error}, or with --install"));
    }
    let probe = shell::output(&root().join(WITH_ARM64).to_string_lossy(), &["true"]);
    probe.is_none().then(|| "needs user namespaces, and binfmt_misc of Linux 6.7".to_owned())
}

/// Returns the path at which `tests/judges/install.sh` puts Schemathesis.
pub(super) fn schemathesis() -> PathBuf {
    target_dir().join("compat/schemathesis/usr/bin/schemathesis")
}
