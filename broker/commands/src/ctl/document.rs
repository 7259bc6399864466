//! The commands `export`, `diff` and `apply`. The node validates and compares; these read the files and print the result.

pub(super) mod files;
mod references;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use rollcall_api::document::{DocumentReport, EntryAction};
use rollcall_util::percent;
use rollcall_util::text::escape_controls;
use serde_json::Value;

use super::client::AdminClient;
use super::error::CtlError;
use crate::terminal::{format_value, parse_duration_arg, print_json};
use files::Document;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How many unowned entries of one kind are printed.
const MAX_LISTED_UNOWNED: usize = 20;

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// Include the users' password hashes
    #[arg(long)]
    password_hashes: bool,
    /// Add the key x-owners, with the owners of each entry that was applied
    #[arg(long)]
    owners: bool,
    /// Print the JSON Schema of documents instead, for editors
    #[arg(long, conflicts_with_all = ["password_hashes", "owners"])]
    schema: bool,
}

#[derive(Debug, Args)]
pub(super) struct DocumentArgs {
    /// A YAML or JSON file, a folder of them, or - for standard input. May be repeated
    #[arg(short, long = "file", value_name = "PATH", required = true)]
    files: Vec<PathBuf>,
    /// Delete what was applied before and is no longer in the document
    #[arg(long)]
    prune: bool,
    /// A name for this document, so that --prune leaves the entries of others alone
    #[arg(long, value_name = "NAME", default_value = "default")]
    owner: String,
}

#[derive(Debug, Args)]
pub(super) struct ApplyArgs {
    #[command(flatten)]
    document: DocumentArgs,
    /// Allow discarding queued messages, and pruning with an empty document
    #[arg(long)]
    force: bool,
    /// Try again for this long while the cluster is unavailable, such as 5m
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg)]
    retry_for: Option<Duration>,
}

impl DocumentArgs {
    fn diff_path(&self) -> String {
        format!("document/diff?{}", self.query())
    }

    fn query(&self) -> String {
        format!("prune={}&owner={}", self.prune, percent::encode(&self.owner))
    }
}

impl AdminClient<'_> {
    pub(super) fn export_document(&self, args: &ExportArgs) -> Result<(), CtlError> {
        let path = if args.schema {
            "document/schema".to_owned()
        } else {
            format!("document?password_hashes={}&owners={}", args.password_hashes, args.owners)
        };
        let mut document = self.get(&path)?;
        if !args.schema {
            references::replace_missing_files(&mut document);
        }
        if self.json || args.schema {
            print_json(format_args!("{document:#}"));
        } else {
            print!("{}", files::to_yaml(&document)?);
        }
        Ok(())
    }

    pub(super) fn diff_document(&self, args: &DocumentArgs) -> Result<(), CtlError> {
        let report = self.preview_document(args).map_err(|error| CtlError::DiffFailed(error.into()))?;
        if report.changes.is_empty() || self.read_only { Ok(()) } else { Err(CtlError::Differs) }
    }

    fn preview_document(&self, args: &DocumentArgs) -> Result<DocumentReport, CtlError> {
        let document = Document::read(&args.files)?;
        let mut response = self.send_document(&args.diff_path(), &document, Duration::ZERO)?;
        self.update(&mut response, |report| document.redact_report(report))?;
        let report = self.parse(&response)?;
        document.check_blank_rules(&report)?;
        print_notes(&document, &report);
        self.print_json_or(&response, || {
            print_report(&report, ["to create", "to update", "to delete"], true);
            print_unowned(&report);
        });
        Ok(report)
    }

    pub(super) fn apply_document(&self, args: &ApplyArgs) -> Result<(), CtlError> {
        if self.dry_run {
            return self.preview_document(&args.document).map(drop);
        }
        self.check_method_allowed("POST")?;
        let path = format!("document/apply?{}&force={}", args.document.query(), args.force);
        let document = Document::read(&args.document.files)?;
        let retry_time = args.retry_for.unwrap_or_default();
        if args.document.prune && !args.force && document.has_blank_rules() {
            let preview = self.send_document(&args.document.diff_path(), &document, retry_time)?;
            document.check_blank_rules(&self.parse(&preview)?)?;
        }
        let mut response = self.send_document(&path, &document, retry_time)?;
        self.update(&mut response, |report| document.redact_report(report))?;
        let report = self.parse(&response)?;
        print_notes(&document, &report);
        self.print_json_or(&response, || print_report(&report, ["created", "updated", "deleted"], false));
        Ok(())
    }

    /// Sends the document, prints any errors with their places, and returns the node's report.
    fn send_document(&self, path: &str, document: &Document, retry_time: Duration) -> Result<Value, CtlError> {
        let body = document.to_json()?;
        let deadline = Instant::now() + retry_time;
        loop {
            match self.post_document(path, &body) {
                Err(error @ (CtlError::Unreachable { .. } | CtlError::Refused { status: 503, .. }))
                    if Instant::now() < deadline =>
                {
                    eprintln!("trying again: {error}");
                    std::thread::sleep(RETRY_INTERVAL);
                }
                Err(CtlError::EntriesRefused { detail, errors }) => {
                    errors.iter().for_each(|error| eprintln!("{}", document.describe(error)));
                    return Err(CtlError::EntriesRefused { detail, errors });
                }
                result => return result,
            }
        }
    }
}

/// Prints a report's warnings, and the variables that are not set.
fn print_notes(document: &Document, report: &DocumentReport) {
    report.warnings.iter().for_each(|warning| eprintln!("warning: {}", document.describe(warning)));
    match document.unset_variables() {
        [] => {}
        [name] => eprintln!("note: {name} is not set, so the stored value stays"),
        [name, others @ ..] => {
            eprintln!("note: {name} and {} more are not set, so the stored values stay", others.len())
        }
    }
}

/// `labels` are for the numbers of entries to create, update and delete.
fn print_report(report: &DocumentReport, labels: [&str; 3], shows_new_fields: bool) {
    let mut totals = String::new();
    let actions = [(EntryAction::Create, '+'), (EntryAction::Update, '~'), (EntryAction::Delete, '-')];
    for ((action, sign), label) in actions.into_iter().zip(labels) {
        let changes: Vec<_> = report.changes.iter().filter(|change| change.action == action).collect();
        for change in &changes {
            println!("{sign} {}/{}", format_value(&change.kind), format_value(&change.name));
            for field in change.fields.iter().filter(|_| action != EntryAction::Create || shows_new_fields) {
                let is_new = action == EntryAction::Create && field.before.is_null();
                let description = if is_new {
                    describe_value(&field.after)
                } else {
                    describe_field_change(&field.before, &field.after)
                };
                println!("    {}: {description}", format_value(&field.field));
            }
        }
        totals += &format!("{} {label}, ", changes.len());
    }
    println!("{totals}{} unchanged", report.unchanged);
    if report.prunable != 0 {
        println!("--prune would delete {} that the document no longer has", report.prunable);
    }
}

fn print_unowned(report: &DocumentReport) {
    for unowned in report.unowned.iter().flatten() {
        let names: Vec<_> = unowned.names.iter().take(MAX_LISTED_UNOWNED).collect();
        let more = match unowned.count.saturating_sub(names.len()) {
            0 => String::new(),
            count => format!(" and {count} more"),
        };
        println!("{} that nobody owns: {}{more}", format_value(&unowned.kind), format_value(&names));
    }
}

fn describe_value(value: &Value) -> String {
    match value {
        Value::Null => "not set".to_owned(),
        Value::String(text) if text.contains("-----BEGIN") => "PEM text".to_owned(),
        _ => escape_controls(&value.to_string()),
    }
}

fn describe_field_change(before: &Value, after: &Value) -> String {
    let texts = [before, after].map(describe_value);
    if texts[0] == texts[1] { "changed".to_owned() } else { texts.join(" -> ") }
}
