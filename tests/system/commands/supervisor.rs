//! `lock` and `watch --exec` control all processes of their commands.

use tests::cli::CommandOutput;
use tests::{Cluster, host, programs};

/// The shell code that runs before each test's script, and creates its helpers. `service.sh` needs
/// time to stop, and `stubborn.sh` never does. `set -m` gives them a process group of their own.
const PRELUDE: &str = r#"set -eux
trap 'kill $(jobs -p) 2> /dev/null || true' EXIT
soon() { until eval "$1"; do test $SECONDS -lt 100; sleep 0.05; done; }
ends_with() { code=0; wait $! || code=$?; test $code = $1; }
echo 'trap "sleep 0.3; touch saved; exit" TERM HUP; echo $$ > pid; while :; do sleep 0.05; done' > service.sh
echo 'trap "" TERM; echo $$ > pid; while :; do sleep 0.05; done' > stubborn.sh
echo 'set -m; sh $1 & wait' > start.sh
"#;

fn run(script: &str) {
    let cluster = Cluster::start(1);
    let mut command = programs::bash(&format!("{PRELUDE}{script}"));
    command.current_dir(cluster.path()).env("KVCLI_ENDPOINTS", cluster.endpoints());
    CommandOutput::run(command, b"").expect_code(0);
}

#[test]
fn kvcli_lock_lets_all_descendants_of_its_command_stop_before_releasing_the_lock() {
    run("kvcli lock l --ttl 1h --grace 1h -- bash start.sh service.sh &
        soon 'test -s pid'; kill $!; ends_with 143; test -e saved");
}

#[test]
fn background_processes_of_a_command_are_killed_by_kvcli_lock_but_not_by_kvcli_watch() {
    run(r#"leave='set -m; sh stubborn.sh &> /dev/null & until test -s pid; do sleep 0.05; done'
        kvcli lock l --ttl 1h --grace 100ms -- bash -c "$leave"
        if kill -9 $(cat pid); then exit 1; fi
        rm pid; kvcli watch --into files --limit 0 --exec "bash -c '$leave'"; kill -9 $(cat pid)"#);
}

#[test]
fn the_command_under_a_lock_is_stopped_if_kvcli_is_killed_or_paused() {
    run("kvcli lock a --ttl 1h --grace 100ms -- bash start.sh stubborn.sh &
        soon 'test -s pid'; kill -9 $!; soon '! kill -0 $(cat pid)'; rm pid
        kvcli lock b --ttl 8s --grace 1h -- bash start.sh stubborn.sh &
        soon 'test -s pid'; kill -STOP $!; soon '! kill -0 $(cat pid)'; kill -CONT $!; ends_with \
         143");
}

#[test]
fn sigusr1_and_sigusr2_are_forwarded_to_the_command_but_not_its_children() {
    run(
        r#"echo 'trap "touch USR1" USR1; trap "touch USR2" USR2; sleep 1000 & echo $! > pid; while :; do sleep 0.05; done' > reload.sh
        for command in 'lock l --ttl 1h -- sh -c' 'watch --into files --exec'; do
            kvcli $command 'exec sh reload.sh' &
            soon 'test -s pid'
            for signal in USR1 USR2; do kill -$signal $!; soon "rm $signal"; done
            kill -0 $(cat pid); kill $!; ends_with 143; test ! -e /proc/$(cat pid); rm pid
        done"#,
    );
}

#[test]
fn a_lock_without_a_command_is_released_when_the_parent_process_dies() {
    run(r#"env --default-signal=HUP sh -c 'kvcli lock l --ttl 1h > token & wait' &
        soon 'test -s token'; kill -9 $!; kvcli lock l --wait 100s -- true"#);
}

#[test]
fn a_command_with_redirected_stdin_can_use_the_terminal_and_survive_ctrl_c() {
    if host::lacks(
        "terminal",
        "a_command_with_redirected_stdin_can_use_the_terminal_and_survive_ctrl_c",
    ) {
        return;
    }
    run(
        r#"echo 'trap "touch typed" INT; touch ready; until test -e typed; do sleep 0.05; done; head -1 /dev/tty > answer' > ask.sh
        { soon 'test -e ready'; printf '\003'; soon 'test -e typed'; echo sesame; soon 'test -s answer'; } |
            script -qec 'exec env --default-signal=INT kvcli lock l --ttl 1h -- sh ask.sh < /dev/null' /dev/null
        grep sesame answer"#,
    );
}

#[test]
fn a_watch_into_a_directory_runs_nothing_if_no_file_has_changed() {
    run("kvcli put a same; kvcli watch --into files --limit 1 --exec 'echo run >> runs' &
        soon 'test -s runs'; kvcli put a same; ends_with 0; test $(wc -l < runs) = 1");
}
