//! Draws latency against the rate as an SVG image with four panels: p50 and p99, of live and of stored messages.

use std::fmt::Write as _;
use std::ops::RangeInclusive;

use super::{LatencyCurve, LatencyPoint};
use crate::bench::contestants::CONTESTANTS;
use crate::bench::report::format_value;

/// One for each of [`CONTESTANTS`], distinguishable with colour blindness.
const BROKER_COLOURS: [&str; CONTESTANTS.len()] = [
    "#999999", "#0072b2", "#003f66", "#56b4e9", "#d55e00", "#803800", "#e69f00", "#cc79a7", "#7a3f61", "#009e73",
    "#005c43",
];
const IMAGE_WIDTH: f64 = 900.0;
const LEGEND_LINE_HEIGHT: f64 = 14.0;
const PANEL_WIDTH: f64 = 360.0;
const PANEL_HEIGHT: f64 = 220.0;
/// The space to the left of a panel and below it, for its labels.
const PANEL_MARGIN: f64 = 65.0;
/// Both axes are logarithmic, and cover these powers of ten.
const RATE_EXPONENTS: RangeInclusive<i32> = 2..=5;
const LATENCY_EXPONENTS: RangeInclusive<i32> = -2..=3;

/// Selects one of the latencies of a point.
type Quantile = fn(&LatencyPoint) -> f64;

/// The upper left corner of a panel.
#[derive(Clone, Copy)]
struct Panel {
    left: f64,
    top: f64,
}

impl Panel {
    fn x(self, rate: f64) -> f64 {
        self.left + PANEL_WIDTH * share_of_axis(rate, &RATE_EXPONENTS)
    }

    fn y(self, latency_ms: f64) -> f64 {
        self.top + PANEL_HEIGHT * (1.0 - share_of_axis(latency_ms, &LATENCY_EXPONENTS))
    }

    fn draw_axes(self, body: &mut String, title: &str) {
        let Panel { left, top } = self;
        let bottom = top + PANEL_HEIGHT;
        let _ = writeln!(body, r#"<text x="{left}" y="{}" font-weight="bold">{title}</text>"#, top - 8.0);
        for rate in RATE_EXPONENTS.map(|exponent| 10_f64.powi(exponent)) {
            let x = self.x(rate);
            let label = format_value(rate);
            let _ = writeln!(body, r##"<path d="M{x:.0} {top}V{bottom}" stroke="#ddd"/>"##);
            let _ = writeln!(body, r#"<text x="{x:.0}" y="{}" text-anchor="middle">{label}/s</text>"#, bottom + 16.0);
        }
        for latency_ms in LATENCY_EXPONENTS.map(|exponent| 10_f64.powi(exponent)) {
            let y = self.y(latency_ms);
            let _ = writeln!(body, r##"<path d="M{left} {y:.0}h{PANEL_WIDTH}" stroke="#ddd"/>"##);
            let _ = writeln!(body, r#"<text x="{}" y="{y:.0}" text-anchor="end">{latency_ms} ms</text>"#, left - 6.0);
        }
    }

    fn draw_curve(self, body: &mut String, curve: &LatencyCurve, latency_of: Quantile) {
        let colour = broker_colour(curve.broker);
        let mut line = String::new();
        for point in &curve.points {
            let x = self.x(point.rate.into());
            let y = self.y(latency_of(point));
            let _ = write!(line, "{x:.1},{y:.1} ");
            let _ = writeln!(body, r#"<circle cx="{x:.1}" cy="{y:.1}" r="2.5" fill="{colour}"/>"#);
        }
        let _ = writeln!(body, r#"<polyline points="{line}" fill="none" stroke="{colour}" stroke-width="1.5"/>"#);
    }
}

/// Returns the position of `value` on an axis, from 0 to 1.
fn share_of_axis(value: f64, exponents: &RangeInclusive<i32>) -> f64 {
    ((value.log10() - f64::from(*exponents.start())) / f64::from(exponents.end() - exponents.start())).clamp(0.0, 1.0)
}

pub fn render(curves: &[LatencyCurve]) -> String {
    let mut body = String::new();
    let brokers: Vec<&str> = curves.iter().filter(|curve| curve.is_stored).map(|curve| curve.broker).collect();
    let mut top = draw_legend(&mut body, &brokers) + PANEL_MARGIN / 2.0;
    let quantiles: [(&str, Quantile); 2] = [("p50", |point| point.p50_ms), ("p99", |point| point.p99_ms)];
    for (is_stored, kind) in [(false, "Clean sessions"), (true, "Persistent sessions")] {
        let mut left = PANEL_MARGIN;
        for (quantile, latency_of) in quantiles {
            let panel = Panel { left, top };
            panel.draw_axes(&mut body, &format!("{kind}, {quantile}"));
            for curve in curves.iter().filter(|curve| curve.is_stored == is_stored) {
                panel.draw_curve(&mut body, curve, latency_of);
            }
            left += PANEL_WIDTH + PANEL_MARGIN * 1.25;
        }
        top += PANEL_HEIGHT + PANEL_MARGIN;
    }
    svg_image("Time from a publish to its delivery, against messages per second", top - PANEL_MARGIN / 2.0, &body)
}

fn broker_colour(broker: &str) -> &'static str {
    BROKER_COLOURS[CONTESTANTS.iter().position(|contestant| contestant.name == broker).unwrap_or_default()]
}

/// Draws the legend at the top of the image, and returns the y coordinate below it.
fn draw_legend(body: &mut String, brokers: &[&str]) -> f64 {
    let mut y = 24.0;
    let mut x = 10.0;
    for broker in brokers {
        let colour = broker_colour(broker);
        let width = 30.0 + 7.0 * broker.len() as f64;
        if x + width > IMAGE_WIDTH {
            x = 10.0;
            y += LEGEND_LINE_HEIGHT;
        }
        let _ = writeln!(body, r#"<rect x="{x}" y="{}" width="10" height="10" fill="{colour}"/>"#, y - 16.0);
        let _ = writeln!(body, r#"<text x="{}" y="{}">{broker}</text>"#, x + 14.0, y - 7.0);
        x += width;
    }
    y
}

/// Puts the shapes in `body` on a white background.
fn svg_image(title: &str, height: f64, body: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {IMAGE_WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"11\">\n\
         <title>{title}</title>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}
