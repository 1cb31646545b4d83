//! Tests `chaos story`, and its player in a real browser.

use std::path::Path;
use std::process::Command;

use serde_json::{Value, json};
use tests::browser::Browser;
use tests::{CommandOutput, host, unique};

fn chaos(dir: &Path, args: &str, code: i32) -> String {
    let mut command = Command::new(env!("CARGO_BIN_EXE_chaos"));
    command.args(args.split(' ')).current_dir(dir);
    let output = CommandOutput::run(command, b"");
    let output = output.expect_code(code);
    String::from_utf8_lossy(&output.stdout).into_owned() + &output.stderr
}

fn open(dir: &Path, page: &str) -> Browser {
    Browser::open(&format!("file://{}", dir.join(page).display()), dir)
}

#[test]
fn every_story_page_animating_raft_shows_a_violation_only_with_the_broken_option() {
    let dir = unique::directory();
    let list = chaos(dir.path(), "story", 0);
    for sim::Story { name, flaw, .. } in sim::STORIES {
        assert!(list.contains(name));
        assert!(include_str!("../../docs/testing/stories.md").contains(&format!("| `{name}` |")));
        for option in [""].into_iter().chain(flaw.map(|_| " --broken")) {
            chaos(dir.path(), &format!("story {name} --out page{option}"), 0);
            let page = std::fs::read_to_string(dir.path().join("page")).unwrap();
            assert_eq!(page.contains(r#""is_wrong":true"#), !option.is_empty(), "{name}");
            let has_two_leaders = page.contains("at most one leader");
            assert_eq!(has_two_leaders, (name, option) == ("saved-vote", " --broken"));
            assert!(["src=", "href=", "url("].iter().all(|outside| !page.contains(outside)));
        }
    }
}

#[test]
fn the_error_for_an_invalid_story_or_option_suggests_valid_ones() {
    let dir = unique::directory();
    assert!(chaos(dir.path(), "story figure8", 64).contains("similar value exists: 'figure-8'"));
    assert!(chaos(dir.path(), "story election --broken", 64).contains("retry, stale-leader"));
    assert!(chaos(dir.path(), "story retry --out no/where", 74).contains("no/where"));
}

#[test]
fn the_story_player_responds_to_keys_buttons_and_the_slider() {
    if host::lacks("browser", "the_story_player_responds_to_keys_buttons_and_the_slider") {
        return;
    }
    let dir = unique::directory();
    chaos(dir.path(), "story figure-8", 0);
    let mut browser = open(dir.path(), "figure-8.html");
    let copies = |browser: &mut Browser, class: &str| {
        browser.evaluate(&format!(
            "[...document.querySelectorAll('{class} .label')]
                .filter(it => it.textContent === 'x=B').length"
        ))
    };
    browser.shows(&["Step 1 of 8"]);
    browser.press("ArrowRight").shows(&["Step 2 of 8", "2 of 5", "Play"]);
    browser.press("End").shows(&["Step 8 of 8", "unknown"]);
    assert_eq!(copies(&mut browser, ".entry"), 0);
    browser.press("ArrowLeft").press("ArrowLeft").click("Back").shows(&["Step 5 of 8", "3 of 5"]);
    assert_eq!([".entry", ".committed"].map(|class| copies(&mut browser, class)), [3, 0]);
    browser.enter("slider", "0").evaluate("slider.dispatchEvent(new Event('input'))");
    browser.shows(&["Step 1 of 8"]);
    browser.enter("speed", "0.3").press(" ").shows(&["Pause"]);
    browser.press(" ").shows(&["Play"]);
    browser.enter("speed", "30").click("Play").shows(&["Step 8 of 8", "Play"]);
}

#[test]
fn the_documented_simulation_shows_an_election_and_a_log_repair() {
    if host::lacks("browser", "the_documented_simulation_shows_an_election_and_a_log_repair") {
        return;
    }
    let dir = unique::directory();
    let docs = include_str!("../../docs/testing/simulation.md");
    let command = docs.lines().find(|line| line.ends_with("--out watch")).unwrap();
    chaos(dir.path(), command.trim_start_matches("chaos "), 0);
    let steps = ["is elected leader of term 2", "replaces them with the leader's"];
    let mut browser = open(dir.path(), "watch/report.html");
    browser.shows(&["Step 1 of"]);
    browser.evaluate("document.querySelector('#player details').open = true");
    browser.shows(&steps);
}

#[test]
fn the_player_truncates_a_long_simulation_with_a_note_and_escapes_html() {
    const MARKUP: &str = "</script><img src=x>";
    if host::lacks("browser", "the_player_truncates_a_long_simulation_with_a_note_and_escapes_html")
    {
        return;
    }
    let dir = unique::directory();
    chaos(dir.path(), "sim --seed 1 --nodes 7 --profile large --faults none --out .", 0);
    let path = dir.path().join("recording.json");
    let mut playback: Value = std::fs::read_to_string(&path).unwrap().parse().unwrap();
    for list in ["calls", "flights"] {
        for it in playback[list].as_array_mut().unwrap().iter_mut() {
            it["text"] = json!(MARKUP);
        }
    }
    let entries = playback["entries"].as_object_mut().unwrap();
    for entry in entries.values_mut() {
        *entry = json!([MARKUP, MARKUP]);
    }
    std::fs::write(&path, playback.to_string()).unwrap();
    chaos(dir.path(), "report .", 0);
    assert!(dir.path().join("report.html").metadata().unwrap().len() < 8 << 20);
    let mut browser = open(dir.path(), "report.html");
    browser.shows(&["the player leaves out its first", "Step 1 of"]);
    browser.press("End").shows(&["The run ends.", MARKUP]);
    assert_eq!(browser.evaluate("document.images.length"), 0);
}
