//! Parses EMQX's notation for durations, sizes and rates.

/// Units in lower case, each with its length in milliseconds. A number without a unit is in milliseconds.
const DURATION_UNITS: [(&str, f64); 6] =
    [("", 1.0), ("ms", 1.0), ("s", 1e3), ("m", 60e3), ("h", 3_600e3), ("d", 86_400e3)];
/// Units in lower case, each with its size in bytes. EMQX's units are powers of 1024.
const SIZE_UNITS: [(&str, f64); 5] =
    [("", 1.0), ("b", 1.0), ("kb", 1_024.0), ("mb", 1_048_576.0), ("gb", 1_073_741_824.0)];

/// Parses a duration such as `15s`, `1.5h` or `1h30m` into milliseconds.
pub fn parse_duration_ms(text: &str) -> Option<u64> {
    parse_sum(text, &DURATION_UNITS)
}

/// Parses a size such as `64KB` into bytes.
pub fn parse_bytes(text: &str) -> Option<u64> {
    parse_sum(text, &SIZE_UNITS)
}

/// Parses a rate such as `20/m`, `500MB/10s` or `1000` into an amount per second. EMQX rejects a rate of zero.
pub fn parse_rate(text: &str) -> Option<f64> {
    let (amount, interval) = text.split_once('/').unwrap_or((text, "s"));
    let amount = parse_bytes(amount).filter(|amount| *amount > 0)?;
    let interval = interval.trim();
    if !interval.ends_with(char::is_alphabetic) {
        return None;
    }
    let implied_number = if interval.starts_with(char::is_alphabetic) { "1" } else { "" };
    let interval_ms = parse_duration_ms(&format!("{implied_number}{interval}")).filter(|ms| *ms > 0)?;
    Some(amount as f64 * 1_000.0 / interval_ms as f64)
}

/// Adds up one or more numbers, each followed by one of `units`.
fn parse_sum(text: &str, units: &[(&str, f64)]) -> Option<u64> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let text = text.trim().to_lowercase();
    let mut rest = text.as_str();
    let mut sum = 0.0;
    loop {
        let (number, after_number) = rest.split_at(rest.find(|c| !is_numeric(c)).unwrap_or(rest.len()));
        let (unit, after_unit) = after_number.split_at(after_number.find(is_numeric).unwrap_or(after_number.len()));
        let (_, scale) = units.iter().find(|(name, _)| *name == unit)?;
        sum += number.parse::<f64>().ok()? * scale;
        rest = after_unit;
        if rest.is_empty() {
            return Some(sum.round() as u64);
        }
    }
}
