//! Draws the benchmark's results as SVG charts. They have no background, and their colours are
//! readable in both light and dark themes.

use std::path::Path;

use anyhow::Result;
use plotters::coord::Shift;
use plotters::prelude::*;

use crate::cluster::Store;
use crate::point::Operation;
use crate::table::{Curve, Row, whole};

const GREY: RGBColor = RGBColor(125, 133, 144);
const COLOURS: [(Store, RGBColor); 4] = [
    (Store::Kvraft, RGBColor(31, 111, 235)),
    (Store::Kvetcd, RGBColor(64, 190, 200)),
    (Store::Etcd, RGBColor(222, 150, 20)),
    (Store::Redis, RGBColor(205, 70, 110)),
];

/// The width of each chart, in pixels.
const WIDTH: u32 = 880;
/// The height of a heading in the summary chart, in pixels.
const HEADING_HEIGHT: u32 = 40;
/// The height of one measurement's bars together with their title, in pixels.
const BARS_HEIGHT: u32 = 116;
/// The vertical distance from one bar to the next, in pixels.
const BAR_STEP: i32 = 20;
/// The distance of the bars from the left edge, in pixels. It leaves space for the stores' names.
const BAR_LEFT: i32 = 160;
const BAR_LEN_MAX: f64 = 190.0;

type Area<'a> = DrawingArea<SVGBackend<'a>, Shift>;

/// Writes the summary chart to `path`: bars for each measurement that the README shows, in two
/// columns.
pub(crate) fn draw_summary(rows: &[Row], path: &Path) -> Result<()> {
    let (rates, costs): (Vec<&Row>, Vec<&Row>) =
        rows.iter().filter(|row| row.in_readme).partition(|row| row.unit.more_is_better());
    let line_count = (rates.len().div_ceil(2) + costs.len().div_ceil(2)) as u32;
    let height = 2 * HEADING_HEIGHT + line_count * BARS_HEIGHT;
    let picture = SVGBackend::new(path, (WIDTH, height)).into_drawing_area();
    let mut rest = picture.clone();
    for (heading, rows) in [("More is better", rates), ("Less is better", costs)] {
        rest.draw_text(heading, &bold_font(20), (0, 8))?;
        (_, rest) = rest.split_vertically(HEADING_HEIGHT);
        for pair in rows.chunks(2) {
            for (area, row) in rest.split_evenly((1, 2)).iter().zip(pair) {
                bars(area, row)?;
            }
            (_, rest) = rest.split_vertically(BARS_HEIGHT);
        }
    }
    Ok(picture.present()?)
}

/// Draws the name of `row`, and below it a bar for each store. The scale is linear, and starts at
/// zero.
fn bars(area: &Area<'_>, row: &Row) -> Result<()> {
    area.draw_text(&row.name, &bold_font(17), (0, 0))?;
    let largest = COLOURS.iter().filter_map(|(store, _)| row.median(*store)).fold(0.0, f64::max);
    let mut top = 0;
    for (store, colour) in COLOURS {
        top += BAR_STEP;
        area.draw_text(store.name(), &font(), (0, top + 2))?;
        let mut right = BAR_LEFT;
        if let Some(median) = row.median(store) {
            right += (median / largest * BAR_LEN_MAX).ceil() as i32;
            let corners = [(BAR_LEFT, top), (right, top + BAR_STEP - 5)];
            area.draw(&Rectangle::new(corners, colour.filled()))?;
        }
        area.draw_text(&row.cell(store), &font(), (right + 6, top + 2))?;
    }
    Ok(())
}

/// Writes a chart of throughput against clients, value size, keys and nodes, on logarithmic axes,
/// with puts on the left and gets on the right.
pub(crate) fn draw_growth(rows: &[Row], path: &Path) -> Result<()> {
    let picture = SVGBackend::new(path, (WIDTH, 1000)).into_drawing_area();
    let (legend, panels) = picture.split_vertically(40);
    let mut x = 170;
    for (store, colour) in COLOURS {
        legend.draw(&PathElement::new([(x, 20), (x + 24, 20)], colour.stroke_width(3)))?;
        legend.draw_text(store.name(), &font(), (x + 30, 14))?;
        x += 80 + 7 * store.name().len() as i32;
    }
    let curves = [Curve::Clients, Curve::Values, Curve::Keys, Curve::Nodes];
    for (curve, areas) in curves.into_iter().zip(panels.split_evenly((4, 2)).chunks(2)) {
        panel(&areas[0], rows, curve, Operation::Put, "puts per second")?;
        panel(&areas[1], rows, curve, Operation::Get, "gets per second")?;
    }
    Ok(picture.present()?)
}

fn panel(
    area: &Area<'_>,
    rows: &[Row],
    curve: Curve,
    operation: Operation,
    title: &str,
) -> Result<()> {
    let rows = Vec::from_iter(rows.iter().filter_map(|row| {
        let place =
            row.place.filter(|place| place.curve == curve && place.operation == operation)?;
        Some((f64::from(place.x), row))
    }));
    let [(first, _), .., (last, _)] = rows[..] else { return Ok(()) };
    let points =
        |store| rows.iter().filter_map(move |(x, row)| Some((*x, row.median(store)?.max(1.0))));
    let powers =
        COLOURS.iter().flat_map(|(store, _)| points(*store)).map(|(_, y)| y.log10() as i32);
    let low = powers.clone().min().unwrap_or(0);
    let high = powers.max().unwrap_or(0) + 1;
    let lines = Vec::from_iter((low..=high).map(|power| 10_f64.powi(power)));
    let x_axis = (first..last).log_scale().with_key_points(rows.iter().map(|(x, _)| *x).collect());
    let y_axis = (lines[0]..lines[lines.len() - 1]).log_scale().with_key_points(lines);
    let mut builder = ChartBuilder::on(area);
    builder.margin(12).margin_right(36).x_label_area_size(44).y_label_area_size(88);
    let mut chart = builder.build_cartesian_2d(x_axis, y_axis)?;
    chart
        .configure_mesh()
        .x_desc(curve.to_string())
        .y_desc(title)
        .x_label_formatter(&|x| curve.label(x.round() as u32))
        .y_label_formatter(&|y| whole(y.round() as u64))
        .label_style(font())
        .axis_style(GREY)
        .bold_line_style(GREY.mix(0.35))
        .draw()?;
    for (store, colour) in COLOURS {
        let style = colour.filled().stroke_width(2);
        chart.draw_series(LineSeries::new(points(store), style).point_size(3))?;
    }
    Ok(())
}

fn font() -> TextStyle<'static> {
    ("sans-serif", 17).into_font().color(&GREY)
}

fn bold_font(size: u32) -> TextStyle<'static> {
    ("sans-serif", size, FontStyle::Bold).into_font().color(&GREY)
}
