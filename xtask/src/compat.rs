//! Runs etcd's clients and their tests against the gateway. The scripts are in `tests/judges`.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};
use clap::builder::PossibleValuesParser;
use test_support::host;

use crate::{read, root, shell, target_dir, workspace};

const PAGE: &str = "docs/testing/etcd.md";
const MARKS: [&str; 2] = ["<!-- begin judges -->", "<!-- end judges -->"];
/// The name of the one download of etcd clients that may fail, that for Node.js, because many build
/// machines cannot reach npm's registry.
const OPTIONAL_DOWNLOAD: &str = "node";

#[derive(clap::Args)]
pub(crate) struct Options {
    /// Install the judges first
    #[arg(long)]
    install: bool,
    /// Only those that CI runs
    #[arg(long, conflicts_with = "judges")]
    quick: bool,
    /// Test the programs in DIR instead of building them
    #[arg(long, value_name = "DIR")]
    programs: Option<PathBuf>,
    /// Without any: all, and then the table in docs/testing/etcd.md is written
    #[arg(value_parser = PossibleValuesParser::new(JUDGES.map(|judge| judge.name)))]
    judges: Vec<String>,
}

/// A program or test suite for etcd that is run against `kvetcd`, to check its compatibility.
struct Judge {
    name: &'static str,
    /// The description of this etcd client or test suite in the table of results.
    title: &'static str,
    /// The exact number of checks that must pass, so that none can be skipped unnoticed.
    checks: usize,
    is_quick: bool,
    /// The Debian packages that this etcd client or test suite needs.
    packages: &'static [&'static str],
    /// The name of the download that `install.sh` must fetch for this etcd client or test suite, if
    /// any.
    download: Option<&'static str>,
}

const GO: &[&str] = &["golang-go", "golang-etcd-server-dev"];

const JUDGES: [Judge; 13] = [
    Judge {
        name: "etcdctl",
        title: "`etcdctl`: twelve commands, and the demo",
        checks: 13,
        is_quick: true,
        packages: &["etcd-client"],
        download: None,
    },
    Judge {
        name: "guide",
        title: "the guide: moving in and out; TLS and users",
        checks: 3,
        is_quick: true,
        packages: &["etcd-client", "etcd-server", "python3"],
        download: None,
    },
    Judge {
        name: "example-python",
        title: "the example in Python",
        checks: 1,
        is_quick: true,
        packages: &["python3-venv"],
        download: Some("python"),
    },
    Judge {
        name: "example-node",
        title: "the example in Node",
        checks: 1,
        is_quick: true,
        packages: &["npm"],
        download: Some("node"),
    },
    Judge {
        name: "example-go",
        title: "the example in Go",
        checks: 1,
        is_quick: false,
        packages: GO,
        download: None,
    },
    // Not in CI: its tests depend on the speed of the machine.
    Judge {
        name: "python",
        title: "the tests of etcd3gw",
        checks: 23,
        is_quick: false,
        packages: &["python3-venv"],
        download: Some("python"),
    },
    Judge {
        name: "rust",
        title: "the tests of the crate etcd-client",
        checks: 20,
        is_quick: false,
        packages: &["protobuf-compiler"],
        download: Some("rust"),
    },
    Judge {
        name: "go",
        title: "etcd's own tests",
        checks: 110,
        is_quick: false,
        packages: GO,
        download: Some("go"),
    },
    Judge {
        name: "kubernetes",
        title: "`kube-apiserver` with controllers; the leader and a gateway are killed",
        checks: 21,
        is_quick: false,
        packages: &["openssl"],
        download: Some("conda"),
    },
    Judge {
        name: "kubernetes-load",
        title: "`kube-apiserver` under load; the leader is paused and killed",
        checks: 6,
        is_quick: false,
        packages: &["openssl", "python3"],
        download: Some("conda"),
    },
    Judge {
        name: "kubernetes-load-uncached",
        title: "that load without the watch cache",
        checks: 5,
        is_quick: false,
        packages: &["openssl", "python3"],
        download: Some("conda"),
    },
    Judge {
        name: "patroni",
        title: "Patroni performs a PostgreSQL failover",
        checks: 3,
        is_quick: false,
        packages: &["patroni", "python3-etcd", "postgresql"],
        download: None,
    },
    Judge {
        name: "traefik",
        title: "Traefik follows a changed route",
        checks: 2,
        is_quick: false,
        packages: &[],
        download: Some("conda"),
    },
];

/// The results of running one etcd client or test suite against `kvetcd`, parsed from its output.
#[derive(Default)]
struct Verdict {
    version: String,
    passed: usize,
    failed: usize,
    /// The names of the excluded tests, grouped by the reason for their exclusion.
    excluded: BTreeMap<String, Vec<String>>,
}

pub(crate) fn run(options: Options) -> Result<()> {
    let is_chosen = |judge: &&Judge| match &options.judges[..] {
        [] => judge.is_quick || !options.quick,
        names => names.iter().any(|name| name == judge.name),
    };
    let judges = Vec::from_iter(JUDGES.iter().filter(is_chosen));
    let dir = target_dir().join("compat");
    install_packages(&judges, &options)?;
    let not_run = download(&judges, &dir, &options)?;
    let programs = match options.programs {
        Some(dir) => dir,
        None => workspace::build("full", &["kvnode", "kvcli", "kvetcd"])?,
    };
    let mut table = "| judge | version | passed | excluded |\n|---|---|--:|--:|\n".to_owned();
    let mut exceptions = String::new();
    let mut failed = Vec::new();
    for Judge { name, title, checks, download, .. } in &judges {
        if let Some(reason) = download.and_then(|download| not_run.get(download)) {
            table += &format!("| {title} | | `{name}`: not run: {reason} | |\n");
            continue;
        }
        let mut verdict = Verdict::default();
        let mut command = script("run.sh");
        command.arg(name).arg(&programs).arg(&dir);
        let has_ended_well = shell::run_reading(&mut command, &[], |line| verdict.add(line))?;
        if !has_ended_well || verdict.passed != *checks || verdict.failed > 0 {
            failed.push(*name);
        }
        let Verdict { version, passed, excluded, .. } = verdict;
        let count = excluded.values().flatten().count();
        table += &format!("| {title} | {version} | {passed} of {checks} | {count} |\n");
        for (reason, mut names) in excluded {
            names.sort();
            exceptions += &format!("| {title} | `{reason}` | {} |\n", names.join(", "));
        }
    }
    println!("\n{table}");
    ensure!(failed.is_empty(), "failed, see above: cargo xtask compat {}", failed.join(" "));
    if judges.len() == JUDGES.len() {
        // `kvcli -V` names the commit, even for programs that were built elsewhere.
        let built = shell::output(&programs.join("kvcli").to_string_lossy(), &["-V"]);
        write_page(&format!(
            "`cargo xtask compat` wrote these tables for the programs of {}.\n\n{table}\n\
             | excluded from | reason | tests |\n|---|---|---|\n{exceptions}",
            built.context("kvcli does not tell its version")?.trim()
        ))?;
    }
    Ok(())
}

/// Installs the Debian packages that the given etcd clients and test suites need, or checks that
/// they are there.
fn install_packages(judges: &[&Judge], options: &Options) -> Result<()> {
    let is_installed = |package| {
        let status = shell::output("dpkg-query", &["--show", "-f=${db:Status-Status}", package]);
        // Node.js from another source has its own npm, and conflicts with Debian's.
        status.is_some_and(|status| status == "installed")
            || package == "npm" && shell::output("npm", &["--version"]).is_some()
    };
    let packages =
        judges.iter().flat_map(|judge| judge.packages).chain(&["curl", "iproute2", "jq"]);
    let packages = Vec::from_iter(packages.copied().filter(|package| !is_installed(*package)));
    let missing = packages.join(", ");
    ensure!(options.install || missing.is_empty(), "not installed: {missing}. Add --install");
    shell::install(packages)?;
    if let Some(need) = host::unmet_need("netns") {
        anyhow::bail!("the judges need {need}");
    }
    Ok(())
}

/// Downloads what the given etcd clients and test suites need into `dir`, or checks that it is
/// there. Returns the optional downloads that are missing, each with the reason.
fn download(
    judges: &[&Judge],
    dir: &Path,
    options: &Options,
) -> Result<BTreeMap<&'static str, String>> {
    let mut names = BTreeSet::from_iter(judges.iter().filter_map(|judge| judge.download));
    if !options.quick {
        names.insert("etcd"); // 3.5, which then replaces Debian's
    }
    names.retain(|name| !dir.join(name).join("installed").exists());
    install_each(names, |name| {
        ensure!(options.install, "the packages for {name} are not installed: add --install");
        shell::run(script("install.sh").arg(dir).arg(name))
            .with_context(|| format!("the packages for {name} cannot be downloaded"))
    })
}

/// Calls `install` for each download. Only [`OPTIONAL_DOWNLOAD`] may fail, and is then returned
/// with the reason.
fn install_each(
    names: impl IntoIterator<Item = &'static str>,
    install: impl Fn(&str) -> Result<()>,
) -> Result<BTreeMap<&'static str, String>> {
    let mut missing = BTreeMap::new();
    for name in names {
        match install(name) {
            Err(error) if name == OPTIONAL_DOWNLOAD => {
                missing.insert(name, format!("it needs npm's registry, and {error}"));
            }
            result => result?,
        }
    }
    Ok(missing)
}

fn script(name: &str) -> Command {
    Command::new(root().join("tests/judges").join(name))
}

fn write_page(results: &str) -> Result<()> {
    let page = read(PAGE)?;
    let [begin, end] = MARKS;
    let parts = page.split_once(begin).zip(page.split_once(end));
    let ((before, _), (_, after)) = parts.with_context(|| format!("{PAGE} lacks {MARKS:?}"))?;
    std::fs::write(root().join(PAGE), format!("{before}{begin}\n\n{results}\n{end}{after}"))?;
    println!("written to {PAGE}");
    Ok(())
}

impl Verdict {
    fn add(&mut self, line: &str) {
        match line.split_once(' ') {
            Some(("version", version)) => self.version = version.to_owned(),
            Some(("ok", _)) => self.passed += 1,
            Some(("FAILED", _)) => self.failed += 1,
            Some(("excluded", rest)) if let Some((name, reason)) = rest.split_once(' ') => {
                self.excluded.entry(reason.to_owned()).or_default().push(name.to_owned());
            }
            _ => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn installing_etcd_clients_tolerates_a_failed_download_only_from_npm() {
        let unreachable = |_: &str| anyhow::bail!("no route");
        assert!(install_each(["node"], unreachable).unwrap()["node"].contains("no route"));
        assert!(install_each(["node", "python"], unreachable).is_err());
        assert!(install_each(["node", "python"], |_| Ok(())).unwrap().is_empty());
    }
}
