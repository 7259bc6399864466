//! Draws the CPU time per message and per connect as an SVG bar chart with a logarithmic axis.

use std::fmt::Write as _;

use super::contestants::CONTESTANTS;
use super::report::{ComparisonRow, format_value};
use super::workloads::WorkloadMetric;

const IMAGE_WIDTH: f64 = 900.0;
const LABEL_WIDTH: f64 = 300.0;
const BAR_HEIGHT: f64 = 13.0;
/// The space between the bars of two workloads.
const GROUP_GAP: f64 = 14.0;
/// The value at which the logarithmic axis starts.
const AXIS_MIN_US: f64 = 0.1;
/// How many powers of ten the axis covers.
const AXIS_DECADES: f64 = 5.0;
/// One for each of [`CONTESTANTS`], distinguishable with colour blindness.
const BROKER_COLOURS: [&str; CONTESTANTS.len()] =
    ["#999999", "#0072b2", "#003f66", "#e69f00", "#d55e00", "#56b4e9", "#cc79a7", "#7a3f61", "#009e73", "#005c43"];

/// Renders one group of bars for each CPU row, with one bar per broker.
pub fn render(brokers: &[&str], rows: &[ComparisonRow]) -> String {
    let mut body = String::new();
    let mut y = draw_legend(&mut body, brokers) + GROUP_GAP;
    for row in rows.iter().filter(|row| row.metric == WorkloadMetric::Cpu) {
        let _ = writeln!(
            body,
            r#"<text x="{}" y="{}" text-anchor="end">{}</text>"#,
            LABEL_WIDTH - 8.0,
            y + BAR_HEIGHT,
            row.workload
        );
        for broker in brokers {
            let colour = broker_colour(broker);
            let Some(value) = row.median(broker) else { continue };
            let share = (value / AXIS_MIN_US).log10().clamp(0.0, AXIS_DECADES) / AXIS_DECADES;
            let length = (share * (IMAGE_WIDTH - LABEL_WIDTH - 60.0)).max(1.0);
            let height = BAR_HEIGHT - 2.0;
            let text = y + BAR_HEIGHT - 3.0;
            let _ = writeln!(
                body,
                r#"<rect x="{LABEL_WIDTH}" y="{y}" width="{length:.0}" height="{height}" fill="{colour}"><title>{broker}</title></rect>"#
            );
            let _ = writeln!(
                body,
                r#"<text x="{:.0}" y="{text}">{}</text>"#,
                LABEL_WIDTH + length + 4.0,
                format_value(value)
            );
            y += BAR_HEIGHT;
        }
        y += GROUP_GAP;
    }
    svg_image("CPU µs of the broker for each message or connect, on a scale of tens", y, &body)
}

pub fn broker_colour(broker: &str) -> &'static str {
    BROKER_COLOURS[CONTESTANTS.iter().position(|contestant| contestant.name == broker).unwrap_or_default()]
}

/// Draws the legend at the top of the image, and returns the y coordinate below it.
pub fn draw_legend(body: &mut String, brokers: &[&str]) -> f64 {
    let mut y = 24.0;
    let mut x = 10.0;
    for broker in brokers {
        let colour = broker_colour(broker);
        let width = 30.0 + 7.0 * broker.len() as f64;
        if x + width > IMAGE_WIDTH {
            x = 10.0;
            y += GROUP_GAP;
        }
        let _ = writeln!(body, r#"<rect x="{x}" y="{}" width="10" height="10" fill="{colour}"/>"#, y - 16.0);
        let _ = writeln!(body, r#"<text x="{}" y="{}">{broker}</text>"#, x + 14.0, y - 7.0);
        x += width;
    }
    y
}

/// Puts the shapes in `body` on a white background.
pub fn svg_image(title: &str, height: f64, body: &str) -> String {
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {IMAGE_WIDTH} {height}\" font-family=\"sans-serif\" font-size=\"11\">\n\
         <title>{title}</title>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}
