//! Tests the Dockerfiles, the Compose file and the Kubernetes manifests in packaging/.
//! `cargo xtask soak` has the longer scenarios, including those on a real Kubernetes.

use std::io::{BufRead as _, BufReader};
use std::process::{Command, Stdio};

use tests::cli::LONG_TIMEOUT;
use tests::wait::{WAIT_MAX, wait_until};
use tests::{Cluster, CommandOutput, host, process, programs, unique};

/// The script that starts a private Docker Engine, and runs the commands of
/// docs/operate/containers.md against it.
const DOCKER_SCRIPT: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/containers/docker.sh");

#[test]
#[ignore = "full tier"]
fn compose_founds_a_cluster_that_survives_a_kill_and_is_restored_from_a_backup() {
    let name = "compose_founds_a_cluster_that_survives_a_kill_and_is_restored_from_a_backup";
    if host::lacks("docker", name) {
        return;
    }
    let dist = unique::directory();
    let mut pack = programs::command(programs::example("xtask"));
    pack.args(["dist", "--programs"]).arg(programs::all()).arg(dist.path());
    CommandOutput::run(pack, b"").expect_code(0);
    let mut script = programs::command(DOCKER_SCRIPT);
    script.arg("short").env("DIST", dist.path());
    CommandOutput::run(script, b"").expect_code(0);
}

/// Kills the script that runs the tests' Docker Engine, and waits until its control groups are
/// gone. That also proves that the engine has ended, because a control group with processes cannot
/// be removed. Its files and networks vanish with its namespaces.
#[test]
#[ignore = "full tier"]
fn a_killed_docker_test_leaves_no_engine_or_control_group_behind() {
    if host::lacks("docker", "a_killed_docker_test_leaves_no_engine_or_control_group_behind") {
        return;
    }
    let mut script = programs::command(DOCKER_SCRIPT);
    script.args(["sleep", "infinity"]).stdout(Stdio::piped());
    let mut script = process::spawn(script).unwrap();
    let mut output = BufReader::new(script.stdout.take().unwrap()).lines();
    assert!(output.any(|line| line.unwrap().starts_with("Docker Engine")));
    let name = format!("kvraft-containers-{}", script.id());
    let has_groups = || {
        let found = Command::new("find").args(["/sys/fs/cgroup", "-name", &name]).output();
        !found.unwrap().stdout.is_empty()
    };
    assert!(has_groups());
    script.kill().unwrap();
    script.wait().unwrap();
    wait_until("its control groups are gone", WAIT_MAX, || !has_groups());
}

/// Starts a second node on a data directory that is in use, in its own PID namespace. As under
/// `docker compose run`, it cannot see the process that holds the directory's lock.
#[test]
fn a_node_refuses_a_data_directory_that_another_container_uses() {
    if host::lacks("userns", "a_node_refuses_a_data_directory_that_another_container_uses") {
        return;
    }
    let cluster = Cluster::start(1);
    let mut second = programs::command("unshare");
    second.args(["--map-root-user", "--pid", "--fork"]).arg(programs::kvnode());
    second.args(["run", "--data-dir"]).arg(&cluster.nodes[0].data_dir);
    CommandOutput::run(second, b"").expect_code(75).expect_output(&["in another container"]);
}

#[test]
fn the_source_and_release_dockerfiles_have_the_same_final_stage() {
    let last_stage = |dockerfile: &'static str| dockerfile.rsplit_once("FROM scratch").unwrap().1;
    let compiling = last_stage(include_str!("../../../packaging/Dockerfile"));
    let release = last_stage(include_str!("../../../packaging/release.Dockerfile"));
    assert_eq!(compiling.replace("--from=build /dist/", "").replace("/dist/", ""), release);
}

#[test]
fn the_image_tags_in_the_container_files_and_docs_match_the_crate_version() {
    let files = [
        ("kvraft:", include_str!("../../../packaging/compose.yaml")),
        ("newTag: ", include_str!("../../../packaging/kubernetes/kustomization.yaml")),
        ("kvraft:", include_str!("../../../docs/operate/containers.md")),
        ("repository:", include_str!("../../../docs/operate/kubernetes.md")),
        ("newTag: ", include_str!("../../../docs/operate/kubernetes.md")),
    ];
    for (prefix, text) in files {
        let tags = text.split(prefix).skip(1).filter(|rest| rest.starts_with(char::is_numeric));
        let tags = Vec::from_iter(tags.filter_map(|rest| rest.lines().next()));
        assert!(!tags.is_empty(), "no version follows {prefix}");
        for tag in tags {
            assert!(tag.starts_with(env!("CARGO_PKG_VERSION")), "{prefix}{tag}");
        }
    }
}

/// Imitates Kubernetes with Linux namespaces: `manifests.sh` runs the containers' commands and
/// probes with the variables and mounts that the manifests give them.
#[test]
fn the_kubernetes_stateful_set_can_bootstrap_restore_and_scale_up_a_cluster() {
    let name = "the_kubernetes_stateful_set_can_bootstrap_restore_and_scale_up_a_cluster";
    if host::lacks("containers", name) {
        return;
    }
    let dir = unique::directory();
    let mut command = programs::command("unshare");
    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"]);
    command.args([concat!(env!("CARGO_MANIFEST_DIR"), "/system/manifests.sh"), LONG_TIMEOUT]);
    command.arg(programs::all()).current_dir(dir.path());
    CommandOutput::run(command, b"").expect_code(0);
}
