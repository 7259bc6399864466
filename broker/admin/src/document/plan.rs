//! Validates a whole document, and works out what applying it would change.

mod entry;

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rollcall_access::USERS_SECTION;
use rollcall_access::registry::{APPLIED_SECTION, applied_name, parse_value};
use rollcall_state::roster::Roster;
use rollcall_util::blocking::spawn_blocking;

use super::kinds::{Document, ENTRY_KINDS, EntryKind};
use super::ownership::{AppliedRecord, applied_entries};
use super::report::{DocumentReport, EntryAction, EntryChange, FieldChange};
use crate::problem::{EntryMessage, Problem};
use crate::registry::encode_entry;
use crate::registry::users::users_file_warning;
use crate::state::AdminState;
use entry::{CheckedEntry, DeclaredEntry};

const MAX_ENTRIES: usize = 50_000;
/// Hashing a password takes a thread and 19 MiB.
const MAX_CONCURRENT_CHECKS: usize = 2;

/// A write to the registry. `None` stands for a missing entry.
pub(super) struct PlannedWrite {
    pub section: &'static str,
    pub name: String,
    pub before: Option<Bytes>,
    pub after: Option<Bytes>,
}

pub(super) struct Plan {
    /// They include the removal of entries that are gone already, in case an interrupted apply has left their state behind.
    pub writes: Vec<PlannedWrite>,
    /// The roster as it will be.
    pub roster: Roster,
    pub report: DocumentReport,
    pub is_document_empty: bool,
}

struct Planner<'a> {
    state: &'a AdminState,
    owner: &'a str,
    prunes: bool,
    plan: Plan,
    errors: Vec<EntryMessage>,
}

pub(super) async fn plan(
    state: &AdminState,
    roster: Roster,
    mut document: Document,
    owner: &str,
    prunes: bool,
) -> Result<Plan, Problem> {
    let entry_count: usize = document.values().map(|entries| entries.len()).sum();
    if entry_count > MAX_ENTRIES {
        return Err(Problem::invalid(format!(
            "a document may have {MAX_ENTRIES} entries: apply parts, each with its own --owner"
        )));
    }
    let plan =
        Plan { writes: Vec::new(), roster, report: DocumentReport::default(), is_document_empty: entry_count == 0 };
    let mut planner = Planner { state, owner, prunes, plan, errors: Vec::new() };
    for kind in &ENTRY_KINDS {
        let mut entries = Vec::new();
        for key in kind.keys() {
            let definitions = document.remove(key).into_iter().flatten();
            entries.extend(definitions.map(|(name, definition)| DeclaredEntry { kind, key, name, definition }));
        }
        planner.add_kind(kind, entries).await?;
    }
    let known_keys: Vec<_> = ENTRY_KINDS.iter().flat_map(EntryKind::keys).collect();
    for kind in document.into_keys().take(known_keys.len()) {
        planner.errors.push(EntryMessage {
            kind,
            name: None,
            detail: format!("unknown key, expected one of {}", known_keys.join(", ")),
        });
    }
    let mistakes = match planner.errors.len() {
        0 => return Ok(planner.plan),
        1 => "a mistake".to_owned(),
        count => format!("{count} mistakes"),
    };
    Err(Problem::invalid(format!("the document has {mistakes}. Nothing was changed")).with_errors(planner.errors))
}

pub(super) fn message(key: &str, name: &str, detail: impl Into<String>) -> EntryMessage {
    EntryMessage { kind: key.to_owned(), name: Some(name.to_owned()), detail: detail.into() }
}

impl Planner<'_> {
    async fn add_kind(&mut self, kind: &'static EntryKind, entries: Vec<DeclaredEntry>) -> Result<(), Problem> {
        let before = Arc::new(self.plan.roster.clone());
        let state = self.state;
        let check = |entry: DeclaredEntry| {
            let state = state.clone();
            let roster = before.clone();
            spawn_blocking(move || (entry.check(&state, &roster), entry))
        };
        let mut checks = stream::iter(entries).map(check).buffered(MAX_CONCURRENT_CHECKS);
        let mut declared_names = BTreeSet::new();
        while let Some(result) = checks.next().await {
            let (checked, entry) = result.map_err(Problem::internal)?;
            match checked {
                Ok(checked) if declared_names.insert(checked.registry_name.clone()) => {
                    self.add_entry(entry, checked)?
                }
                Ok(CheckedEntry { registry_name, .. }) => {
                    self.errors.push(message(
                        entry.key,
                        &entry.name,
                        format!("another entry is stored as {registry_name:?} too"),
                    ));
                }
                Err(problem) => self.errors.push(message(entry.key, &entry.name, problem.detail())),
            }
        }
        for (name, record) in applied_entries(&before, kind) {
            if record.owner == self.owner && !declared_names.contains(name) {
                self.add_undeclared(kind, name);
            }
        }
        if kind.max_entries < usize::MAX
            && self.plan.roster.registry_entries(kind.section, None).count() > kind.max_entries
        {
            let detail = format!("a cluster may have {}", kind.max_entries);
            self.errors.push(EntryMessage { kind: kind.key.to_owned(), name: None, detail });
        }
        Ok(())
    }

    fn add_entry(&mut self, entry: DeclaredEntry, checked: CheckedEntry) -> Result<(), Problem> {
        let DeclaredEntry { kind, key, name, .. } = entry;
        let CheckedEntry { registry_name, value, mut changed_fields, fingerprint, warnings } = checked;
        let action =
            if value.is_some() && changed_fields.is_empty() { EntryAction::Create } else { EntryAction::Update };
        let record_name = applied_name(kind.section, &registry_name);
        let record = encode_entry(&AppliedRecord { owner: self.owner.to_owned(), fingerprint })?;
        let previous = self.plan.roster.registry_entry(APPLIED_SECTION, &record_name);
        if previous != record.as_ref() {
            let other = previous.and_then(parse_value::<AppliedRecord>).filter(|previous| previous.owner != self.owner);
            changed_fields.extend(other.map(|other| FieldChange::of_owner(&other.owner, self.owner)));
            self.write(APPLIED_SECTION, record_name, record);
        }
        self.plan.report.warnings.extend(warnings.into_iter().map(|warning| message(key, &name, warning)));
        if value.is_none() && changed_fields.is_empty() {
            self.plan.report.unchanged += 1;
            return Ok(());
        }
        self.plan.report.changes.push(EntryChange { action, kind: key, name, fields: changed_fields });
        if value.is_some() {
            self.write(kind.section, registry_name, value);
        }
        Ok(())
    }

    /// Handles an entry that this owner has applied before, and that the document no longer has.
    fn add_undeclared(&mut self, kind: &'static EntryKind, name: &str) {
        let report = &mut self.plan.report;
        if let Some(stored) = self.plan.roster.registry_entry(kind.section, name) {
            if !self.prunes {
                report.prunable += 1;
                return;
            }
            let key = kind.key_of(&(kind.read)(self.state, stored).unwrap_or_default());
            report.changes.push(EntryChange {
                action: EntryAction::Delete,
                kind: key,
                name: name.to_owned(),
                fields: Vec::new(),
            });
            if kind.section == USERS_SECTION {
                report.warnings.extend(users_file_warning(self.state, name).map(|warning| message(key, name, warning)));
            }
        }
        self.write(kind.section, name.to_owned(), None);
    }

    fn write(&mut self, section: &'static str, name: String, after: Option<Bytes>) {
        let before = self.plan.roster.registry_entry(section, &name).cloned();
        self.plan.roster.preview_registry_entry(section, &name, after.clone());
        self.plan.writes.push(PlannedWrite { section, name, before, after });
    }
}

impl Plan {
    pub fn writes_to(&self, section: &str) -> impl Iterator<Item = &PlannedWrite> {
        self.writes.iter().filter(move |write| write.section == section)
    }

    pub fn removed_from(&self, section: &str) -> BTreeSet<&str> {
        self.writes_to(section).filter(|write| write.after.is_none()).map(|write| write.name.as_str()).collect()
    }
}
