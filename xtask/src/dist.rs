//! Packs the programs: a `.deb`, and a tarball with the same files for other systems. `dpkg-deb` is
//! on every Debian machine and needs only a directory with the files, which the tarball needs, too.

use std::collections::{BTreeMap, BTreeSet};
use std::os::unix::fs::PermissionsExt as _;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::architecture::{Architecture, NATIVE, RELEASED};
use crate::install::{PROGRAMS, copy_programs};
use crate::{cargo, python, read, root, shell, target_dir};

const VERSION: &str = env!("CARGO_PKG_VERSION");
/// The permissions of packed files, in the notation of `chmod`. They must not depend on the umask
/// of the user who packs them.
const MODES: &str = "u=rwX,go=rX";
/// The options of `rustc` for static linking. They also link a C file, whose path is relative to
/// the workspace root and whose comment says why it is needed.
const STATIC: &str = "-Ctarget-feature=+crt-static -Clink-arg=packaging/static-lookups.c";

pub(crate) fn run(
    architecture: Architecture,
    programs: Option<PathBuf>,
    quick: bool,
    to: Option<PathBuf>,
) -> Result<()> {
    architecture.check_tools(programs.is_none())?;
    let to = to.unwrap_or_else(|| target_dir().join("dist"));
    let files = to.join("kvraft-files");
    if files.exists() {
        std::fs::remove_dir_all(&files)
            .with_context(|| format!("cannot remove {}", files.display()))?;
    }
    // Tests bring their programs, and must not use the network.
    let may_download = programs.is_none();
    let programs = programs.map_or_else(|| build(architecture), Ok)?;
    collect(architecture, &programs, &files.join("usr"))?;
    if quick {
        pack_deb(architecture, &files, &to, "-Znone")?;
    } else {
        let doc = files.join("usr/share/doc/kvraft");
        let mut chaos = architecture.command(&files.join("usr/bin/chaos"));
        shell::run(chaos.args(["story", "all", "--out"]).arg(doc.join("stories")))?;
        collect_licences(architecture, &doc)?;
        collect_public_cas(&files.join("usr/share/kvraft/ca-certificates.crt"))?;
        pack_tarball(architecture, &files, &to)?;
        pack_deb(architecture, &files, &to, "-Zxz")?;
        python::pack_wheel(&to, may_download)?;
        write_checksums(&to)?;
    }
    std::fs::remove_dir_all(&files)?;
    println!("the packages are in {}", to.display());
    Ok(())
}

/// Builds statically linked programs, and returns their directory. They run on every Linux of this
/// architecture, whatever its C library.
fn build(architecture: Architecture) -> Result<PathBuf> {
    let target = architecture.target();
    let mut build = cargo();
    if architecture != NATIVE {
        let linker = format!("CARGO_TARGET_{}_LINKER", target.to_uppercase().replace('-', "_"));
        build.env(linker, architecture.tool("gcc"));
    }
    build.args(["build", "--locked", "--profile", "dist", "--target", &target]).arg("--bins");
    shell::run(build.env("RUSTFLAGS", STATIC))?;
    Ok(target_dir().join(target).join("dist"))
}

/// Copies the programs, systemd units and documentation into `usr`, laid out as they are installed.
fn collect(architecture: Architecture, programs: &Path, usr: &Path) -> Result<()> {
    let copy = |from: &Path, to: &str, mode: u32| {
        let bytes =
            std::fs::read(from).with_context(|| format!("cannot read {}", from.display()))?;
        write(&usr.join(to), &bytes, mode)
    };
    copy_programs(architecture, programs, usr)?;
    copy(&root().join("packaging/systemd/backup"), "lib/kvraft/backup", 0o755)?;
    for (from, to) in [
        ("packaging/systemd/kvnode.sysusers.conf", "lib/sysusers.d/kvnode.conf"),
        ("packaging/systemd/chaos.conf", "share/kvraft/chaos.conf"),
        ("packaging/kvnode.toml", "share/kvraft/kvnode.toml"),
        ("packaging/kvnode.logrotate", "share/kvraft/kvnode.logrotate"),
        ("packaging/release.Dockerfile", "share/kvraft/Dockerfile"),
        ("packaging/monitoring/alerts.yml", "share/kvraft/monitoring/alerts.yml"),
        ("packaging/monitoring/dashboard.json", "share/kvraft/monitoring/dashboard.json"),
        ("packaging/debian/copyright", "share/doc/kvraft/copyright"),
    ] {
        copy(&root().join(from), to, 0o644)?;
    }
    for file in crate::workspace::files()? {
        if let Some(name) = file.strip_prefix("chaos/systems/") {
            copy(&root().join(&file), &format!("share/kvraft/systems/{name}"), 0o644)?;
        } else if let Some(name) = file.strip_prefix("packaging/systemd/")
            && [".service", ".target", ".timer"].iter().any(|kind| name.ends_with(kind))
        {
            copy(&root().join(&file), &format!("lib/systemd/system/{name}"), 0o644)?;
        } else if let Some(name) = file.strip_prefix("packaging/ansible/")
            && !name.starts_with("tests/")
        {
            copy(&root().join(&file), &format!("share/kvraft/ansible/{name}"), 0o644)?;
        } else if file.starts_with("docs/")
            || file == "tests/bench/FIGURES.md"
            || file.starts_with("LICENSE-")
            || (file.ends_with(".md") && !file.contains('/'))
        {
            copy(&root().join(&file), &format!("share/doc/kvraft/{file}"), 0o644)?;
        }
    }
    Ok(())
}

/// Writes the public CA certificates to the file `to`, so that `kvarchive` in the container image
/// can verify an S3 server. It takes Mozilla's list, because the bundle in `/etc` may have private
/// CAs as well.
fn collect_public_cas(to: &Path) -> Result<()> {
    let script = "cat /usr/share/ca-certificates/mozilla/*.crt";
    let bundle = shell::output("sh", &["-c", script]).unwrap_or_default();
    if bundle.is_empty() {
        println!("the CAs are left out, so do not publish these packages: `{script}` has failed");
    }
    write(to, bundle.as_bytes(), 0o644)
}

/// Returns the file name of this version's release tarball for `architecture`.
pub(crate) fn tarball_name(architecture: Architecture) -> String {
    format!("kvraft-{VERSION}-{}-linux.tar.gz", architecture.name())
}

/// Returns the file name of a Debian package, given Debian's name of its architecture.
fn deb_name(debian_name: &str) -> String {
    format!("kvraft_{VERSION}_{debian_name}.deb")
}

/// Packs the directory `usr` below `files` into the release tarball, in the directory `to`.
fn pack_tarball(architecture: Architecture, files: &Path, to: &Path) -> Result<()> {
    let tarball = tarball_name(architecture);
    let name = tarball.trim_end_matches(".tar.gz");
    let mut tar = Command::new("tar");
    tar.args(["--create", "--gzip", "--owner=0", "--group=0", "--sort=name", "--mode", MODES]);
    tar.arg("--file").arg(to.join(&tarball)).arg("--directory").arg(files);
    shell::run(tar.arg(format!("--transform=s/^usr/{name}/")).arg("usr"))
}

/// Packs the tree `files` into a Debian package in the directory `to`, or skips that if dpkg is
/// missing. `compression` is an option of `dpkg-deb`, such as `-Zxz`.
fn pack_deb(architecture: Architecture, files: &Path, to: &Path, compression: &str) -> Result<()> {
    let has_dpkg = shell::missing_program("dpkg-deb").is_none();
    let Some(debian_name) = architecture.debian_name().filter(|_| has_dpkg) else {
        println!("the .deb is left out: it needs dpkg, which Debian and its relatives have");
        return Ok(());
    };
    // Where zsh looks for the completions of packages on Debian.
    let zsh = files.join("usr/share/zsh");
    std::fs::rename(zsh.join("site-functions"), zsh.join("vendor-completions"))?;
    let size = shell::output("du", &["--summarize", "--block-size=1K", &files.to_string_lossy()])
        .context("cannot run du")?;
    let mut control = read("packaging/debian/control")?;
    for (name, value) in [
        ("@version@", VERSION),
        ("@architecture@", &debian_name),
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
    shell::run(Command::new("chmod").args(["--recursive", MODES]).arg(files))?;
    let deb = deb_name(&debian_name);
    let mut dpkg = Command::new("dpkg-deb");
    dpkg.args(["--root-owner-group", compression, "--build"]).arg(files).arg(to.join(&deb));
    shell::run(&mut dpkg)
}

/// Writes `SHA256SUMS` for the files of this version in `dir`. It includes those that an earlier
/// run has made for another architecture, because a release has only one such list.
fn write_checksums(dir: &Path) -> Result<()> {
    let mut names = BTreeSet::from([python::wheel_name()]);
    for architecture in RELEASED.into_iter().chain([NATIVE]) {
        names.insert(tarball_name(architecture));
        names.extend(architecture.debian_name().as_deref().map(deb_name));
    }
    names.retain(|name| dir.join(name).exists());
    let sums = std::fs::File::create(dir.join("SHA256SUMS"))?;
    shell::run(Command::new("sha256sum").args(names).current_dir(dir).stdout(sums))
}

fn write(path: &Path, bytes: &[u8], mode: u32) -> Result<()> {
    let write = || {
        std::fs::create_dir_all(path.parent().expect("a directory"))?;
        std::fs::write(path, bytes)?;
        std::fs::set_permissions(path, std::fs::Permissions::from_mode(mode))
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// Writes to `doc` the licences of everything that is linked statically: crates, Rust's standard
/// library and the C library. It adds the licence of the public CAs.
fn collect_licences(architecture: Architecture, doc: &Path) -> Result<()> {
    let sysroot = shell::output("rustc", &["--print=sysroot"]).context("cannot run rustc")?;
    let rust = format!("{}/share/doc/rust/COPYRIGHT-library.html", sysroot.trim());
    let glibc = format!("/usr/share/doc/{}/copyright", architecture.c_library_package());
    for (from, name) in [
        (rust.as_str(), "LICENSES-RUST.html"),
        (glibc.as_str(), "LICENSES-GLIBC"),
        ("/usr/share/common-licenses/LGPL-2.1", "LICENSES-GLIBC-LGPL"),
        ("/usr/share/doc/ca-certificates/copyright", "LICENSES-CA-CERTIFICATES"),
    ] {
        if let Err(error) = std::fs::copy(from, doc.join(name)) {
            println!("{name} is left out, so do not publish these packages: {from}: {error}");
        }
    }
    write(&doc.join("LICENSES-LIBRARIES"), licences_of_crates(architecture)?.as_bytes(), 0o644)
}

/// Returns a list of the crates in the programs, with licence and repository. Then each text of a
/// licence once, with the names of the crates that it is for.
///
/// With cargo-about, every machine that packs would first have to build that program, and its
/// configuration and template would replace only this one function.
fn licences_of_crates(architecture: Architecture) -> Result<String> {
    let mut tree = cargo();
    tree.args(["tree", "--edges=normal,no-proc-macro", "--prefix=none", "--format={p}: {l} {r}"]);
    tree.args(["--target", &architecture.target()]);
    let tree = tree.args(PROGRAMS.map(|program| format!("--package={program}"))).output()?;
    ensure!(tree.status.success(), "cargo tree: {}", String::from_utf8_lossy(&tree.stderr));
    let home = crate::workspace::cargo_home()?;
    let registries = Vec::from_iter(std::fs::read_dir(home.join("registry/src"))?.flatten());
    let mut all = String::new();
    let mut texts = BTreeMap::<_, BTreeSet<_>>::new();
    let tree = String::from_utf8(tree.stdout)?.replace(" (*)", "");
    // Our own crates have their path in brackets.
    for line in BTreeSet::from_iter(tree.lines().filter(|line| !line.contains(" (/"))) {
        let Some((package, _)) = line.split_once(": ") else { continue };
        all += &format!("{line}\n");
        let mut dirs = registries.iter().map(|dir| dir.path().join(package.replace(" v", "-")));
        let dir =
            dirs.find(|dir| dir.exists()).with_context(|| format!("no source of {package}"))?;
        // Subfolders have the licences of bundled code, such as the C sources of mimalloc.
        let names = r".*/\(licen\|copying\|copyright\|notice\)[^/]*";
        let found =
            shell::output("find", &[&dir.to_string_lossy(), "-type", "f", "-iregex", names]);
        for file in found.context("cannot run find")?.lines() {
            texts.entry(std::fs::read_to_string(file)?).or_default().insert(package);
        }
    }
    for (text, packages) in texts {
        all +=
            &format!("\n{}\n{}\n\n{text}\n", "=".repeat(80), Vec::from_iter(packages).join(", "));
    }
    Ok(all)
}

#[cfg(test)]
mod tests {
    use test_support::host;

    use super::*;

    #[test]
    fn statically_linked_programs_load_no_nss_modules() {
        if host::lacks("static", "statically_linked_programs_load_no_nss_modules") {
            return;
        }
        // This program has no crates, and `std` cannot look up a user's groups as `kvnode` does.
        // So it calls C, with a string that ends in 0. Only the lookup matters, not the result.
        let script = r#"rustc $STATIC -o "$0/program" - <<END
            unsafe extern "C" { fn initgroups(user: *const u8, group: u32) -> i32; }
            fn main() {
                std::net::ToSocketAddrs::to_socket_addrs("localhost:1").unwrap();
                std::env::home_dir().unwrap();
                unsafe { initgroups(b"root\0".as_ptr(), 0) };
            }
END
            cd "$0"
            echo '__attribute__((constructor)) void crash() { __builtin_trap(); }' |
                cc -shared -x c -o libnss_crash.so.2 -
            printf '%s: crash files\n' hosts passwd group initgroups > nsswitch.conf
            echo 127.0.0.1 localhost > hosts; cp /etc/passwd /etc/group .
            mount --bind . /etc
            env -i LD_LIBRARY_PATH=. ./program"#;
        let dir = tempfile::tempdir().unwrap();
        let mut sh = Command::new("unshare");
        sh.args(["--map-root-user", "--mount", "sh", "-ec", script]).arg(dir.path());
        shell::run(sh.env("STATIC", STATIC).current_dir(root())).unwrap();
    }

    #[test]
    fn packages_have_checksums_licences_stories_and_no_debug_information() {
        if host::lacks("dpkg", "packages_have_checksums_licences_stories_and_no_debug_information")
        {
            return;
        }
        let dir = tempfile::tempdir().unwrap();
        let sh = |script| shell::run(Command::new("sh").args(["-ec", script]).current_dir(&dir));
        // Like our programs, this one makes the folder for zsh when it is asked for its pages,
        // and an index when it is asked for all stories.
        let make_programs = r#"echo 'int main(int count, char **args) {
                if (count == 5) execlp("sh", "sh", "-c",
                    "mkdir \"$0\"; touch \"$0\"/index.html", args[4], NULL);
                return count == 3 && execlp("sh", "sh", "-c",
                    "mkdir -p \"$0\"/zsh/site-functions", args[2], NULL);
            }' | cc -g -include unistd.h -x c -o kvnode -
            grep -q debug_info kvnode
            for name in kvcli kvetcd kvarchive chaos; do ln kvnode $name; done"#;
        sh(make_programs).unwrap();
        let quick = false;
        run(NATIVE, Some(dir.path().into()), quick, Some(dir.path().into())).unwrap();
        let check = "LC_ALL=C; sha256sum kvraft[-_]* | cmp - SHA256SUMS; tar xf *.tar.gz
            dpkg -x *.deb .
            for prefix in usr kvraft-*-linux; do
                $prefix/bin/kvnode
                if grep debug_info $prefix/bin/*; then exit 1; fi
                grep -q 'Microsoft Corporation' $prefix/share/doc/kvraft/LICENSES-LIBRARIES
                test -f $prefix/share/doc/kvraft/stories/index.html
            done";
        sh(check).unwrap();
        let has_python = host::unmet_need("python").is_none();
        assert_eq!(dir.path().join(python::wheel_name()).exists(), has_python);
    }

    #[test]
    fn the_checksums_cover_both_architectures_and_the_wheel_but_no_other_version() {
        let dir = tempfile::tempdir().unwrap();
        let released = [
            format!("kvraft-{VERSION}-aarch64-linux.tar.gz"),
            format!("kvraft-{VERSION}-py3-none-any.whl"),
            format!("kvraft-{VERSION}-x86_64-linux.tar.gz"),
            format!("kvraft_{VERSION}_arm64.deb"),
        ];
        for name in released.iter().chain([&"kvraft_0.1.0_amd64.deb".to_owned()]) {
            std::fs::write(dir.path().join(name), name).unwrap();
        }
        write_checksums(dir.path()).unwrap();
        let sums = std::fs::read_to_string(dir.path().join("SHA256SUMS")).unwrap();
        let listed = sums.lines().map(|line| line.split_once("  ").unwrap().1);
        assert_eq!(Vec::from_iter(listed), released);
    }
}
