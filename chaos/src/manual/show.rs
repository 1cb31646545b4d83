//! Turns the JSON descriptions of faults and of a cluster's status into text for the terminal.

use std::fmt::Write as _;

use serde_json::Value;

/// Formats a cluster's status as a table of nodes, followed by a line per active fault.
pub(super) fn status(status: &Value) -> String {
    let mut rows =
        vec![["NODE", "PROCESS", "ROLE", "TERM", "APPLIED", "PID", "CLIENTS AT"].map(String::from)];
    for node in list(&status["nodes"]) {
        let process = match word(&node["ended"]).as_str() {
            "-" => word(&node["process"]),
            ended => format!("ended: {ended}"),
        };
        let field = |name: &str| word(&node[name]);
        rows.push([
            field("name"),
            process,
            field("role"),
            field("term"),
            field("applied_index"),
            field("pid"),
            field("client_addr"),
        ]);
    }
    let mut text = cli::table(&rows);
    let _ = writeln!(text, "{}", word(&status["headline"]));
    for fault in list(&status["faults"]) {
        let ends = fault["ends_in_ms"]
            .as_u64()
            .map_or_else(String::new, |ms| format!(", {} left", seconds(ms)));
        let since = seconds(fault["for_ms"].as_u64().unwrap_or(0));
        let so_far = effect(&fault["effect"]).unwrap_or("nothing yet".into());
        let _ = writeln!(
            text,
            "fault {}: {} ({}) for {since}{ends}: {so_far}",
            word(&fault["id"]),
            word(&fault["fault"]),
            names(fault)
        );
    }
    text
}

/// Formats a fault that was just injected, with its effect if it is already over.
pub(super) fn injected(fault: &Value) -> String {
    let over = if fault["over"].is_object() {
        format!(", done: {}", whole_effect(&fault["over"]))
    } else {
        String::new()
    };
    let cut = fault["cut"].as_str().map_or(String::new(), |cut| format!(": {cut}"));
    format!("fault {}: {} ({}){cut}{over}", word(&fault["id"]), word(&fault["fault"]), names(fault))
}

/// Formats a healed fault with its effect.
pub(super) fn healed(fault: &Value) -> String {
    format!(
        "healed {}: {} ({}): {}",
        word(&fault["id"]),
        word(&fault["fault"]),
        names(fault),
        whole_effect(&fault["effect"])
    )
}

fn whole_effect(done: &Value) -> String {
    effect(done).unwrap_or("it had no effect".into())
}

/// Formats the counters of an effect, or returns `None` if it has none.
fn effect(effect: &Value) -> Option<String> {
    let figures: Vec<String> = effect
        .as_object()
        .into_iter()
        .flatten()
        .map(|(name, figure)| format!("{name} {figure}"))
        .collect();
    (!figures.is_empty()).then(|| figures.join(", "))
}

fn names(fault: &Value) -> String {
    list(&fault["targets"]).iter().map(word).collect::<Vec<_>>().join(", ")
}

fn list(value: &Value) -> &[Value] {
    value.as_array().map(Vec::as_slice).unwrap_or_default()
}

/// Formats a JSON value for display: a string without quotes, and null as a dash.
fn word(value: &Value) -> String {
    match value {
        Value::Null => "-".into(),
        Value::String(text) => text.clone(),
        other => other.to_string(),
    }
}

fn seconds(ms: u64) -> String {
    format!("{}.{} s", ms / 1000, ms % 1000 / 100)
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn status_shows_a_table_of_nodes_and_a_line_per_fault() {
        let shown = status(&json!({
            "nodes": [
                {"name": "n1", "process": "running", "role": "leader", "term": 3,
                 "applied_index": 12, "pid": 7, "client_addr": "10.117.0.1:7117"},
                {
                    "name": "n2",
                    "process": "ended",
                    "ended": "exit code 65",
                    "client_addr": "10.117.0.2:7117"
                },
            ],
            "headline": "degraded: 1/2 voters",
            "faults": [
                {
                    "id": 4,
                    "fault": "pause leader",
                    "targets": ["n1"],
                    "for_ms": 1234,
                    "ends_in_ms": 500,
                    "effect": {"stopped_ms": 1230}
                },
                {"id": 5, "fault": "loss 1% n2", "targets": ["n2"], "for_ms": 200, "effect": {}},
            ],
        }));
        let expected = "NODE  PROCESS              ROLE    TERM  APPLIED  PID  CLIENTS AT\nn1    \
                        running              leader  3     12       7    10.117.0.1:7117\nn2    \
                        ended: exit code 65  -       -     -        -    \
                        10.117.0.2:7117\ndegraded: 1/2 voters\nfault 4: pause leader (n1) for 1.2 \
                        s, 0.5 s left: stopped_ms 1230\nfault 5: loss 1% n2 (n2) for 0.2 s: \
                        nothing yet\n";
        assert_eq!(shown, expected);
    }

    #[test]
    fn a_fault_without_an_effect_is_reported_as_such() {
        let fault =
            json!({"id": 1, "fault": "loss 10% all", "targets": ["n1", "n2"], "effect": {}});
        assert_eq!(healed(&fault), "healed 1: loss 10% all (n1, n2): it had no effect");
        let fault = json!(
            {"id": 2, "fault": "restart n1", "targets": ["n1"], "over": {"killed": 1, "down_ms": 9}}
        );
        assert_eq!(injected(&fault), "fault 2: restart n1 (n1), done: down_ms 9, killed 1");
    }
}
