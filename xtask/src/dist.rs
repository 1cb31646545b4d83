//! Packs the programs: a `.deb`, and a tarball with the same files for other systems. `dpkg-deb` is
//! on every Debian machine and needs only a directory with the files, which the tarball needs, too.

use std::collections::BTreeMap;
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::{cargo, read, root, shell, target_dir};

const PROGRAMS: [&str; 4] = ["kvnode", "kvcli", "kvetcd", "chaos"];
const VERSION: &str = env!("CARGO_PKG_VERSION");

pub(crate) fn run(programs: Option<PathBuf>, to: Option<PathBuf>) -> Result<()> {
    let to = to.unwrap_or_else(|| target_dir().join("dist"));
    let files = to.join("files");
    if files.exists() {
        std::fs::remove_dir_all(&files)
            .with_context(|| format!("cannot remove {}", files.display()))?;
    }
    // Those of a test are packed as they are, which takes less than a second.
    let is_test = programs.is_some();
    let programs = programs.map_or_else(build, Ok)?;
    collect(&programs, &files.join("usr"))?;
    if !is_test {
        write(
            &files.join("usr/share/doc/kvraft/LICENSES-LIBRARIES"),
            licences()?.as_bytes(),
            0o644,
        )?;
        let name = format!("kvraft-{VERSION}-{}-linux", std::env::consts::ARCH);
        let tarball = to.join(format!("{name}.tar.gz"));
        let mut tar = Command::new("tar");
        tar.args(["--create", "--gzip", "--owner=0", "--group=0", "--sort=name", "--file"])
            .arg(&tarball);
        shell::run(
            tar.arg("--directory")
                .arg(&files)
                .arg(format!("--transform=s/^usr/{name}/"))
                .arg("usr"),
        )?;
    }
    pack_deb(&files, &to, if is_test { "-Znone" } else { "-Zxz" })?;
    std::fs::remove_dir_all(&files)?;
    println!("the packages are in {}", to.display());
    Ok(())
}

/// Static programs run on every Linux of this architecture, whatever its C library. Returns their
/// directory.
fn build() -> Result<PathBuf> {
    let target = format!("{}-unknown-linux-gnu", std::env::consts::ARCH);
    let mut build = cargo();
    build.args(["build", "--profile", "dist", "--target", &target, "--package", "kvraft-pages"]);
    build.args(PROGRAMS.iter().flat_map(|program| ["--package", program]));
    shell::run(build.env("RUSTFLAGS", "-C target-feature=+crt-static"))?;
    Ok(target_dir().join(target).join("dist"))
}

/// Puts everything where it belongs below `/usr`, or below `/usr/local`.
fn collect(programs: &Path, usr: &Path) -> Result<()> {
    let copy = |from: &Path, to: &str, mode: u32| {
        let bytes =
            std::fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
        write(&usr.join(to), &bytes, mode)
    };
    for program in PROGRAMS {
        copy(&programs.join(program), &format!("bin/{program}"), 0o755)?;
    }
    copy(&root().join("packaging/systemd/backup"), "lib/kvraft/backup", 0o755)?;
    shell::run(Command::new(programs.join("pages")).arg(usr.join("share")))?;
    for (from, to) in [
        ("packaging/systemd/kvnode@.service", "lib/systemd/system/kvnode@.service"),
        ("packaging/systemd/kvetcd.service", "lib/systemd/system/kvetcd.service"),
        ("packaging/systemd/kvnode.target", "lib/systemd/system/kvnode.target"),
        ("packaging/systemd/kvraft-backup.service", "lib/systemd/system/kvraft-backup.service"),
        ("packaging/systemd/kvraft-backup.timer", "lib/systemd/system/kvraft-backup.timer"),
        ("packaging/systemd/kvnode.sysusers.conf", "lib/sysusers.d/kvnode.conf"),
        ("packaging/systemd/chaos.conf", "share/kvraft/chaos.conf"),
        ("kvetcd/examples/copy_from_etcd.py", "share/kvraft/copy_from_etcd.py"),
        ("packaging/kvnode.toml", "share/kvraft/kvnode.toml"),
        ("packaging/monitoring/alerts.yml", "share/kvraft/monitoring/alerts.yml"),
        ("packaging/monitoring/dashboard.json", "share/kvraft/monitoring/dashboard.json"),
        ("packaging/debian/copyright", "share/doc/kvraft/copyright"),
        ("LICENSE-APACHE", "share/doc/kvraft/LICENSE-APACHE"),
        ("LICENSE-MIT", "share/doc/kvraft/LICENSE-MIT"),
        ("README.md", "share/doc/kvraft/README.md"),
        ("ARCHITECTURE.md", "share/doc/kvraft/ARCHITECTURE.md"),
        ("CHANGELOG.md", "share/doc/kvraft/CHANGELOG.md"),
        ("CONTRIBUTING.md", "share/doc/kvraft/CONTRIBUTING.md"),
    ] {
        copy(&root().join(from), to, 0o644)?;
    }
    for file in crate::workspace::files()? {
        if let Some(name) = file.strip_prefix("chaos/systems/") {
            copy(&root().join(&file), &format!("share/kvraft/systems/{name}"), 0o644)?;
        }
    }
    for page in crate::workspace::files()?.iter().filter(|path| path.starts_with("docs/")) {
        copy(&root().join(page), &format!("share/doc/kvraft/{page}"), 0o644)?;
    }
    Ok(())
}

fn pack_deb(files: &Path, to: &Path, compression: &str) -> Result<()> {
    // Where zsh looks for the completions of packages on Debian.
    let zsh = files.join("usr/share/zsh");
    std::fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"))?;
    let architecture = shell::output("dpkg", &["--print-architecture"])
        .context("there is no dpkg here: only Debian and its relatives can make a .deb")?;
    let architecture = architecture.trim();
    let size = shell::output("du", &["--summarize", "--block-size=1K", &files.to_string_lossy()])
        .context("cannot run du")?;
    let mut control = read("packaging/debian/control")?;
    for (name, value) in [
        ("@version@", VERSION),
        ("@architecture@", architecture),
        ("@kib@", size.split('\t').next().unwrap_or_default()),
    ] {
        control = control.replace(name, value);
    }
    write(&files.join("DEBIAN/control"), control.as_bytes(), 0o644)?;
    for script in ["postinst", "prerm", "postrm"] {
        write(
            &files.join("DEBIAN").join(script),
            read(&format!("packaging/debian/{script}"))?.as_bytes(),
            0o755,
        )?;
    }
    let deb = to.join(format!("kvraft_{VERSION}_{architecture}.deb"));
    shell::run(
        Command::new("dpkg-deb")
            .args(["--root-owner-group", compression, "--build"])
            .arg(files)
            .arg(deb),
    )
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(path.parent().expect("a directory"))?;
        std::fs::write(path, bytes)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// The licences of all libraries in the programs, each text once, with the names of those that it
/// is for.
///
/// Not cargo-about: every machine and image that packs would first have to build that program, and
/// its configuration and template would replace this one function.
fn licences() -> Result<String> {
    let mut tree = cargo();
    tree.args([
        "tree",
        "--edges",
        "normal,no-proc-macro",
        "--prefix",
        "none",
        "--format",
        "{p}|{l}",
    ]);
    tree.args(PROGRAMS.iter().flat_map(|program| ["--package", program]));
    let output = tree.output().context("cannot run cargo tree")?;
    let home = std::env::var_os("CARGO_HOME")
        .map(PathBuf::from)
        .or_else(|| Some(PathBuf::from(std::env::var_os("HOME")?).join(".cargo")));
    let sources: Vec<PathBuf> =
        std::fs::read_dir(home.context("HOME is not set")?.join("registry/src"))?
            .map(|entry| Ok(entry?.path()))
            .collect::<Result<_>>()?;
    let mut texts: BTreeMap<String, Vec<String>> = BTreeMap::new();
    for line in String::from_utf8_lossy(&output.stdout).lines() {
        // Empty between the trees of two programs. Our own packages have a path in brackets.
        let Some((package, names)) =
            line.split_once('|').filter(|(package, _)| !package.contains(" ("))
        else {
            continue;
        };
        let names = names.trim_end_matches(" (*)");
        let directory = package.replace(" v", "-");
        let files = sources
            .iter()
            .filter_map(|source| std::fs::read_dir(source.join(&directory)).ok())
            .flatten()
            .flatten();
        let is_licence = |name: &str| {
            ["LICEN", "COPYING", "COPYRIGHT", "NOTICE"]
                .iter()
                .any(|word| name.to_uppercase().starts_with(word))
        };
        let files = files.filter(|file| {
            file.path().is_file() && is_licence(&file.file_name().to_string_lossy())
        });
        for text in files.map(|file| std::fs::read_to_string(file.path())) {
            texts.entry(text?).or_default().push(format!("{package} ({names})"));
        }
    }
    ensure!(!texts.is_empty(), "no licences of libraries in {sources:?}");
    let mut all = String::new();
    for (text, mut packages) in texts {
        packages.sort_unstable();
        packages.dedup();
        all += &format!("{}\n\n{text}\n\n{}\n\n", packages.join(", "), "=".repeat(80));
    }
    Ok(all)
}
