//! Draws the timeline of a run as SVG: throughput and latency, with the faults behind them.

use std::collections::BTreeSet;
use std::time::Duration;

use rollcall_harness::statistics::percentile;

use crate::history::RunHistory;
use crate::run::schedule::FaultKind;
use crate::run::svg::SvgWriter;

const IMAGE_WIDTH: f64 = 1200.0;
const LEFT_MARGIN: f64 = 140.0;
const RIGHT_MARGIN: f64 = 20.0;
const CHART_HEIGHT: f64 = 180.0;
const THROUGHPUT_TOP: f64 = 40.0;
const LATENCY_TOP: f64 = THROUGHPUT_TOP + CHART_HEIGHT + 50.0;
const FAULTS_TOP: f64 = LATENCY_TOP + CHART_HEIGHT + 50.0;
/// Each kind of fault has a lane of this height.
const LANE_HEIGHT: f64 = 16.0;
const TIME_AXIS_HEIGHT: f64 = 30.0;
/// The maximum number of points per curve.
const MAX_POINTS: u64 = 600;
/// The ticks of the logarithmic latency axis.
const LATENCY_TICKS_MS: [f64; 6] = [0.1, 1.0, 10.0, 100.0, 1_000.0, 10_000.0];
const FAULT_COLOURS: [&str; 7] = ["#e4572e", "#f3a712", "#a8c686", "#669bbc", "#8e6c8a", "#29335c", "#b56576"];
const GRID_STYLE: &str = "stroke=\"#ddd\"";
const TITLE_STYLE: &str = "font-size=\"14\"";
const AXIS_LABEL_STYLE: &str = "text-anchor=\"end\" fill=\"#555\"";

/// The throughput and latency percentiles of one time interval.
#[derive(Debug, Default, Clone, PartialEq)]
struct TimeBucket {
    per_second: f64,
    p50: Option<Duration>,
    p99: Option<Duration>,
}

/// Renders the timeline of `history` as an SVG document.
pub fn draw(history: &RunHistory) -> String {
    let end =
        history.operations.iter().map(|operation| operation.ended_at).max().unwrap_or_default().as_secs_f64().max(1.0);
    let x = move |seconds: f64| LEFT_MARGIN + (IMAGE_WIDTH - LEFT_MARGIN - RIGHT_MARGIN) * (seconds / end).min(1.0);
    let bucket_width = Duration::from_secs((end as u64).div_ceil(MAX_POINTS).max(1));
    let buckets = bucket_operations(history, bucket_width);
    let kinds: BTreeSet<FaultKind> = history.spans.iter().map(|span| span.fault).collect();
    let bottom = FAULTS_TOP + LANE_HEIGHT * kinds.len() as f64;
    let mut svg = SvgWriter::new(IMAGE_WIDTH, bottom + TIME_AXIS_HEIGHT);
    draw_faults(&mut svg, history, &kinds, &x);
    draw_time_axis(&mut svg, end, bottom, &x);
    let at = |index: usize| x((index as f64 + 0.5) * bucket_width.as_secs_f64());
    draw_throughput(&mut svg, &buckets, &at);
    draw_latency(&mut svg, &buckets, &at);
    svg.finish()
}

fn bucket_operations(history: &RunHistory, bucket_width: Duration) -> Vec<TimeBucket> {
    let mut latencies: Vec<Vec<Duration>> = Vec::new();
    for operation in &history.operations {
        let Some(time) = operation.latency else { continue };
        let index = (operation.ended_at.as_nanos() / bucket_width.as_nanos()) as usize;
        if latencies.len() <= index {
            latencies.resize(index + 1, Vec::new());
        }
        latencies[index].push(time);
    }
    let bucket = |latencies: &Vec<Duration>| TimeBucket {
        per_second: latencies.len() as f64 / bucket_width.as_secs_f64(),
        p50: percentile(latencies, 0.5),
        p99: percentile(latencies, 0.99),
    };
    latencies.iter().map(bucket).collect()
}

/// Draws each fault in the lane of its kind, and as a band behind both charts to show its effect.
fn draw_faults(svg: &mut SvgWriter, history: &RunHistory, kinds: &BTreeSet<FaultKind>, x: &impl Fn(f64) -> f64) {
    svg.text(LEFT_MARGIN, FAULTS_TOP - 12.0, TITLE_STYLE, "Faults (dark) and recovery (light)");
    let lane = |fault: &FaultKind| FAULTS_TOP + LANE_HEIGHT * kinds.range(..fault).count() as f64;
    for kind in kinds {
        svg.text(LEFT_MARGIN - 6.0, lane(kind) + 12.0, AXIS_LABEL_STYLE, kind.name());
        svg.line([LEFT_MARGIN, lane(kind), IMAGE_WIDTH - RIGHT_MARGIN, lane(kind)], GRID_STYLE);
    }
    for span in &history.spans {
        let colour = FAULT_COLOURS[span.fault as usize % FAULT_COLOURS.len()];
        let [from, healed, over] = [span.started_at, span.healed_at, span.recovered_at].map(|at| x(at.as_secs_f64()));
        let from_s = span.started_at.as_secs_f64();
        let lasted = (span.healed_at - span.started_at).as_secs_f64();
        let recovering = (span.recovered_at - span.healed_at).as_secs_f64();
        let nodes = &span.nodes;
        let title = format!(
            "{} {nodes:?} at {from_s:.1} s for {lasted:.1} s, recovered in {recovering:.1} s",
            span.fault.name()
        );
        let in_lane = (lane(&span.fault) + 2.0, LANE_HEIGHT - 3.0, 1.0, 0.5);
        for (top, height, strong, weak) in
            [(THROUGHPUT_TOP, CHART_HEIGHT, 0.25, 0.1), (LATENCY_TOP, CHART_HEIGHT, 0.25, 0.1), in_lane]
        {
            let style = |opacity| format!("fill=\"{colour}\" opacity=\"{opacity}\"");
            svg.rect([from, top, (healed - from).max(1.5), height], &style(strong), &title);
            svg.rect([healed, top, over - healed, height], &style(weak), &title);
        }
    }
}

fn draw_time_axis(svg: &mut SvgWriter, end: f64, bottom: f64, x: &impl Fn(f64) -> f64) {
    let step = [1.0, 2.0, 5.0, 10.0, 30.0, 60.0, 300.0, 600.0, 3600.0];
    let step = step.into_iter().find(|step| end / step <= 20.0).unwrap_or(36_000.0);
    for tick in 0..=(end / step) as usize {
        let at = tick as f64 * step;
        svg.text(x(at), bottom + 20.0, "text-anchor=\"middle\" fill=\"#555\"", &format!("{at:.0} s"));
        for (top, under) in
            [(THROUGHPUT_TOP, CHART_HEIGHT), (LATENCY_TOP, CHART_HEIGHT), (FAULTS_TOP, bottom - FAULTS_TOP)]
        {
            svg.line([x(at), top, x(at), top + under], GRID_STYLE);
        }
    }
}

fn draw_throughput(svg: &mut SvgWriter, buckets: &[TimeBucket], at: &impl Fn(usize) -> f64) {
    let max = buckets.iter().map(|bucket| bucket.per_second).fold(1.0, f64::max);
    let y = |value: f64| THROUGHPUT_TOP + CHART_HEIGHT * (1.0 - value / max);
    for fraction in [0.0, 0.25, 0.5, 0.75, 1.0] {
        let value = max * fraction;
        svg.line([LEFT_MARGIN, y(value), IMAGE_WIDTH - RIGHT_MARGIN, y(value)], GRID_STYLE);
        svg.text(LEFT_MARGIN - 6.0, y(value) + 4.0, AXIS_LABEL_STYLE, &format!("{value:.0}"));
    }
    svg.text(LEFT_MARGIN, THROUGHPUT_TOP - 12.0, TITLE_STYLE, "Acknowledged operations per second");
    let points: Vec<(f64, f64)> =
        buckets.iter().enumerate().map(|(index, bucket)| (at(index), y(bucket.per_second))).collect();
    svg.polyline(&points, "stroke=\"#1b4965\" stroke-width=\"1.5\"");
}

fn draw_latency(svg: &mut SvgWriter, buckets: &[TimeBucket], at: &impl Fn(usize) -> f64) {
    let min = LATENCY_TICKS_MS[0].log10();
    let max = LATENCY_TICKS_MS[LATENCY_TICKS_MS.len() - 1].log10();
    let y = |ms: f64| LATENCY_TOP + CHART_HEIGHT * (1.0 - (ms.log10().clamp(min, max) - min) / (max - min));
    for decade in LATENCY_TICKS_MS {
        svg.line([LEFT_MARGIN, y(decade), IMAGE_WIDTH - RIGHT_MARGIN, y(decade)], GRID_STYLE);
        svg.text(LEFT_MARGIN - 6.0, y(decade) + 4.0, AXIS_LABEL_STYLE, &format!("{decade} ms"));
    }
    svg.text(LEFT_MARGIN, LATENCY_TOP - 12.0, TITLE_STYLE, "Latency: p50 (dark) and p99 (light)");
    type Percentile = fn(&TimeBucket) -> Option<Duration>;
    let curves: [(Percentile, &str); 2] = [
        (|bucket| bucket.p99, "stroke=\"#62b6cb\" stroke-width=\"1.2\""),
        (|bucket| bucket.p50, "stroke=\"#1b4965\" stroke-width=\"1.5\""),
    ];
    for (value, style) in curves {
        let point = |(index, bucket): (usize, &TimeBucket)| {
            value(bucket).map(|latency| (at(index), y(latency.as_secs_f64().max(1e-6) * 1000.0)))
        };
        let points: Vec<(f64, f64)> = buckets.iter().enumerate().filter_map(point).collect();
        svg.polyline(&points, style);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::fixtures::{fault_span, secs};
    use crate::history::{OperationKind, OperationRecord};

    fn operation(ended_ms: u64, took_ms: Option<u64>) -> OperationRecord {
        let latency = took_ms.map(Duration::from_millis);
        OperationRecord { kind: OperationKind::Publish, ended_at: Duration::from_millis(ended_ms), latency }
    }

    #[test]
    fn operations_are_grouped_by_time_bucket() {
        let operations =
            vec![operation(100, Some(4)), operation(900, Some(8)), operation(1_500, None), operation(2_100, Some(1))];
        let buckets = bucket_operations(&RunHistory { operations, ..RunHistory::default() }, secs(1));
        let ms = |ms| Some(Duration::from_millis(ms));
        assert_eq!(buckets[0], TimeBucket { per_second: 2.0, p50: ms(4), p99: ms(8) });
        assert_eq!(buckets[1], TimeBucket::default(), "failed operations do not count as throughput");
        assert_eq!(buckets[2].per_second, 1.0);
    }

    #[test]
    fn timeline_labels_the_faults() {
        let spans = vec![fault_span(FaultKind::PartitionLeader, &[1], 3, 5)];
        let history = RunHistory { operations: vec![operation(9_000, Some(2))], spans, ..RunHistory::default() };
        let picture = draw(&history);
        assert!(picture.contains("partition of the leader [1] at 3.0 s for 2.0 s"));
        assert!(picture.matches("<polyline").count() == 3);
        assert!(!picture.contains("NaN") && !picture.contains("inf"));
    }
}
