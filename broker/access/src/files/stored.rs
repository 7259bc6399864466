//! What the registry holds about a file: the content that is in force, what came before it, and what each node has.

use std::collections::BTreeSet;

use bytes::Bytes;
use rollcall_state::roster::Roster;
use serde::{Deserialize, Serialize};

use super::content::{FileContent, login_hashes};
use super::id::{AccessFileId, AccessFileKind};
use crate::registry::parse_value;

/// By the file's key: a [`FileHistory`] as one line of JSON, and then the entries.
pub const FILES_SECTION: &str = "access-files";
/// By `KEY/NODE`: a [`FileReport`].
pub const REPORTS_SECTION: &str = "access-file-reports";

/// Earlier versions that are remembered.
const MAX_EARLIER_VERSIONS: usize = 1_000;
/// Removed users and passwords that are remembered.
const MAX_REMOVED_LOGINS: usize = 10_000;

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct FileHistory {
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
pub struct FileReport {
    /// The version of the last file that could be used.
    pub version: Option<u64>,
    /// The generation that was in force when the node got this version.
    pub since: u64,
    /// Why the file cannot be used now.
    pub error: Option<String>,
}

/// The entries in a value of [`FILES_SECTION`].
pub fn entries_of(value: &Bytes) -> Bytes {
    value.slice(value.iter().position(|byte| *byte == b'\n').unwrap_or(0)..)
}

impl FileHistory {
    pub fn from_entry(value: Option<&Bytes>) -> Self {
        let line = value.and_then(|value| value.split(|byte| *byte == b'\n').next());
        line.and_then(|line| serde_json::from_slice(line).ok()).unwrap_or_default()
    }

    /// Whether a file is a later one, where its node cannot say so because it has not had the content that is in force.
    pub fn is_older_than(&self, file: &FileContent) -> bool {
        file.modified_at_ms >= self.modified
            && !self.earlier.contains(&file.version)
            && !self.removed.iter().any(|login| file.login_hashes.contains(login))
    }

    /// The value that puts `file` in the place of `before`, which has this history.
    pub fn next_entry(&self, kind: AccessFileKind, before: Option<&Bytes>, file: &FileContent, node: &str) -> Bytes {
        let previous_logins = before.map(|value| login_hashes(kind, &entries_of(value))).unwrap_or_default();
        let removed = previous_logins.iter().chain(&self.removed).filter(|login| !file.login_hashes.contains(login));
        let next = FileHistory {
            generation: self.generation + 1,
            version: file.version,
            node: node.to_owned(),
            modified: file.modified_at_ms,
            earlier: before
                .map(|_| &self.version)
                .into_iter()
                .chain(&self.earlier)
                .copied()
                .take(MAX_EARLIER_VERSIONS)
                .collect(),
            removed: removed.copied().take(MAX_REMOVED_LOGINS).collect(),
        };
        [&serde_json::to_vec(&next).unwrap_or_default()[..], b"\n", &file.entries].concat().into()
    }
}

pub fn report_name(id: &AccessFileId, node: &str) -> String {
    format!("{id}/{node}")
}

/// The files whose content is in the registry.
pub fn stored_files(roster: &Roster) -> impl Iterator<Item = AccessFileId> {
    roster.registry_entries(FILES_SECTION, None).filter_map(|(key, _)| AccessFileId::parse(key))
}

/// The files that are in the registry, or that some node has reported.
pub fn known_files(roster: &Roster) -> BTreeSet<AccessFileId> {
    let reported = roster.registry_entries(REPORTS_SECTION, None).filter_map(|(name, _)| AccessFileId::parse(name.split_once('/')?.0));
    stored_files(roster).chain(reported).collect()
}

/// The names of all nodes with their reports. A node without this file in its configuration has none.
pub fn reports<'a>(roster: &'a Roster, id: &AccessFileId) -> impl Iterator<Item = (&'a str, Option<FileReport>)> {
    roster
        .nodes()
        .map(move |node| (node.name.as_str(), roster.registry_entry(REPORTS_SECTION, &report_name(id, &node.name)).and_then(parse_value)))
}

/// A sentence for each file of each node that is not the one in force.
pub fn file_warnings(roster: &Roster) -> Vec<String> {
    let mut warnings = Vec::new();
    for id in known_files(roster) {
        let key = id.to_string();
        let FileHistory { generation, version, node: origin, .. } = FileHistory::from_entry(roster.registry_entry(FILES_SECTION, &key));
        warnings.extend(reports(roster, &id).filter_map(|(node, report)| match report {
            Some(FileReport { error: Some(error), .. }) => {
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
    warnings
}
