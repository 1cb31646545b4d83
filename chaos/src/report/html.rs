//! HTML rendering and formatting that reports and stories share.

use minijinja::Environment;
use minijinja::value::Serde;
use serde::Serialize;

use crate::exit::{Exit, Failure};

/// Renders a template, after the common head, into a whole page. Values are escaped unless the
/// template marks them as safe.
pub(crate) fn render(template: &str, values: &serde_json::Value) -> Result<String, Failure> {
    // The extension turns escaping on.
    let template = include_str!("head.html").to_owned() + template;
    let page = Environment::new().render_named_str("page.html", &template, Serde(values));
    page.map_err(|error| Exit::Internal.with_message(error))
}

/// Returns the HTML and the script of an interactive animation of a simulated run, given as a
/// `sim::Playback`. Scripts run only on a page that gets this as its template value `player`.
pub(crate) fn player(playback: &serde_json::Value) -> String {
    // Without a `<`, no text can end the script.
    let json = playback.to_string().replace('<', "\\u003c");
    let markup = include_str!("player.html");
    let script = include_str!("player.js");
    format!("{markup}<script>\nconst recording = {json};\n{script}</script>\n")
}

/// An interval on a horizontal axis, in percent of its width.
#[derive(Default, Serialize)]
pub(super) struct Bar {
    pub(super) left: f64,
    pub(super) width: f64,
    pub(super) label: String,
    /// The tooltip.
    pub(super) title: String,
    pub(super) class: &'static str,
    pub(super) number: usize,
}

/// Spreads bars over as few lanes as possible, so that none covers another.
pub(super) fn lanes(mut bars: Vec<Bar>) -> Vec<Vec<Bar>> {
    bars.sort_by(|a, b| a.left.total_cmp(&b.left));
    let mut lanes: Vec<Vec<Bar>> = Vec::new();
    for bar in bars {
        let is_free = |lane: &&mut Vec<Bar>| {
            lane.last().is_some_and(|last| last.left + last.width <= bar.left)
        };
        match lanes.iter_mut().find(is_free) {
            Some(lane) => lane.push(bar),
            None => lanes.push(vec![bar]),
        }
    }
    lanes
}

/// Returns the name of the unit that suits a time of `ns`, and that unit's length in nanoseconds.
pub(super) fn unit(ns: f64) -> (&'static str, f64) {
    [("s", 1e9), ("ms", 1e6), ("µs", 1e3)]
        .into_iter()
        .find(|(_, unit_ns)| ns >= *unit_ns)
        .unwrap_or(("ns", 1.0))
}

/// Formats a duration with about three digits, such as `1.25 s`, `40.1 ms` or `512 ms`.
pub(super) fn duration(ns: u64) -> String {
    let (name, unit_ns) = unit(ns as f64);
    let value = ns as f64 / unit_ns;
    let decimals =
        if ns < 1000 { 0 } else { usize::from(value < 10.0) + usize::from(value < 100.0) };
    format!("{value:.decimals$} {name}")
}
