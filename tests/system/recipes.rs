//! Runs the scripts of docs/guide/recipes.md.

use tests::cli::{CommandOutput, LONG_TIMEOUT};
use tests::{Cluster, programs, unique};

/// Runs the recipe under `heading`, followed by the commands `then`, and returns their output.
/// Those commands can read the output so far from the file `output`.
fn run(heading: &str, then: &str) -> String {
    let page = include_str!("../../docs/guide/recipes.md");
    let section =
        page.split("\n## ").find(|section| section.starts_with(heading)).expect("the section");
    let script = section.split("```").nth(1).expect("its script").trim_start_matches("sh\n");
    assert!(script.lines().count() <= 10, "a recipe is short");
    let cluster = Cluster::start(1);
    let dir = unique::directory();
    let bin = programs::kvcli().parent().expect("a directory").to_owned();
    let mut command = programs::command("bash");
    command
        .args([
            "-c",
            &format!(
                "set -eu\nexec > output\ntrap 'kill $(jobs -p) 2> /dev/null || true' \
                 EXIT\n{script}\n{then}"
            ),
        ])
        .current_dir(dir.path());
    command.env(
        "PATH",
        std::env::join_paths([bin, "/usr/bin".into(), "/bin".into()]).expect("a path"),
    );
    command.env("KVCLI_TIMEOUT", LONG_TIMEOUT).env("KVCLI_ENDPOINTS", cluster.endpoints());
    CommandOutput::run(command, b"").expect_code(0);
    std::fs::read_to_string(dir.path().join("output")).expect("text")
}

#[test]
fn the_unique_numbers_recipe_counts_up_from_1() {
    assert_eq!(run("Unique numbers", "kvcli incr invoices"), "invoice 1\n2\n");
}

#[test]
fn the_import_recipe_loads_external_data_as_keys() {
    assert_eq!(
        run("Data from elsewhere", "true"),
        "mail/1\talice@example.org\nmail/2\tbob@example.org\n"
    );
}

#[test]
fn the_queue_recipe_gives_each_job_to_exactly_one_consumer() {
    let text = run(
        "A queue with several consumers",
        "until [ -z \"$(kvcli scan queue/)\" ]; do sleep 0.01; done",
    );
    let mut jobs: Vec<&str> =
        text.lines().filter_map(|line| Some(line.split_once(" does ")?.1)).collect();
    jobs.sort_unstable();
    assert_eq!(jobs, ["job 1", "job 2", "job 3", "job 4", "job 5", "job 6"], "{text}");
}

#[test]
fn the_service_discovery_recipe_drops_an_unhealthy_service() {
    let then = "until [ $(kvcli scan web/ | wc -l) = 2 ]; do sleep 0.01; done
        rm bob.healthy
        until grep -q '^expire.web/bob' output && [ \"$(kvcli scan web/)\" = \"$(printf \
                'web/alice\\talice:8080')\" ]; do sleep 0.01; done";
    run("Which services are alive", then);
}

#[test]
fn the_election_recipe_has_one_leader_at_a_time() {
    let then = "until [ $(wc -l < output) -ge 9 ]; do sleep 0.01; done";
    let text = run("One leader at a time", then);
    let steps: Vec<(&str, &str)> =
        text.lines().filter_map(|line| line.split_once(" leads, step ")).collect();
    for work in steps[..9].chunks(3) {
        assert_eq!(work, [(work[0].0, "1"), (work[0].0, "2"), (work[0].0, "3")], "{text}");
    }
}

#[test]
fn the_configuration_recipe_mirrors_keys_into_files() {
    let text = run(
        "Configuration files that follow the cluster",
        "until grep -q 'port 8080' output; do sleep 0.01; done; cat config/hosts",
    );
    assert!(text.ends_with("db1,db2"), "{text}");
}

#[test]
fn the_lock_recipe_passes_a_fencing_token_and_releases_the_lock() {
    assert!(
        run("A lock for a program", "kvcli lock job --wait 0s -- true")
            .starts_with("working with token ")
    );
}

#[test]
fn the_cron_recipe_runs_the_job_on_only_one_host() {
    let text = run("A cron job on only one host", "true");
    assert_eq!(text, "writing the report\nskipped with code 1\n");
}
