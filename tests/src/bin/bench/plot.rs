//! CPU time for each message and each connect as bars; one is ten times another where it is one step longer.

use std::fmt::Write as _;

use crate::report::{Row, digits};
use crate::works::Figure;

const WIDTH: f64 = 900.0;
const NAMES: f64 = 290.0;
const BAR: f64 = 13.0;
/// Between two groups of bars.
const GAP: f64 = 14.0;
/// Microseconds where bars begin, and decades to where the longest ends.
const LEAST: f64 = 0.1;
const DECADES: f64 = 4.0;
/// Easily told apart, also by those who see few colours.
const COLOURS: [&str; 8] = ["#999999", "#0072b2", "#003f66", "#e69f00", "#d55e00", "#56b4e9", "#cc79a7", "#7a3f61"];

pub fn of(brokers: &[&str], rows: &[Row]) -> String {
    let mut body = String::new();
    let mut y = 24.0;
    let mut x = 10.0;
    for (broker, colour) in brokers.iter().zip(COLOURS) {
        let _ = writeln!(body, r#"<rect x="{x}" y="8" width="10" height="10" fill="{colour}"/>"#);
        let _ = writeln!(body, r#"<text x="{}" y="17">{broker}</text>"#, x + 14.0);
        x += 30.0 + 7.0 * broker.len() as f64;
    }
    y += GAP;
    for row in rows.iter().filter(|row| matches!(row.figure, Figure::Cpu(_))) {
        let _ = writeln!(body, r#"<text x="{}" y="{}" text-anchor="end">{}</text>"#, NAMES - 8.0, y + BAR, row.work);
        for (broker, colour) in brokers.iter().zip(COLOURS) {
            let Some(value) = row.median(broker) else { continue };
            let share = (value / LEAST).log10().clamp(0.0, DECADES) / DECADES;
            let length = (share * (WIDTH - NAMES - 60.0)).max(1.0);
            let height = BAR - 2.0;
            let text = y + BAR - 3.0;
            let _ = writeln!(
                body,
                r#"<rect x="{NAMES}" y="{y}" width="{length:.0}" height="{height}" fill="{colour}"><title>{broker}</title></rect>"#
            );
            let _ = writeln!(body, r#"<text x="{:.0}" y="{text}">{}</text>"#, NAMES + length + 4.0, digits(value));
            y += BAR;
        }
        y += GAP;
    }
    format!(
        "<svg xmlns=\"http://www.w3.org/2000/svg\" viewBox=\"0 0 {WIDTH} {y}\" font-family=\"sans-serif\" font-size=\"11\">\n\
         <title>CPU µs of the broker for each message or connect, on a scale of tens</title>\n\
         <rect width=\"100%\" height=\"100%\" fill=\"#fff\"/>\n{body}</svg>\n"
    )
}
