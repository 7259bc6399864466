//! What the registry holds about a file: the content that is in force, what came before it, and what each node has.

use std::collections::BTreeSet;

use bytes::Bytes;
use rollcall_state::roster::Roster;
use serde::{Deserialize, Serialize};

use super::content::{Content, logins};
use super::id::{FileId, FileKind};
use crate::registry::parsed;

/// By the file's key: a [`History`] as one line of JSON, and then the entries.
pub const FILES: &str = "access-files";
/// By `KEY/NODE`: a [`Report`].
pub const REPORTS: &str = "access-file-reports";

/// Earlier versions that are remembered.
const MOST_EARLIER: usize = 1_000;
/// Removed users and passwords that are remembered.
const MOST_REMOVED: usize = 10_000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct History {
    /// Counts the changes; 0 while there is no content.
    pub generation: u64,
    pub version: u64,
    /// The node whose file it is.
    node: String,
    modified: u64,
    /// The newest first.
    earlier: Vec<u64>,
    /// Marks of users with their hashes; the newest first.
    removed: Vec<u64>,
}

/// What one node has on its disk.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Report {
    /// The version of the last file that could be used.
    pub version: Option<u64>,
    /// The generation that was in force when the node got this version.
    pub since: u64,
    /// Why the file cannot be used now.
    pub error: Option<String>,
}

/// The entries in a value of [`FILES`].
pub fn entries_of(value: &Bytes) -> Bytes {
    value.slice(value.iter().position(|byte| *byte == b'\n').unwrap_or(0)..)
}

impl History {
    pub fn of(value: Option<&Bytes>) -> Self {
        let line = value.and_then(|value| value.split(|byte| *byte == b'\n').next());
        line.and_then(|line| serde_json::from_slice(line).ok()).unwrap_or_default()
    }

    /// Whether a file is a later one, where its node cannot say so because it has not had the content that is in force.
    pub fn is_before(&self, file: &Content) -> bool {
        file.modified >= self.modified
            && !self.earlier.contains(&file.version)
            && !self.removed.iter().any(|login| file.logins.contains(login))
    }

    /// The value that puts `file` in the place of `before`, which has this history.
    pub fn followed_by(&self, kind: FileKind, before: Option<&Bytes>, file: &Content, node: &str) -> Bytes {
        let had = before.map(|value| logins(kind, &entries_of(value))).unwrap_or_default();
        let removed = had.iter().chain(&self.removed).filter(|login| !file.logins.contains(login));
        let next = History {
            generation: self.generation + 1,
            version: file.version,
            node: node.to_owned(),
            modified: file.modified,
            earlier: before
                .map(|_| &self.version)
                .into_iter()
                .chain(&self.earlier)
                .copied()
                .take(MOST_EARLIER)
                .collect(),
            removed: removed.copied().take(MOST_REMOVED).collect(),
        };
        [&serde_json::to_vec(&next).unwrap_or_default()[..], b"\n", &file.entries].concat().into()
    }
}

pub fn report_name(id: &FileId, node: &str) -> String {
    format!("{id}/{node}")
}

/// The files whose content is in the registry.
pub fn stored_files(roster: &Roster) -> impl Iterator<Item = FileId> {
    roster.entries(FILES, None).filter_map(|(key, _)| FileId::parse(key))
}

/// The files that are in the registry, or that some node has reported.
pub fn known_files(roster: &Roster) -> BTreeSet<FileId> {
    let reported = roster.entries(REPORTS, None).filter_map(|(name, _)| FileId::parse(name.split_once('/')?.0));
    stored_files(roster).chain(reported).collect()
}

/// The names of all nodes with their reports. A node without this file in its configuration has none.
pub fn reports<'a>(roster: &'a Roster, id: &FileId) -> impl Iterator<Item = (&'a str, Option<Report>)> {
    roster
        .nodes()
        .map(move |node| (node.name.as_str(), roster.entry(REPORTS, &report_name(id, &node.name)).and_then(parsed)))
}

/// A sentence for each file of each node that is not the one in force.
pub fn complaints(roster: &Roster) -> Vec<String> {
    let mut found = Vec::new();
    for id in known_files(roster) {
        let key = id.to_string();
        let History { generation, version, node: origin, .. } = History::of(roster.entry(FILES, &key));
        found.extend(reports(roster, &id).filter_map(|(node, report)| match report {
            Some(Report { error: Some(error), .. }) => {
                let outcome = if generation == 0 { "this node refuses all clients" } else { "changes nothing" };
                Some(format!("{key} of {node} cannot be used, and {outcome}: {error}"))
            }
            _ if generation == 0 => None,
            Some(report) => (report.version != Some(version)).then(|| {
                format!("{key} of {node} differs from the one in force, which came from {origin}: give all nodes the same file")
            }),
            None => Some(format!("{key} is not set on {node}, but the file of {origin} is in force there too")),
        }));
    }
    found
}
