//! Checks that each test case of the Raft teaching labs (`tests/lab-cases.tsv`) is covered, and
//! runs the cases that need real nodes.

use std::collections::BTreeSet;
use std::process::Command;

use anyhow::{Result, ensure};

use crate::{read, shell, target_dir, tidy, workspace};

const TABLE: &str = "tests/lab-cases.tsv";
const KINDS: [&str; 3] = ["unit", "simulation", "real"];

/// Runs the test cases of the Raft teaching labs on real nodes. Their output directory is kept only
/// after a failure.
pub(crate) fn run(seed: u64) -> Result<()> {
    let built = workspace::build("release", &["kvnode", "chaos"])?;
    let out = target_dir().join(format!("labs-{seed}"));
    let mut chaos = Command::new(built.join("chaos"));
    chaos.args(["lab", &format!("--seed={seed}"), "--out"]).arg(&out);
    shell::run(chaos.args(real_ids()))?;
    Ok(std::fs::remove_dir_all(out)?)
}

pub(crate) fn check() -> Result<()> {
    let wrong = findings(&read(TABLE)?, &test_names()?);
    ensure!(wrong.is_empty(), "{TABLE}:\n{}", wrong.join("\n"));
    let all = all_ids().count();
    let left_out = left_out_ids().count();
    let tested = all - left_out;
    let real = real_ids().count();
    println!("labs: {all} cases, {tested} of them tested, {real} as scenarios for real nodes");
    Ok(())
}

/// Returns a message for each mistake in the table that maps the cases of the Raft teaching labs to
/// our tests, such as a missing case or an unknown test.
fn findings(table: &str, known_tests: &BTreeSet<String>) -> Vec<String> {
    let mut wrong = Vec::new();
    let mut missing = BTreeSet::from_iter(all_ids());
    for line in table.lines().skip(1) {
        let [id, _, _, _, _, tests, scenario, note] = Vec::from_iter(line.split('\t'))[..] else {
            wrong.push(format!("not the eight fields of the first line: {line}"));
            continue;
        };
        let mut require = |holds: bool, otherwise: &str| {
            if !holds {
                wrong.push(format!("{id}: {otherwise}"));
            }
        };
        require(missing.remove(id), "no such case, or twice in the table");
        for test in tests.split(' ').filter(|test| *test != "-") {
            let (kind, name) = test.split_once(':').unwrap_or_default();
            require(
                KINDS.contains(&kind) && known_tests.contains(name),
                &format!("no test {test}"),
            );
        }
        let is_it = |other: String| other == id;
        if simulated_ids().any(is_it) {
            require(tests.contains("simulation:"), "must be tested in simulation");
        }
        if real_ids().any(is_it) {
            require(scenario != "-", "must have a scenario for real nodes");
        } else if left_out_ids().any(is_it) {
            require(note != "-", "the note must say why it is left out");
        } else {
            require(tests != "-", "must have a test");
        }
    }
    wrong.extend(missing.iter().map(|id| format!("{id}: missing from the table")));
    wrong
}

/// Returns the names of all functions marked `#[test]` in the workspace.
fn test_names() -> Result<BTreeSet<String>> {
    let mut names = BTreeSet::new();
    for (_, text) in tidy::sources()? {
        collect_test_names(&text, &mut names);
    }
    Ok(names)
}

fn collect_test_names(text: &str, names: &mut BTreeSet<String>) {
    let mut marked = false;
    for line in text.lines().map(str::trim) {
        if line == "#[test]" {
            marked = true;
        } else if let Some(rest) = line.strip_prefix("fn ") {
            if marked && let Some(name) = rest.split(['(', '<']).next() {
                names.insert(name.to_owned());
            }
            marked = false;
        } else if !line.starts_with("#[") && !line.starts_with("//") {
            marked = false;
        }
    }
}

fn ids(
    family: &'static str,
    numbers: std::ops::RangeInclusive<u32>,
) -> impl Iterator<Item = String> {
    numbers.map(move |number| format!("{family}{number}"))
}

/// Returns the ids of all test cases of the teaching labs.
fn all_ids() -> impl Iterator<Item = String> {
    let families = [
        ("R-A", 3),
        ("R-B", 10),
        ("R-C", 8),
        ("R-D", 7),
        ("K-A", 14),
        ("K-B", 9),
        ("K-X", 2),
        ("M-R", 8),
        ("M-K", 22),
        ("M-L", 4),
        ("T-", 79),
        ("T-B", 11),
        ("T-C", 6),
        ("T-N", 32),
    ];
    families.into_iter().flat_map(|(family, count)| ids(family, 1..=count))
}

/// Returns the ids of the teaching labs' test cases that must run in the simulator with the labs'
/// own parameters, in addition to other tests.
fn simulated_ids() -> impl Iterator<Item = String> {
    let raft = [("R-A", 3), ("R-B", 10), ("R-C", 8), ("R-D", 7)];
    let clients = [("K-A", 14), ("K-B", 9), ("M-R", 8), ("M-K", 22), ("T-B", 11), ("T-C", 6)];
    raft.into_iter().chain(clients).flat_map(|(family, count)| ids(family, 1..=count))
}

/// Returns the ids of the Raft teaching labs' test cases that do not apply to kvraft.
fn left_out_ids() -> impl Iterator<Item = String> {
    ids("K-X", 1..=2).chain(ids("T-", 66..=66)).chain(ids("T-N", 26..=32))
}

/// Returns the ids of the teaching labs' test cases that `chaos lab` must run on real nodes.
fn real_ids() -> impl Iterator<Item = String> {
    [("K-A", 14), ("K-B", 9), ("M-R", 8), ("M-K", 22), ("M-L", 4)]
        .into_iter()
        .flat_map(|(family, count)| ids(family, 1..=count))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_of_teaching_lab_cases_passes_its_check_only_while_it_is_complete() {
        let table = read(TABLE).expect("the table");
        let tests = test_names().expect("the sources");
        assert_eq!(findings(&table, &tests), [""; 0]);
        for (from, to, finding) in [
            (
                "k_a1_appends_of_one_client_apply_once_without_faults",
                "gone",
                "K-A1: no test simulation:gone",
            ),
            (
                "simulation:k_a1_appends_of_one_client_apply_once_without_faults",
                "-",
                "K-A1: must be tested in simulation",
            ),
            ("workload='append' clients=1", "-", "K-A1: must have a scenario for real nodes"),
            ("unit:t04_a_fresh_node_is_a_follower", "-", "T-4: must have a test"),
            ("R-A2\t", "R-A1\t", "R-A2: missing from the table"),
        ] {
            let found = findings(&table.replacen(from, to, 1), &tests);
            assert!(found.iter().any(|found| found == finding), "{found:?}");
        }
    }

    #[test]
    fn only_functions_with_the_test_attribute_are_collected() {
        let mut names = BTreeSet::new();
        let text = "#[test]\n#[expect(x)]\n// why\nfn one() {}\nfn helper() {}\n#[test]\n\nfn \
                    two() {}\n#[test]\nuse x;\nfn three() {}";
        collect_test_names(text, &mut names);
        assert_eq!(names.into_iter().collect::<Vec<_>>(), ["one"]);
    }

    #[test]
    fn teaching_lab_case_ids_are_unique_and_their_sublists_name_only_known_cases() {
        let all: Vec<String> = all_ids().collect();
        let distinct: BTreeSet<&String> = all.iter().collect();
        assert_eq!((all.len(), distinct.len()), (28 + 25 + 34 + 79 + 17 + 32, all.len()));
        assert!(simulated_ids().chain(real_ids()).all(|id| distinct.contains(&id)));
    }
}
