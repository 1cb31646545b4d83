//! Tests the container files in packaging/ by running their commands, variables, mounts and probes
//! in namespaces. See `containers.sh`.

use tests::cli::LONG_TIMEOUT;
use tests::{CommandOutput, host, programs, unique};

fn run_scenario(scenario: &str, test: &str) {
    if host::lacks("containers", test) {
        return;
    }
    let dir = unique::directory();
    let mut command = programs::command("unshare");
    command.args(["--net", "--pid", "--fork", "--kill-child", "--mount-proc", "bash"]);
    command.args([
        concat!(env!("CARGO_MANIFEST_DIR"), "/system/containers.sh"),
        scenario,
        LONG_TIMEOUT,
    ]);
    command.arg(programs::all()).current_dir(dir.path());
    CommandOutput::run(command, b"").expect_code(0);
}

#[test]
fn a_single_container_runs_a_working_trial_node() {
    run_scenario("try", "a_single_container_runs_a_working_trial_node");
}

#[test]
fn the_compose_file_founds_a_cluster_and_replaces_a_lost_volume() {
    run_scenario("compose", "the_compose_file_founds_a_cluster_and_replaces_a_lost_volume");
}

#[test]
fn the_kubernetes_stateful_set_can_bootstrap_restore_and_scale_up_a_cluster() {
    run_scenario(
        "kubernetes",
        "the_kubernetes_stateful_set_can_bootstrap_restore_and_scale_up_a_cluster",
    );
}
