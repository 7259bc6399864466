//! `ctl top`: the clients and topics with the most messages, bytes, queued or dropped messages, or takeovers.

use std::collections::BTreeSet;
use std::thread;

use clap::builder::{PossibleValue, PossibleValuesParser};
use clap::{Args, Subcommand};
use rollcall_api::stats::{TopClients, TopTopics};
use serde_json::{Value, json};

use crate::ctl::client::{AdminClient, query_suffix};
use crate::ctl::error::CtlError;
use crate::ctl::input::validate_duration;
use crate::ctl::stats::missing_nodes_warning;
use crate::terminal::{TextTable, format_bytes, format_value, print_json};

const DEFAULT_LIMIT: u16 = 10;
/// The default number of rows in each table of the summary.
const SUMMARY_LIMIT: u16 = 3;

#[derive(Debug, Args)]
pub(super) struct RankingArgs {
    /// Short for `clients --by`. Without it or a command, the top clients and topics of each kind are shown
    #[arg(long, value_name = "MEASURE", value_parser = client_measures())]
    by: Option<String>,
    /// How many rows to show: by default 10, or 3 of each kind
    #[arg(long, value_name = "NUMBER", global = true, value_parser = clap::value_parser!(u16).range(1..=1000))]
    limit: Option<u16>,
    /// Rank by this much of the past, such as 1h or 7d, instead of by the last minute
    #[arg(long, value_name = "DURATION", global = true, value_parser = validate_duration)]
    span: Option<String>,
    #[command(subcommand)]
    command: Option<RankingCommand>,
}

#[derive(Debug, Subcommand)]
enum RankingCommand {
    /// List the top clients of the last minute
    Clients {
        /// What to rank by. `queued` counts the messages that wait now. Many `takeovers` mean that two clients share a
        /// client id
        #[arg(long, value_name = "MEASURE", default_value = "messages_in", value_parser = client_measures())]
        by: String,
    },
    /// List the top topics of the last minute. Needs the operator role
    Topics {
        /// What to rank by
        #[arg(long, value_name = "MEASURE", default_value = "messages", value_parser = topic_measures())]
        by: String,
    },
}

fn client_measures() -> PossibleValuesParser {
    PossibleValuesParser::new([
        PossibleValue::new("messages_in").alias("messages"),
        PossibleValue::new("messages_out"),
        PossibleValue::new("bytes_in").alias("bytes"),
        PossibleValue::new("bytes_out"),
        PossibleValue::new("queued").alias("queue"),
        PossibleValue::new("dropped").alias("drops"),
        PossibleValue::new("takeovers").alias("takeover"),
        PossibleValue::new("unmatched"),
    ])
}

fn topic_measures() -> PossibleValuesParser {
    PossibleValuesParser::new([
        PossibleValue::new("messages").alias("messages_in"),
        PossibleValue::new("bytes").alias("bytes_in"),
    ])
}

/// What a ranking lists.
#[derive(Clone, Copy)]
pub(crate) enum RankingSubject {
    Clients,
    Topics,
}

impl RankingSubject {
    fn plural(self) -> &'static str {
        match self {
            Self::Clients => "clients",
            Self::Topics => "topics",
        }
    }

    /// Returns the heading of the ranking by the measure `by`.
    pub(crate) fn title(self, by: &str, span: Option<&str>) -> String {
        let period = if by == "queued" { "now".to_owned() } else { format!("last {}", span.unwrap_or("minute")) };
        format!("Top {} by {}, {period}", self.plural(), by.replace('_', " "))
    }
}

/// A ranking of clients or of topics.
pub(crate) struct Ranking {
    pub items: Vec<RankedItem>,
    pub total: u64,
    missing_nodes: Vec<String>,
    /// The response, for `--json`.
    json: Value,
}

pub(crate) struct RankedItem {
    /// A client id or a topic.
    pub name: String,
    pub value: u64,
    node: Option<String>,
}

/// A ranking by the measure `by`, or why it is not available.
pub(crate) struct FetchedRanking {
    pub subject: RankingSubject,
    pub by: &'static str,
    pub response: Result<Ranking, CtlError>,
}

impl AdminClient<'_> {
    pub(super) fn run_rankings(&self, args: &RankingArgs) -> Result<(), CtlError> {
        let span = args.span.as_deref();
        let (subject, by) = match (&args.by, &args.command) {
            (None, None) => return self.show_ranking_summary(args.limit.unwrap_or(SUMMARY_LIMIT), span),
            (Some(by), None) | (None, Some(RankingCommand::Clients { by })) => (RankingSubject::Clients, by),
            (None, Some(RankingCommand::Topics { by })) => (RankingSubject::Topics, by),
            (Some(_), Some(_)) => return Err(CtlError::ArgumentBeforeCommand { example: "top clients --by dropped" }),
        };
        let ranking = self.get_ranking(subject, by, args.limit.unwrap_or(DEFAULT_LIMIT), span)?;
        self.print_json_or(&ranking.json, || print!("{}", format_ranking(subject, by, span, &ranking)));
        missing_nodes_warning(&ranking.missing_nodes).inspect(|warning| eprintln!("{warning}"));
        Ok(())
    }

    fn get_ranking(
        &self,
        subject: RankingSubject,
        by: &str,
        limit: u16,
        span: Option<&str>,
    ) -> Result<Ranking, CtlError> {
        let span = query_suffix(&[("span", span)]);
        let json = self.get(&format!("top/{}?by={by}&limit={limit}{span}", subject.plural()))?;
        Ok(match subject {
            RankingSubject::Clients => {
                let TopClients { items, total, missing_nodes, .. } = self.parse(&json)?;
                let items = items.into_iter().map(|item| RankedItem {
                    name: item.clientid,
                    value: item.value,
                    node: item.node,
                });
                Ranking { items: items.collect(), total, missing_nodes, json }
            }
            RankingSubject::Topics => {
                let TopTopics { items, total, missing_nodes, .. } = self.parse(&json)?;
                let items =
                    items.into_iter().map(|item| RankedItem { name: item.topic, value: item.value, node: None });
                Ranking { items: items.collect(), total, missing_nodes, json }
            }
        })
    }

    /// Fetches rankings concurrently, because each request waits for any node that does not respond.
    pub(crate) fn get_rankings<const N: usize>(
        &self,
        requests: [(RankingSubject, &'static str, u16); N],
        span: Option<&str>,
    ) -> [FetchedRanking; N] {
        thread::scope(|scope| {
            let threads = requests.map(|(subject, by, limit)| {
                scope.spawn(move || FetchedRanking {
                    subject,
                    by,
                    response: self.get_ranking(subject, by, limit, span),
                })
            });
            threads.map(|thread| thread.join().unwrap_or_else(|panic| std::panic::resume_unwind(panic)))
        })
    }

    /// Prints the rankings that find a flooding client, one that does not read, and two that share a client id.
    fn show_ranking_summary(&self, limit: u16, span: Option<&str>) -> Result<(), CtlError> {
        let mut summary = json!({ "clients": {}, "topics": {} });
        let mut sections = Vec::new();
        let mut warnings = BTreeSet::new();
        let rankings = self.get_rankings(
            [
                (RankingSubject::Clients, "messages_in", limit),
                (RankingSubject::Clients, "queued", limit),
                (RankingSubject::Clients, "dropped", limit),
                (RankingSubject::Clients, "takeovers", limit),
                (RankingSubject::Topics, "messages", limit),
            ],
            span,
        );
        for FetchedRanking { subject, by, response } in rankings {
            match (response, subject) {
                (Ok(ranking), _) => {
                    sections.push(format_ranking(subject, by, span, &ranking));
                    warnings.extend(missing_nodes_warning(&ranking.missing_nodes));
                    summary[subject.plural()][by] = ranking.json;
                }
                // Viewers may see clients, but no topics.
                (Err(error @ CtlError::Refused { status: 403, .. }), RankingSubject::Topics) => {
                    warnings.insert(format!("topics are not shown: {error}"));
                }
                (Err(error), _) => return Err(error),
            }
        }
        if self.json {
            print_json(&summary);
        } else {
            println!("{}\n`rollcall ctl session CLIENT_ID` shows the details of a client", sections.join("\n"));
        }
        warnings.iter().for_each(|warning| eprintln!("{warning}"));
        Ok(())
    }
}

/// Formats a ranking as a title and a table.
fn format_ranking(subject: RankingSubject, by: &str, span: Option<&str>, ranking: &Ranking) -> String {
    let title = subject.title(by, span);
    if ranking.items.is_empty() {
        return format!("{title}: none\n");
    }
    let headings: &[&str] = match subject {
        RankingSubject::Clients => &["client_id", by, "share", "node"],
        RankingSubject::Topics => &["topic", by, "share"],
    };
    let mut table = TextTable::new(headings);
    for item in &ranking.items {
        let value = if by.starts_with("bytes") { format_bytes(item.value) } else { item.value.to_string() };
        let cells =
            [format_value(&item.name), value, format_share(item.value, ranking.total), format_value(&item.node)];
        table.push_row(cells.into_iter().take(headings.len()).collect());
    }
    format!("{title}\n{table}")
}

/// Formats `value` as a percentage of the ranking's total.
pub(crate) fn format_share(value: u64, total: u64) -> String {
    let total = total.max(value).max(1);
    format!("{:.0} %", value as f64 * 100.0 / total as f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranking_shows_units_and_shares_and_escapes_client_ids() {
        let items = vec![RankedItem { name: "a\nb".to_owned(), value: 3072, node: None }];
        let ranking = Ranking { items, total: 4096, missing_nodes: Vec::new(), json: Value::Null };
        assert_eq!(
            format_ranking(RankingSubject::Clients, "bytes_in", None, &ranking),
            "Top clients by bytes in, last minute\nCLIENT_ID  BYTES_IN  SHARE  NODE\na\\nb       3.0 KiB   75 %   -\n"
        );
    }
}
