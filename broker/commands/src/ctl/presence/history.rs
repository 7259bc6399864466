//! `presence history`, `uptime` and `outages`: reports about a range of time, as tables, JSON or CSV.

use std::io::{self, BufRead as _, BufReader, IsTerminal as _};

use clap::Args;
use rollcall_api::presence::{
    PresenceGroupUptime, PresenceHistoryPage, PresenceInterval, PresenceOutage, PresenceOutageList,
};
use rollcall_api::projections::RawHistoryPage;
use rollcall_util::percent;
use rollcall_util::text::escape_controls;

use crate::ctl::client::{AdminClient, PAGE_SIZE};
use crate::ctl::error::CtlError;
use crate::ctl::time_arg::TimeArg;
use crate::terminal::{TextTable, columns, format_count, format_time, format_value, print_items};

#[derive(Debug, Args)]
pub(super) struct HistoryArgs {
    /// A client id, or the name of a registered client or device
    client_id: String,
    /// The start of the range, by default the client's first known connect
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    since: Option<TimeArg>,
    /// The end of the range, by default now
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    until: Option<TimeArg>,
    /// Print CSV, with one row per connection
    #[arg(long)]
    csv: bool,
}

#[derive(Debug, Args)]
pub(super) struct UptimeArgs {
    /// The name of a presence group
    group: String,
    /// The start of the range, by default 24h
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    since: Option<TimeArg>,
    /// The end of the range, by default now
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    until: Option<TimeArg>,
    /// Divide the range into this many parts, and show the mean number of online clients in each
    #[arg(long, value_name = "NUMBER", default_value_t = 12, value_parser = clap::value_parser!(u16).range(1..=1000))]
    points: u16,
    /// Print CSV, with one row per client
    #[arg(long, conflicts_with = "points")]
    csv: bool,
}

#[derive(Debug, Args)]
pub(super) struct OutagesArgs {
    /// The start of the range, by default that of the history
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    since: Option<TimeArg>,
    /// The end of the range, by default now
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    until: Option<TimeArg>,
}

impl AdminClient<'_> {
    pub(super) fn list_outages(&self, args: &OutagesArgs) -> Result<(), CtlError> {
        let range = range_query(args.since.as_ref(), args.until.as_ref()).replacen('&', "?", 1);
        self.show(&format!("presence-outages{range}"), print_outages)
    }

    pub(super) fn show_presence_history(&self, args: &HistoryArgs) -> Result<(), CtlError> {
        let path = format!("presence/{}/history", percent::encode(&self.full_name(&args.client_id)));
        let range = range_query(args.since.as_ref(), args.until.as_ref());
        let mut history = self.get(&format!("{path}?limit={PAGE_SIZE}{range}"))?;
        let PresenceHistoryPage { since, until, truncated, .. } = self.parse(&history)?;
        warn_if_truncated(truncated, since);
        let range = resolved_range_query(since, until);
        if args.csv {
            return self.print_csv(&format!("{path}?format=csv{range}"));
        }
        let mut merged: RawHistoryPage = self.parse(&history)?;
        while let Some(next) = &merged.next {
            let mut page: RawHistoryPage =
                self.get_as(&format!("{path}?limit={PAGE_SIZE}{range}&cursor={}", percent::encode(next)))?;
            // Each page is older than the one before it.
            page.intervals.append(&mut merged.intervals);
            merged = page;
        }
        self.update(&mut history, |first_page| *first_page = merged)?;
        self.print(&history, print_history)
    }

    pub(super) fn show_group_uptime(&self, args: &UptimeArgs) -> Result<(), CtlError> {
        let path = format!("presence-groups/{}/uptime", percent::encode(&args.group));
        let range = range_query(args.since.as_ref(), args.until.as_ref());
        // This request also precedes a CSV export, which cannot say that its range was truncated.
        let report = self.get(&format!("{path}?points={}{range}", args.points))?;
        let PresenceGroupUptime { since, until, truncated, .. } = self.parse(&report)?;
        warn_if_truncated(truncated, since);
        if args.csv {
            return self.print_csv(&format!("{path}?format=csv{}", resolved_range_query(since, until)));
        }
        self.print(&report, print_group_uptime)
    }

    /// Copies a CSV response to standard output. On a terminal, control characters are escaped.
    pub(super) fn print_csv(&self, path: &str) -> Result<(), CtlError> {
        let is_terminal = io::stdout().is_terminal();
        let mut body = BufReader::new(self.send("GET", path, "text/csv")?.into_body().into_reader());
        let incomplete = |cause| CtlError::Io { name: "the CSV export is incomplete".into(), cause };
        let mut line = String::new();
        while body.read_line(&mut line).map_err(incomplete)? > 0 {
            if is_terminal {
                println!("{}", escape_controls(line.trim_end_matches(['\r', '\n'])));
            } else {
                print!("{line}");
            }
            line.clear();
        }
        Ok(())
    }
}

fn range_query(since: Option<&TimeArg>, until: Option<&TimeArg>) -> String {
    TimeArg::query("since", since) + &TimeArg::query("until", until)
}

/// Returns the range that a report covers as a query suffix, so that further requests cover exactly the same one.
fn resolved_range_query(since: u64, until: u64) -> String {
    format!("&since={since}&until={until}")
}

fn warn_if_truncated(truncated: bool, since: u64) {
    if truncated {
        let since = format_time(since);
        eprintln!("warning: nothing is known before {since}, so the range starts there (see presence.retention)");
    }
}

fn print_history(history: PresenceHistoryPage) {
    let connections = format_count(history.intervals.len() as u64, "connection");
    let uptime = describe_uptime(Some(history.uptime), history.since, history.until);
    println!("{}: {connections}, {uptime}", format_value(&history.clientid));
    let columns = columns!(PresenceInterval:
        connected_at,
        disconnected_at,
        duration = |row| row.disconnected_at.map(|end| format_elapsed(end.saturating_sub(row.connected_at))),
        reason = |row| describe_reason(row),
        node,
        peername,
    );
    print_items(&history.intervals, &columns);
}

fn describe_reason(interval: &PresenceInterval) -> String {
    let detail = interval.detail.as_ref().map(|detail| format!(" ({detail})")).unwrap_or_default();
    format_value(&interval.reason) + &detail
}

fn print_outages(list: PresenceOutageList) {
    let columns = columns!(PresenceOutage:
        from = |outage| format_time(outage.from),
        until,
        duration = |outage| format_elapsed(outage.until.saturating_sub(outage.from)),
        cause,
    );
    println!("{}\n{}", TextTable::from_items(&list.items, &columns), format_count(list.items.len() as u64, "outage"));
}

fn print_group_uptime(report: PresenceGroupUptime) {
    let clients = format_count(report.clients, "client");
    println!(
        "{}: {clients}, {}",
        format_value(&report.name),
        describe_uptime(report.uptime, report.since, report.until)
    );
    let mut table = TextTable::new(&["from", "mean_online"]);
    for point in &report.curve {
        table.push_row(vec![format_time(point.at), format!("{:.1}", point.online)]);
    }
    print!("\n{table}");
}

fn describe_uptime(uptime: Option<f64>, since: u64, until: u64) -> String {
    let uptime = uptime.map_or_else(|| "unknown".to_owned(), format_percentage);
    format!("uptime {uptime} from {} to {}", format_time(since), format_time(until))
}

/// Formats a fraction as a percentage. Only an uptime without any outage is shown as 100 %.
fn format_percentage(fraction: f64) -> String {
    let percentage = if fraction < 1.0 { (fraction * 100.0).min(99.999) } else { 100.0 };
    format!("{percentage:.3} %")
}

/// Formats a length of time in its two largest units, such as `3h 12m`.
fn format_elapsed(ms: u64) -> String {
    let secs = ms / 1_000;
    match secs {
        0 => format!("{ms}ms"),
        1..60 => format!("{secs}s"),
        60..3_600 => format!("{}m {}s", secs / 60, secs % 60),
        3_600..86_400 => format!("{}h {}m", secs / 3_600, secs % 3_600 / 60),
        86_400.. => format!("{}d {}h", secs / 86_400, secs % 86_400 / 3_600),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_outage_is_not_rounded_away() {
        assert_eq!([1.0, 0.999_999_9, 0.75].map(format_percentage), ["100.000 %", "99.999 %", "75.000 %"]);
    }

    #[test]
    fn elapsed_time_has_its_two_largest_units() {
        let formatted = [999, 59_999, 61_000, 11_520_000, 90_000_000].map(format_elapsed);
        assert_eq!(formatted, ["999ms", "59s", "1m 1s", "3h 12m", "1d 1h"]);
    }
}
