//! Draws the throughput curves as SVG, on logarithmic axes. The picture has no background, and its
//! colours are readable on light and dark pages.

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

/// Writes an SVG chart of throughput against clients, value size, keys and nodes, with puts on the
/// left and gets on the right.
pub(crate) fn draw(rows: &[Row], path: &Path) -> Result<()> {
    let picture = SVGBackend::new(path, (880, 1000)).into_drawing_area();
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
    area: &DrawingArea<SVGBackend<'_>, Shift>,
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
