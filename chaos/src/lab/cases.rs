//! The cases of `tests/lab-cases.tsv`, and the names by which people look for them.

use std::fmt;

const TABLE: &str = include_str!("../../../tests/lab-cases.tsv");
/// The courses, in order of precedence for names that several of them use.
const COURSES: [&str; 4] = ["2024", "2025", "6.824", "tinykv"];
/// The number of similar names that are suggested for an unknown one.
const SUGGESTIONS: usize = 3;

/// A test case of a Raft course such as MIT 6.5840, read from one row of `tests/lab-cases.tsv`.
pub(super) struct Case {
    pub(super) id: &'static str,
    pub(super) course: &'static str,
    pub(super) part: &'static str,
    /// The name of the test in its course.
    pub(super) name: &'static str,
    pub(super) about: &'static str,
    /// The kvraft tests that cover this lab case, each as its kind (such as simulated or on real
    /// nodes) and its name.
    tests: Vec<(&'static str, &'static str)>,
    /// The settings and faults with which the case runs on real nodes, if it does.
    pub(super) scenario: Option<&'static str>,
    note: &'static str,
}

pub(super) fn all() -> Vec<Case> {
    let case = |line: &'static str| {
        let [id, course, part, name, about, tests, scenario, note] =
            Vec::from_iter(line.split('\t')).try_into().expect("a test reads the table");
        let tests = tests.split(' ').filter_map(|test| test.split_once(':')).collect();
        let scenario = Some(scenario).filter(|words| *words != "-");
        Case { id, course, part, name, about, tests, scenario, note }
    };
    TABLE.lines().skip(1).map(case).collect()
}

/// Returns the lab cases that `name` selects. If other courses use the same name for different
/// cases, their qualified names, such as `tinykv/3A`, are returned too.
///
/// # Errors
///
/// No case has this name. The message suggests similar ones.
pub(super) fn find(name: &str) -> Result<(Vec<Case>, Vec<String>), String> {
    let named = |full: &str| {
        let is_it = |case: &Case| case.names().iter().any(|name| name.eq_ignore_ascii_case(full));
        Vec::from_iter(all().into_iter().filter(is_it))
    };
    let plain = name.trim_start_matches("lab").replacen("project", "tinykv/", 1);
    let plain = plain.trim_start_matches("6.5840/").to_owned();
    let mut meanings = std::iter::once(plain.clone())
        .chain(COURSES.map(|course| format!("{course}/{plain}")))
        .map(|full| (named(&full), full))
        .filter(|(cases, _)| !cases.is_empty());
    let (found, _) = meanings.next().ok_or_else(|| {
        format!(
            "no case {name}: the nearest names are {}. `chaos lab list` has all. The labs on \
             sharding and distributed transactions are left out",
            nearest(name)
        )
    })?;
    let others = meanings.filter(|(cases, _)| cases[0].id != found[0].id);
    let others = others.map(|(_, full)| full).collect();
    Ok((found, others))
}

fn nearest(given: &str) -> String {
    let full: Vec<String> = all().iter().flat_map(Case::names).collect();
    let mut names = Vec::new();
    for name in &full {
        let short = name.split_once('/').filter(|_| !given.contains('/'));
        let name = short.map_or(name.as_str(), |(_, short)| short);
        if !names.contains(&name) {
            names.push(name);
        }
    }
    let given = given.to_lowercase();
    names.sort_by_cached_key(|name| {
        let name = name.to_lowercase();
        (!name.contains(&given), strsim::damerau_levenshtein(&name, &given))
    });
    names[..SUGGESTIONS].join(", ")
}

impl Case {
    /// Returns the names of the case, and of the groups that contain it, such as `2024`, `2024/3`
    /// and `2024/3C`.
    fn names(&self) -> Vec<String> {
        let mut parts = vec![(self.course, self.part.to_owned())];
        if self.course == "2024" {
            // Earlier years had the same tests one lab sooner, and 2025 has kept those of Raft.
            parts.push(("6.824", self.part.replace('3', "2").replace('4', "3")));
            if self.part.starts_with('3') {
                parts.push(("2025", self.part.to_owned()));
            }
        }
        let mut names = vec![self.id.to_owned(), "all".to_owned()];
        for (course, part) in parts {
            names.push(course.to_owned());
            names.extend((1..=part.len()).map(|len| format!("{course}/{}", &part[..len])));
            if self.name != "-" {
                names.push(format!("{course}/{}", self.name.replace(self.part, &part)));
            }
        }
        names
    }

    /// Returns how the case is tested: on real nodes, in simulation, by an ordinary test, or not at
    /// all.
    pub(super) fn tier(&self) -> &'static str {
        match (self.scenario, self.tests.first()) {
            (Some(_), _) => "real nodes",
            (None, Some(("simulation", _))) => "simulation",
            (None, Some(_)) => "test",
            (None, None) => "left out",
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {} ({}): {}", self.id, self.name, self.course, self.about)?;
        if self.tests.is_empty() && self.scenario.is_none() {
            write!(f, "\n  left out: {}", self.note)?;
        }
        self.tests.iter().try_for_each(|(tier, test)| match *tier {
            "simulation" => {
                write!(f, "\n  in simulation: cargo xtask test --full --test labs {test}")
            }
            _ => write!(f, "\n  as a test: cargo xtask test --full {test}"),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lab_cases_are_found_by_id_test_name_or_part_of_a_course() {
        for (name, first, count, others) in [
            ("3A", "R-A1", 3, "6.824/3A tinykv/3A"),
            ("4B", "K-B1", 9, "2025/4B"),
            ("2025/4b", "M-K1", 13, ""),
            ("2025/3D", "R-D1", 7, ""),
            ("4C", "M-R8", 10, ""),
            ("TinyKV/2A", "T-1", 52, ""),
            ("TestFigure83C", "R-C4", 1, ""),
            ("TestFigure82C", "R-C4", 1, ""),
            ("TestPersist32C", "R-C3", 1, ""),
            ("TestBasic4A", "K-A1", 1, "2025/TestBasic4A"),
            ("TestBasic2B", "T-B1", 1, ""),
            ("r-c4", "R-C4", 1, ""),
            ("all", "R-A1", 215, ""),
        ] {
            let (found, also) = find(name).expect(name);
            assert_eq!((found[0].id, found.len(), &*also.join(" ")), (first, count, others));
        }
    }

    #[test]
    fn the_error_for_an_unknown_lab_case_suggests_similar_names() {
        for (name, nearest) in [
            ("TestFigur83C", "TestFigure83C"),
            ("figure8", "TestFigure83C"),
            ("K-Z9", "K-A9, K-B9"),
            ("tinkv/2B", "tinykv/2B"),
        ] {
            let error = find(name).err().expect(name);
            assert!(error.contains(&format!("{name}: the nearest names are {nearest}")), "{error}");
        }
    }
}
