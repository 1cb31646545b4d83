//! `kvnode` of a later version: it supports one more level. Only tests of upgrades use it.

fn main() -> std::process::ExitCode {
    kvnode::main()
}
