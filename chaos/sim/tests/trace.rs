//! Tests of the event trace of a run.

use sim::{Keep, Plan, Profile, Report, Run};

fn traced(plan: &Plan, slice_us: u64) -> (Vec<String>, Report) {
    let mut run = Run::new(plan);
    run.keep_events(Keep::All);
    loop {
        if let Some(report) = run.advance(slice_us).unwrap_or_else(|failure| panic!("{failure}")) {
            return (run.take_events(), report);
        }
    }
}

#[test]
fn a_trace_does_not_change_the_run() {
    let plan = Plan::draw(5, 3, Profile::Default);
    let unseen = sim::run(&plan).unwrap_or_else(|failure| panic!("{failure}"));
    let (events, seen) = traced(&plan, u64::MAX);
    assert_eq!(unseen, seen);
    // The number of slices does not matter either.
    let (in_slices, seen) = traced(&plan, 70_001);
    assert_eq!((unseen, events), (seen, in_slices));
}

#[test]
fn a_trace_lists_events_in_time_order_and_formats_terms_and_indexes_like_the_server_logs() {
    let (events, _) = traced(&Plan::calm(1, 3), u64::MAX);
    let has = |words: &str| {
        assert!(
            events.iter().any(|line| line.contains(words)),
            "nothing says {words:?} in\n{}",
            events[..200].join("\n")
        )
    };
    has("n1 starts, incarnation 1");
    has("n1 is connected to n2: Control");
    has("append t1 after i1/t0: i2/t1 i3/t1 i4/t1 i5/t1, commit i1");
    has("accepted t1 to i5");
    has(" leader i6/t1, t1, commit i5, applied i5");
    has("all faults are over");
    let times: Vec<f64> = events
        .iter()
        .map(|line| line.split_whitespace().next().unwrap().parse().expect("seconds"))
        .collect();
    assert!(times.is_sorted());
}

#[test]
fn only_the_requested_number_of_last_events_is_kept() {
    let mut run = Run::new(&Plan::calm(1, 3));
    run.keep_events(Keep::Last(10));
    run.advance(1_000_000).unwrap_or_else(|failure| panic!("{failure}"));
    assert_eq!(run.take_events().len(), 10);
    assert_eq!(run.take_events().len(), 0);
}

#[test]
#[ignore = "full tier"]
fn recording_a_run_for_the_player_does_not_change_it() {
    for seed in 1..=3 {
        let plan = sim::Plan::draw(seed, 3, sim::Profile::default());
        let mut recorded = sim::Run::new(&plan);
        recorded.record();
        assert_eq!(recorded.finish(), sim::Run::new(&plan).finish());
    }
}
