//! Runs the scripts of docs/guide/recipes.md and docs/guide/python.md.

use tests::cli::CommandOutput;
use tests::{host, python, unique};

const SHELL: &str = include_str!("../../../docs/guide/recipes.md");
const PYTHON: &str = include_str!("../../../docs/guide/python.md");

/// Runs the recipe under `heading`, followed by the commands `then`, and returns their output.
/// Those commands can read the output so far from the file `output`.
fn run(heading: &str, then: &str) -> String {
    run_from(SHELL, heading, then)
}

/// Runs the shell recipe under `heading` and, if Python is installed, its Python version, each
/// followed by the commands `then`. Returns the output of each run.
fn run_both(heading: &str, then: &str) -> Vec<String> {
    let python = (!host::lacks("python", heading)).then(|| run_from(PYTHON, heading, then));
    python.into_iter().chain([run(heading, then)]).collect()
}

fn run_from(page: &str, heading: &str, then: &str) -> String {
    let script = tests::page::blocks_under(page, heading)[0];
    assert!(script.lines().count() <= 10, "a recipe is short");
    let cluster = crate::web::http::start(1);
    let dir = unique::directory();
    let script = format!(
        "set -eu\ncp \"$RECIPES\"/*.py .\nexec > output\n\
         trap 'kill $(jobs -p) 2> /dev/null || true' EXIT\n{script}\n{then}"
    );
    let mut command = python::bash(&script, &format!("http://{}", cluster.http_addr(0)));
    command.current_dir(dir.path()).env("KVCLI_ENDPOINTS", cluster.endpoints());
    command.env("RECIPES", python::RECIPES);
    CommandOutput::run(command, b"").expect_code(0);
    std::fs::read_to_string(dir.path().join("output")).expect("text")
}

#[test]
fn the_unique_numbers_recipe_counts_up_from_1() {
    assert_eq!(run("Unique numbers", "kvcli incr invoices"), "invoice 1\n2\n");
}

#[test]
fn the_rate_limit_recipe_refuses_the_fourth_request_of_a_window() {
    let served = "served\n".repeat(3);
    assert!(run("A rate limit", "true").starts_with(&(served + "refused, try again in ")));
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
    for text in run_both("A queue with several consumers", AWAIT_EMPTY_QUEUE) {
        let mut jobs: Vec<&str> =
            text.lines().filter_map(|line| Some(line.split_once(" does ")?.1)).collect();
        jobs.sort_unstable();
        assert_eq!(jobs, ["job 1", "job 2", "job 3", "job 4", "job 5", "job 6"], "{text}");
    }
}

const AWAIT_EMPTY_QUEUE: &str = "until [ -z \"$(kvcli scan queue/)\" ]; do sleep 0.01; done";

/// The job kills its consumer on the first attempt. No key changes after that, so another
/// consumer must take over without being woken by a write to the queue.
#[test]
#[ignore = "full tier"]
fn an_idle_consumer_of_the_queue_recipe_takes_over_the_job_of_a_dead_one() {
    let work = r#"cat > work.sh <<'END'
        mkdir died 2> /dev/null || exec echo taken over
        pid=$PPID
        until grep -qaE '^(python3|kvcli.lock)' /proc/$pid/cmdline
        do pid=$(cut -d ' ' -f 4 /proc/$pid/stat); done
        kill -9 $pid; exit 1"#;
    let then =
        format!("{AWAIT_EMPTY_QUEUE}\n{work}\nEND\nkvcli put queue/last job\n{AWAIT_EMPTY_QUEUE}");
    for text in run_both("A queue with several consumers", &then) {
        assert!(text.ends_with("taken over\n"), "{text}");
    }
}

#[test]
fn the_semaphore_recipe_runs_every_job_and_at_most_three_at_once() {
    let text = run("At most three at once", "true");
    let mut running = 0;
    for line in text.lines() {
        running += if line.starts_with("start") { 1 } else { -1 };
        assert!(running <= 3, "{text}");
    }
    assert_eq!((text.lines().count(), running), (12, 0), "{text}");
}

#[test]
fn the_git_recipe_finds_a_difference_and_pushes_it() {
    assert_eq!(
        run("Configuration from git", "kvcli push config app/ --dry-run"),
        "added\tapp/db/host\t\tdb1\\n\nthe cluster differs\n1\ndb1\n"
    );
}

#[test]
fn the_transfer_recipe_does_not_overdraw_an_account() {
    for text in run_both("A transfer", "true") {
        assert_eq!(text, "alice\t30\nbob\t70\n");
    }
}

#[test]
fn the_rendered_configuration_recipe_retries_a_failed_reload_without_a_further_write() {
    let then = "until grep -q db1:80 output; do sleep 0.01; done
        echo '! mkdir failed && cat app.conf' > reload.sh
        kvcli put app/host db2
        until grep -q db2 output; do sleep 0.01; done";
    for text in run_both("A rendered configuration", then) {
        assert_eq!(text, "server db1:80\nserver db2:80\n");
    }
}

#[test]
fn the_python_counter_recipe_counts_up_from_1() {
    if !host::lacks("python", "the_python_counter_recipe_counts_up_from_1") {
        assert_eq!(run_from(PYTHON, "An exact counter", "true"), "1\n2\n");
    }
}

#[test]
fn a_leader_of_the_python_election_recipe_stops_when_it_loses_its_lock() {
    if host::lacks("python", "a_leader_of_the_python_election_recipe_stops") {
        return;
    }
    let then = "until [ $(kvcli lock --list | wc -l) = 2 -a -s output ]; do sleep 0.01; done
        kvcli lease revoke $(kvcli lock --list | grep held | cut -f 2)
        until [ $(wc -l < output) = 3 ]; do sleep 0.01; done";
    let text = run_from(PYTHON, "One leader at a time", then);
    let (first, _) = text.split_once(' ').expect("a leader");
    for line in ["alice leads", "bob leads", &format!("{first} was deposed")] {
        assert!(text.contains(line), "{text}");
    }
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
