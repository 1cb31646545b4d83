//! Latency and rate over time, as SVG. The page lays the bands of faults over them, so both must
//! agree on the place of the axis: from 7% to 98% of the width.

use anyhow::Result;
use plotters::coord::types::RangedCoordf64;
use plotters::prelude::*;

use super::html::{Bar, unit};
use super::timeline::{End, Timeline, latencies, percentile};

const SIZE: (u32, u32) = (1000, 170);
const LEFT: u32 = 70;
const RIGHT: u32 = 20;
/// The number of equal intervals into which a plot's time axis is divided. Each gets five pixels.
const BUCKETS: u64 = 182;

// Readable on a light and on a dark ground.
const GREY: RGBColor = RGBColor(0x80, 0x88, 0x94);
const OK: RGBColor = RGBColor(0x3b, 0x82, 0xf6);
const FAILED: RGBColor = RGBColor(0xe5, 0x48, 0x4d);
const UNKNOWN: RGBColor = RGBColor(0xa8, 0x55, 0xf7);

type Chart<'a, 'b> = ChartContext<'a, SVGBackend<'b>, Cartesian2d<RangedCoordf64, RangedCoordf64>>;

/// The latencies in one time bucket, as decimal logarithms of nanoseconds.
struct Point {
    /// The index of this point's interval on the time axis.
    at: f64,
    median: f64,
    p99: f64,
    max: f64,
}

/// Plots latency over time as SVG. Each bucket shows the median, a bar up to the 99th percentile,
/// and the maximum.
pub(super) fn latency(timeline: &Timeline) -> Result<String> {
    let mut points = Vec::new();
    for (calls, at) in timeline.buckets(BUCKETS).zip(0..) {
        let sorted = latencies(calls);
        let log = |percent| percentile(&sorted, percent).map(|ns| (ns.max(1) as f64).log10());
        if let [Some(median), Some(p99), Some(max)] = [50, 99, 100].map(log) {
            points.push(Point { at: f64::from(at), median, p99, max });
        }
    }
    // The axis starts at a power of ten, by default 1 ms, and spans at least three of them.
    let low = points.iter().map(|point| point.median).reduce(f64::min).unwrap_or(6.0).floor();
    let high = points.iter().map(|point| point.max + 0.2).fold(low + 3.0, f64::max);
    let label = |log: &f64| {
        let ns = 10f64.powf(*log).round();
        let (name, unit_ns) = unit(ns);
        format!("{} {name}", ns / unit_ns)
    };
    plot(timeline, low..high, &label, |chart, step| {
        let x = |at: f64| (at + 0.5) * step;
        chart.draw_series(points.iter().map(|&Point { at, median, p99, .. }| {
            PathElement::new([(x(at), median), (x(at), p99)], OK.mix(0.3).stroke_width(4))
        }))?;
        chart.draw_series(
            points
                .iter()
                .map(|&Point { at, max, .. }| Circle::new((x(at), max), 2, GREY.mix(0.7).filled())),
        )?;
        chart.draw_series(
            points
                .iter()
                .map(|&Point { at, median, .. }| Circle::new((x(at), median), 2, OK.filled())),
        )?;
        Ok(())
    })
}

/// Plots operations per second as SVG, stacked by outcome.
pub(super) fn rate(timeline: &Timeline) -> Result<String> {
    let per_second = |count: usize| count as f64 * BUCKETS as f64 * 1e9 / timeline.len_ns as f64;
    // The final reads come in a burst, which must not flatten all the rest.
    let load =
        timeline.buckets(BUCKETS).map(|calls| calls.iter().filter(|call| call.is_load).count());
    let limit = 1.05 * per_second(load.fold(1, usize::max));
    let label = |rate: &f64| match rate {
        1e6.. => format!("{rate:.1e}"),
        ..10.0 => format!("{}", (rate * 1e3).round() / 1e3),
        _ => format!("{rate:.0}"),
    };
    plot(timeline, 0.0..limit, &label, |chart, step| {
        for (calls, at) in timeline.buckets(BUCKETS).zip(0..) {
            let x = (f64::from(at) + 0.5) * step;
            let mut base = 0.0;
            for (end, colour) in [(End::Ok, OK), (End::Failed, FAILED), (End::Unknown, UNKNOWN)] {
                let top = limit.min(base + per_second(end.count(calls)));
                if top > base {
                    chart.draw_series([PathElement::new(
                        [(x, base), (x, top)],
                        colour.stroke_width(4),
                    )])?;
                }
                base = top;
            }
        }
        Ok(())
    })
}

/// Returns a marker for each time bucket with failed or unknown operations, which may be too few to
/// show in the plot of the rate.
pub(super) fn errors(timeline: &Timeline) -> Vec<Bar> {
    let width = 100.0 / BUCKETS as f64;
    let marks = timeline.buckets(BUCKETS).zip(0..).filter_map(|(calls, at)| {
        let failed = End::Failed.count(calls);
        let unknown = End::Unknown.count(calls);
        (failed + unknown > 0).then(|| Bar {
            left: f64::from(at) * width,
            width,
            class: if unknown > failed { "unknown" } else { "failed" },
            title: format!("{failed} failed, {unknown} unknown"),
            ..Bar::default()
        })
    });
    marks.collect()
}

/// Draws the axes of a plot, lets `draw` add the data, and returns the SVG. `draw` gets the width
/// of a bucket on the axis of time.
fn plot(
    timeline: &Timeline,
    y: std::ops::Range<f64>,
    label: &dyn Fn(&f64) -> String,
    draw: impl FnOnce(&mut Chart<'_, '_>, f64) -> Result<()>,
) -> Result<String> {
    let (name, unit_ns) = unit(timeline.len_ns as f64);
    let len = timeline.len_ns as f64 / unit_ns;
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        let mut chart = ChartBuilder::on(&area)
            .margin_top(8)
            .margin_right(RIGHT)
            .x_label_area_size(24)
            .y_label_area_size(LEFT)
            .build_cartesian_2d(0.0..len, y)?;
        chart
            .configure_mesh()
            .disable_x_mesh()
            .max_light_lines(0)
            .bold_line_style(GREY.mix(0.2))
            .axis_style(GREY.mix(0.5))
            .label_style(("sans-serif", 14, &GREY))
            .x_labels(14)
            .x_label_formatter(&|at| format!("{} {name}", (at * 1e3).round() / 1e3))
            .y_labels(5)
            .y_label_formatter(label)
            .draw()?;
        draw(&mut chart, len / BUCKETS as f64)?;
        area.present()?;
    }
    Ok(svg)
}
