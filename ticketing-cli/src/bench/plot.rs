//! Plots throughput and latency over time.

use std::error::Error;
use std::time::Duration;

use plotters::prelude::*;

use super::stats::{Latency, Second};
use crate::lock::plan::seconds;

const SIZE: (u32, u32) = (1000, 700);
const FONT: &str = "sans-serif";
const RATE: RGBColor = RGBColor(31, 119, 180);
const ERRORS: RGBColor = RGBColor(214, 39, 40);

/// The name, color and accessor of a plotted percentile.
type Curve = (&'static str, RGBColor, fn(&Latency) -> u64);
const CURVES: [Curve; 3] = [
    ("p50", RGBColor(44, 160, 44), |latency| latency.p50),
    ("p99", RGBColor(255, 127, 14), |latency| latency.p99),
    ("max", RGBColor(148, 103, 189), |latency| latency.max),
];

type Drawn = Result<(), Box<dyn Error + Send + Sync>>;

/// Renders the per-second statistics as SVG, leaving space above the curves for the legend.
pub(super) fn svg(title: &str, line: &[Second]) -> Result<String, Box<dyn Error + Send + Sync>> {
    let mut svg = String::new();
    {
        let area = SVGBackend::with_string(&mut svg, SIZE).into_drawing_area();
        area.fill(&WHITE)?;
        let area = area.titled(title, (FONT, 20))?;
        let (upper, lower) = area.split_vertically(SIZE.1 * 45 / 100);
        let end = line.last().map_or(1.0, |second| second.at.as_secs_f64());
        draw_rates(&upper, end, line)?;
        draw_latencies(&lower, end, line)?;
        area.present()?;
    }
    Ok(svg)
}

type Area<'a> = DrawingArea<SVGBackend<'a>, plotters::coord::Shift>;

fn draw_rates(area: &Area<'_>, end: f64, line: &[Second]) -> Drawn {
    let per_second = |second: &Second, count: u64| {
        (second.at.as_secs_f64(), count as f64 / second.span.as_secs_f64().max(f64::EPSILON))
    };
    let rates: Vec<_> = line.iter().map(|second| per_second(second, second.operations)).collect();
    let errors: Vec<_> = line.iter().map(|second| per_second(second, second.errors)).collect();
    let top = rates.iter().chain(&errors).map(|(_, rate)| *rate).fold(1.0, f64::max) * 1.4;
    let mut chart = ChartBuilder::on(area)
        .margin(12)
        .x_label_area_size(30)
        .y_label_area_size(90)
        .build_cartesian_2d(0.0..end, 0.0..top)?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .label_style((FONT, 14))
        .axis_desc_style((FONT, 15))
        .y_desc("per second")
        .x_label_formatter(&|at| seconds(Duration::from_secs_f64(*at)))
        .y_label_formatter(&|rate| grouped(*rate))
        .draw()?;
    for (name, colour, points) in [("operations", RATE, rates), ("errors", ERRORS, errors)] {
        chart
            .draw_series(LineSeries::new(points, colour.stroke_width(2)))?
            .label(name)
            .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(3)));
    }
    legend(&mut chart)
}

fn draw_latencies(area: &Area<'_>, end: f64, line: &[Second]) -> Drawn {
    let known = || line.iter().filter_map(|second| second.latency);
    // Convert to milliseconds. A logarithmic axis cannot show 0, so clamp to 1 µs.
    let millis = |nanos: u64| nanos.max(1000) as f64 / 1e6;
    let least = known().map(|latency| millis(latency.p50)).fold(f64::MAX, f64::min).min(1.0);
    let most = known().map(|latency| millis(latency.max)).fold(least * 10.0, f64::max);
    let mut chart = ChartBuilder::on(area)
        .margin(12)
        .x_label_area_size(45)
        .y_label_area_size(90)
        .build_cartesian_2d(0.0..end, (least / 1.5..most * 20.0).log_scale())?;
    chart
        .configure_mesh()
        .light_line_style(TRANSPARENT)
        .label_style((FONT, 14))
        .axis_desc_style((FONT, 15))
        .x_desc("elapsed time")
        .y_desc("acquire latency")
        .x_label_formatter(&|at| seconds(Duration::from_secs_f64(*at)))
        .y_label_formatter(&|millis| format!("{millis} ms"))
        .draw()?;
    for (name, colour, value) in CURVES {
        // Seconds without a grant leave a gap in the curve.
        for (piece, stretch) in line.split(|second| second.latency.is_none()).enumerate() {
            let points = stretch.iter().filter_map(|second| {
                Some((second.at.as_secs_f64(), millis(value(second.latency.as_ref()?))))
            });
            let series = chart.draw_series(LineSeries::new(points, colour.stroke_width(2)).point_size(2))?;
            if piece == 0 {
                series
                    .label(name)
                    .legend(move |(x, y)| PathElement::new([(x, y), (x + 18, y)], colour.stroke_width(3)));
            }
        }
    }
    legend(&mut chart)
}

fn legend<'a, 'b: 'a, C: CoordTranslate>(chart: &mut ChartContext<'a, SVGBackend<'b>, C>) -> Drawn {
    chart
        .configure_series_labels()
        .position(SeriesLabelPosition::UpperRight)
        .background_style(WHITE.mix(0.85))
        .border_style(BLACK.mix(0.3))
        .label_font((FONT, 14))
        .draw()?;
    Ok(())
}

/// Formats a number with spaces as thousands separators.
fn grouped(number: f64) -> String {
    let digits = format!("{number:.0}");
    let mut text = String::new();
    for (index, digit) in digits.chars().enumerate() {
        if index > 0 && (digits.len() - index) % 3 == 0 {
            text.push(' ');
        }
        text.push(digit);
    }
    text
}
