//! The systemd unit that ships with the program.

use std::process::Command;

#[test]
fn every_flag_and_variable_in_the_systemd_unit_is_an_option_of_kvnode_run() {
    let unit = include_str!("../../packaging/systemd/kvnode@.service");
    let help = Command::new(env!("CARGO_BIN_EXE_kvnode")).args(["run", "--help"]).output().unwrap();
    let help = String::from_utf8(help.stdout).unwrap();
    let start = unit.lines().find_map(|line| line.strip_prefix("ExecStart=")).unwrap();
    for flag in start.split_whitespace().filter(|word| word.starts_with("--")) {
        assert!(help.contains(flag), "{flag}");
    }
    for variable in unit
        .split(|c: char| !c.is_ascii_uppercase() && c != '_')
        .filter(|word| word.starts_with("KVNODE_"))
    {
        assert!(help.contains(variable), "{variable}");
    }
}
