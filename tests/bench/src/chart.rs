//! Curves as SVG, on logarithmic axes. The picture has no background, and its colours are readable
//! on light and dark pages.

use std::path::Path;

use anyhow::Result;
use plotters::prelude::*;

const GREY: RGBColor = RGBColor(125, 133, 144);
const CURVES: [(&str, RGBColor); 2] =
    [("puts", RGBColor(219, 109, 40)), ("gets", RGBColor(47, 129, 247))];

pub(crate) struct Chart {
    pub(crate) title: &'static str,
    /// A place on the axis, with puts and gets per second.
    pub(crate) points: Vec<(u32, [f64; 2])>,
}

/// Draws four charts with the same vertical axis.
pub(crate) fn draw(charts: &[Chart], path: &Path) -> Result<()> {
    let rates = charts
        .iter()
        .flat_map(|chart| &chart.points)
        .flat_map(|(_, rates)| rates.map(|rate| rate.max(1.0)));
    let (low, high) =
        rates.fold((f64::MAX, 1.0), |(low, high), rate| (rate.min(low), rate.max(high)));
    let font = || ("sans-serif", 17).into_font().color(&GREY);
    let picture = SVGBackend::new(path, (880, 620)).into_drawing_area();
    for (Chart { title, points }, area) in charts.iter().zip(picture.split_evenly((2, 2))) {
        let places: Vec<f64> = points.iter().map(|(x, _)| f64::from(*x)).collect();
        let x_axis = (places[0]..places[places.len() - 1]).log_scale().with_key_points(places);
        let mut builder = ChartBuilder::on(&area);
        builder.margin(12).margin_right(28).x_label_area_size(46).y_label_area_size(68);
        let mut chart = builder.build_cartesian_2d(x_axis, (low / 2.0..high * 2.0).log_scale())?;
        let format = |value: &f64| label(value.round() as u32);
        let mut mesh = chart.configure_mesh();
        mesh.x_desc(*title)
            .y_desc("calls per second")
            .x_label_formatter(&format)
            .y_label_formatter(&format)
            .label_style(font());
        mesh.axis_style(GREY)
            .bold_line_style(GREY.mix(0.35))
            .light_line_style(GREY.mix(0.1))
            .draw()?;
        for (at, (name, colour)) in CURVES.into_iter().enumerate() {
            let (curve, style) = (
                points.iter().map(|(x, rates)| (f64::from(*x), rates[at].max(1.0))),
                colour.filled().stroke_width(2),
            );
            let drawn = chart.draw_series(LineSeries::new(curve, style).point_size(3))?;
            drawn.label(name).legend(move |(x, y)| PathElement::new([(x, y), (x + 20, y)], style));
        }
        chart
            .configure_series_labels()
            .position(SeriesLabelPosition::LowerLeft)
            .label_font(font())
            .draw()?;
    }
    Ok(picture.present()?)
}

/// `256`, `10 k`, `64 Ki`.
pub(crate) fn label(number: u32) -> String {
    let units = [(1_000_000, "M"), (1_000, "k"), (1 << 20, "Mi"), (1 << 10, "Ki")];
    let unit = units.into_iter().find(|(size, _)| number >= *size && number.is_multiple_of(*size));
    unit.map_or(number.to_string(), |(size, name)| format!("{} {name}", number / size))
}
