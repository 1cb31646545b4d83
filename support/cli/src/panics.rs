//! Makes a program exit with a code of its own after a panic.

/// The exit code after a panic: `EX_SOFTWARE` of sysexits.h.
const INTERNAL_ERROR: i32 = 70;

/// Makes a panic on any thread end the process with exit code 70, so that a script cannot mistake
/// a bug for an answer. `report` prints the message, and must not panic itself.
pub fn exit_70_on_panic(report: fn(&str)) {
    std::panic::set_hook(Box::new(move |panic| {
        report(&format!("this is a bug: {panic}"));
        std::process::exit(INTERNAL_ERROR);
    }));
}
