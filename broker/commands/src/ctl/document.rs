//! The commands `export`, `diff` and `apply`. The node validates and compares; these read the files and print the result.

pub(super) mod files;
mod references;

use std::path::PathBuf;
use std::time::{Duration, Instant};

use clap::Args;
use rollcall_util::percent;
use rollcall_util::text::escape_controls;
use serde_json::Value;

use super::client::AdminClient;
use super::error::CtlError;
use crate::terminal::{format_value, parse_duration_arg, print_json};
use files::Document;

const RETRY_INTERVAL: Duration = Duration::from_secs(2);

#[derive(Debug, Args)]
pub(super) struct ExportArgs {
    /// Include the users' password hashes
    #[arg(long)]
    password_hashes: bool,
    /// Print the JSON Schema of documents instead, for editors
    #[arg(long, conflicts_with = "password_hashes")]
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
    fn query(&self) -> String {
        format!("prune={}&owner={}", self.prune, percent::encode(&self.owner))
    }
}

impl AdminClient<'_> {
    pub(super) fn export_document(&self, args: &ExportArgs) -> Result<(), CtlError> {
        let path = if args.schema {
            "document/schema".to_owned()
        } else {
            format!("document?password_hashes={}", args.password_hashes)
        };
        let document = self.get(&path)?;
        if self.json || args.schema {
            print_json(format_args!("{document:#}"));
        } else {
            print!("{}", files::to_yaml(&document)?);
        }
        Ok(())
    }

    pub(super) fn diff_document(&self, args: &DocumentArgs) -> Result<(), CtlError> {
        let report = self.preview_document(args).map_err(|error| CtlError::DiffFailed(error.into()))?;
        if items(&report["changes"]).is_empty() || self.read_only { Ok(()) } else { Err(CtlError::Differs) }
    }

    fn preview_document(&self, args: &DocumentArgs) -> Result<Value, CtlError> {
        let report = self.send_document(&format!("document/diff?{}", args.query()), &args.files, Duration::ZERO)?;
        self.print(&report, |report| print_report(report, ["to create", "to update", "to delete"]));
        Ok(report)
    }

    pub(super) fn apply_document(&self, args: &ApplyArgs) -> Result<(), CtlError> {
        if self.dry_run {
            return self.preview_document(&args.document).map(drop);
        }
        self.check_method_allowed("POST")?;
        let path = format!("document/apply?{}&force={}", args.document.query(), args.force);
        let report = self.send_document(&path, &args.document.files, args.retry_for.unwrap_or_default())?;
        self.print(&report, |report| print_report(report, ["created", "updated", "deleted"]));
        Ok(())
    }

    /// Sends the files, prints any errors and warnings with their places, and returns the node's report.
    fn send_document(&self, path: &str, files: &[PathBuf], retry_time: Duration) -> Result<Value, CtlError> {
        let document = Document::read(files)?;
        let body = document.to_json()?;
        let deadline = Instant::now() + retry_time;
        let mut report = loop {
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
                result => break result?,
            }
        };
        document.redact_report(&mut report);
        items(&report["warnings"]).iter().for_each(|warning| eprintln!("warning: {}", document.describe(warning)));
        match document.unset_variables.as_slice() {
            [] => {}
            [name] => eprintln!("note: {name} is not set, so the stored value stays"),
            [name, others @ ..] => {
                eprintln!("note: {name} and {} more are not set, so the stored values stay", others.len())
            }
        }
        Ok(report)
    }
}

fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

/// `labels` are for the numbers of entries to create, update and delete.
fn print_report(report: &Value, labels: [&str; 3]) {
    let mut totals = String::new();
    for ((action, sign), label) in [("create", '+'), ("update", '~'), ("delete", '-')].into_iter().zip(labels) {
        let changes: Vec<_> = items(&report["changes"]).iter().filter(|change| change["action"] == action).collect();
        for change in &changes {
            println!("{sign} {}/{}", format_value(&change["kind"]), format_value(&change["name"]));
            for field in items(&change["fields"]) {
                println!(
                    "    {}: {}",
                    format_value(&field["field"]),
                    describe_field_change(&field["before"], &field["after"])
                );
            }
        }
        totals += &format!("{} {label}, ", changes.len());
    }
    println!("{totals}{} unchanged", report["unchanged"]);
    if report["prunable"] != 0 {
        println!("--prune would delete {} that the document no longer has", report["prunable"]);
    }
}

fn describe_field_change(before: &Value, after: &Value) -> String {
    let texts = [before, after]
        .map(|value| if value.is_null() { "not set".to_owned() } else { escape_controls(&value.to_string()) });
    if before == after || texts.iter().any(|text| text.contains("-----BEGIN")) {
        "changed".to_owned()
    } else {
        texts.join(" -> ")
    }
}
