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

/// Returns the playback data that a story's HTML page embeds as the constant `recording`.
fn recording(page: &str) -> Value {
    let line = page.lines().find_map(|line| line.strip_prefix("const recording = ")).unwrap();
    line.trim_end_matches(';').parse().unwrap()
}

/// Returns the `href` values of all links in an HTML page.
fn links(page: &str) -> Vec<&str> {
    page.split("href=\"").skip(1).map(|rest| rest.split('"').next().unwrap()).collect()
}

#[test]
fn all_stories_are_linked_have_short_captions_and_show_errors_only_in_their_broken_variants() {
    let dir = unique::directory();
    let list = chaos(dir.path(), "story", 0);
    assert!(chaos(dir.path(), "story all", 0).ends_with("\nstories/index.html\n"));
    let read = |file: &str| std::fs::read_to_string(dir.path().join("stories").join(file)).unwrap();
    let mut files = Vec::new();
    for (place, sim::Story { name, flaw, .. }) in sim::STORIES.iter().enumerate() {
        assert!(list.contains(name));
        assert!(include_str!("../../docs/testing/stories.md").contains(&format!("| `{name}` |")));
        for suffix in [""].into_iter().chain(flaw.map(|_| "-broken")) {
            let file = format!("{name}{suffix}.html");
            let page = read(&file);
            assert_eq!(page.contains(r#""is_wrong":true"#), !suffix.is_empty(), "{file}");
            assert_eq!(page.contains("at most one leader"), file == "saved-vote-broken.html");
            for step in recording(&page)["steps"].as_array().unwrap() {
                let words = step["text"].as_str().unwrap().split(' ').count();
                assert!(words <= 20, "{file}: {step}");
            }
            let next = sim::STORIES.get(place + 1).map_or("index", |next| next.name);
            assert!(links(&page).contains(&&*format!("{next}.html")), "{file}");
            assert!(links(&page).into_iter().all(|link| !read(link).is_empty()));
            files.push(file);
        }
    }
    assert_eq!(links(&read("index.html")), files);
}

#[test]
fn the_page_of_a_single_story_needs_no_other_file() {
    let dir = unique::directory();
    chaos(dir.path(), "story retry --broken", 0);
    let page = std::fs::read_to_string(dir.path().join("retry-broken.html")).unwrap();
    assert!(page.contains(r#""is_wrong":true"#));
    assert!(["src=", "href=", "url("].iter().all(|outside| !page.contains(outside)));
}

#[test]
fn the_animation_in_the_readme_has_the_present_captions_of_the_first_story() {
    let dir = unique::directory();
    chaos(dir.path(), &format!("story {} --out page", sim::STORIES[0].name), 0);
    let page = std::fs::read_to_string(dir.path().join("page")).unwrap();
    let animation = include_str!("../../docs/testing/story.svg");
    for step in recording(&page)["steps"].as_array().unwrap() {
        let caption = step["text"].as_str().unwrap();
        assert!(animation.contains(caption), "run `cargo xtask pictures`: it lacks {caption:?}");
    }
    assert!(animation.len() < 500_000 && !animation.contains("<script"));
}

#[test]
fn the_player_shows_next_index_and_match_index_and_is_legible_on_a_phone() {
    if host::lacks(
        "browser",
        "the_player_shows_next_index_and_match_index_and_is_legible_on_a_phone",
    ) {
        return;
    }
    let dir = unique::directory();
    chaos(dir.path(), "story replication", 0);
    let mut browser = open(dir.path(), "replication.html");
    // The positions of the markers of n2 and n3, relative to the new entry.
    let markers = "[...document.querySelectorAll('.marker')]
        .map(it => it.firstChild.textContent.match(/(\\w+Index) .* is (\\d+)/))
        .map(([, name, index]) => `${name} ${index - steps[1].focus}`)
        .join(', ')";
    browser.shows(&["Step 1 of"]);
    assert_eq!(browser.evaluate(markers), "matchIndex -1, nextIndex 0, matchIndex -1, nextIndex 0");
    browser.evaluate("location.hash = 6");
    browser.shows(&["Step 6 of", "AppendEntries: term 1, prevLogIndex", "success true"]);
    assert_eq!(browser.evaluate(markers), "matchIndex 0, nextIndex 1, matchIndex -1, nextIndex 1");
    browser.evaluate("location.hash = 8");
    let commit = format!("leaderCommit {}", browser.evaluate("steps[1].focus"));
    browser.shows(&["Step 8 of", &commit]);

    browser.evaluate("document.body.style.width = '390px'; stage.style.display = 'block'; draw()");
    let entry = browser.evaluate("document.querySelector('.entry').getBoundingClientRect().width");
    assert!(entry.as_f64().unwrap() > 45.0, "an entry is {entry} pixels wide");
}

#[test]
fn the_error_for_an_invalid_story_or_option_suggests_valid_ones() {
    let dir = unique::directory();
    assert!(chaos(dir.path(), "story figure8", 64).contains("similar value exists: 'figure-8'"));
    assert!(chaos(dir.path(), "story election --broken", 64).contains("retry, stale-leader"));
    assert!(chaos(dir.path(), "story all --broken", 64).contains("retry, stale-leader"));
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
    browser.shows(&["Step 1 of 18"]);
    browser.press("ArrowRight").shows(&["Step 2 of 18", "Play"]);
    browser.press("ArrowRight").shows(&["Step 3 of 18", "2 of 5", "Play"]);
    browser.press("End").shows(&["Step 18 of 18", "unknown"]);
    assert_eq!(browser.evaluate("next.disabled && !back.disabled"), true);
    assert_eq!(copies(&mut browser, ".entry"), 0);
    for _ in 0..6 {
        browser.press("ArrowLeft");
    }
    browser.click("Back").shows(&["Step 11 of 18", "3 of 5"]);
    assert_eq!([".entry", ".committed"].map(|class| copies(&mut browser, class)), [3, 0]);
    browser.enter("slider", "0").evaluate("slider.dispatchEvent(new Event('input'))");
    browser.shows(&["Step 1 of 18"]);
    browser.enter("speed", "0.3").press(" ").shows(&["Pause"]);
    browser.press(" ").shows(&["Play"]);
    browser.enter("speed", "30").click("Play").shows(&["Step 18 of 18", "Play"]);
}

#[test]
fn the_documented_simulation_shows_an_election_and_a_log_repair() {
    if host::lacks("browser", "the_documented_simulation_shows_an_election_and_a_log_repair") {
        return;
    }
    let dir = unique::directory();
    let docs = include_str!("../../docs/testing/simulation.md");
    let command = docs.lines().find(|line| line.ends_with("--out watch")).unwrap();
    let said = chaos(dir.path(), command.trim_start_matches("chaos "), 0);
    let requests = said.split("\nrequests ").nth(1).unwrap().split(',').next().unwrap();
    let steps = ["is elected leader of term 2", "replaces them with the leader's"];
    let mut browser = open(dir.path(), "watch/report.html");
    browser.shows(&["Step 1 of", &format!("Clients finished {requests} requests")]);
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
