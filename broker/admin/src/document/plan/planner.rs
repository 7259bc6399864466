//! Works through a document kind by kind, and decides who owns each entry afterwards.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rollcall_access::USERS_SECTION;
use rollcall_access::registry::{APPLIED_SECTION, applied_name};
use rollcall_api::document::{DocumentReport, EntryAction, EntryChange, FieldChange};
use rollcall_api::problem::EntryMessage;
use rollcall_state::roster::Roster;
use rollcall_util::blocking::spawn_blocking;
use serde_json::Value;

use super::entry::{CheckedEntry, DeclaredEntry};
use super::sources::StoredSources;
use super::{Plan, PlannedWrite, message};
use crate::document::report::{field_changes, owners_change};
use crate::document::request::DocumentRequest;
use crate::problem::Problem;
use crate::resources::ownership::{Declaration, Ownership, fingerprint, leaves_state, leftover_record, owned_entries};
use crate::resources::services::ResourceServices;
use crate::resources::users::users_file_warning;
use crate::resources::{ALL_RESOURCES, EntryContext, Resource, Storage};

/// Hashing a password takes a thread and 19 MiB.
const MAX_CONCURRENT_CHECKS: usize = 2;

struct Planner<'a> {
    services: &'a ResourceServices,
    document: &'a DocumentRequest,
    is_forced: bool,
    sources: StoredSources,
    plan: Plan,
    errors: Vec<EntryMessage>,
}

/// What becomes of one entry.
struct EntryOutcome<'a> {
    resource: &'static Resource,
    key: &'static str,
    name: &'a str,
    registry_name: &'a str,
    /// `None` if the stored value stays.
    value: Option<Bytes>,
    action: EntryAction,
    fields: Vec<FieldChange>,
    ownership: Ownership,
}

pub(in crate::document) async fn plan(
    services: &ResourceServices,
    roster: Roster,
    document: &DocumentRequest,
    is_forced: bool,
) -> Result<Plan, Problem> {
    let sources = StoredSources::read(&roster);
    let plan = Plan {
        writes: Vec::new(),
        owner: document.owner.clone(),
        base: roster.clone(),
        roster,
        report: DocumentReport::default(),
        declared_sinks: Vec::new(),
        source_handovers: Vec::new(),
        unset_variables: Vec::new(),
    };
    let mut planner = Planner { services, document, is_forced, sources, plan, errors: document.errors.clone() };
    for resource in ALL_RESOURCES {
        planner.add_resource(resource).await?;
    }
    planner.plan.source_handovers = planner.sources.find_handovers(&planner.plan);
    let mistakes = match planner.errors.len() {
        0 => return Ok(planner.plan),
        1 => "a mistake".to_owned(),
        count => format!("{count} mistakes"),
    };
    Err(Problem::invalid(format!("the document has {mistakes}. Nothing was changed")).with_errors(planner.errors))
}

impl Planner<'_> {
    async fn add_resource(&mut self, resource: &'static Resource) -> Result<(), Problem> {
        let before = Arc::new(self.plan.roster.clone());
        let services = self.services;
        let check = |entry: Arc<DeclaredEntry>| {
            let services = services.clone();
            let roster = before.clone();
            spawn_blocking(move || (entry.check(&services, &roster), entry))
        };
        let entries = self.document.entries.iter().filter(|entry| entry.resource.section == resource.section);
        let entries: Vec<_> = entries.cloned().collect();
        let mut checks = stream::iter(entries).map(check).buffered(MAX_CONCURRENT_CHECKS);
        let mut declared_names = BTreeSet::new();
        while let Some(result) = checks.next().await {
            let (checked, entry) = result.map_err(Problem::internal)?;
            let added = checked.and_then(|checked| {
                if declared_names.insert(checked.registry_name.clone()) {
                    self.add_declared(&entry, checked)
                } else {
                    Err(Problem::invalid(format!("another entry is stored as {:?} too", checked.registry_name)))
                }
            });
            self.errors.extend(added.err().map(|problem| message(entry.key, &entry.name, problem.detail())));
        }
        for (name, ownership) in owned_entries(&before, resource) {
            if ownership.owners.contains_key(&self.document.owner) && !declared_names.contains(name) {
                self.add_undeclared(resource, name, ownership)?;
            }
        }
        if resource.has_more_entries_than(&self.plan.roster, resource.max_entries) {
            let detail = format!("a cluster may have {}", resource.max_entries);
            self.errors.push(EntryMessage { kind: resource.key.to_owned(), name: None, detail });
        }
        if resource.storage == Storage::Sink {
            self.plan.declared_sinks.extend(declared_names);
        }
        Ok(())
    }

    fn add_declared(&mut self, entry: &DeclaredEntry, checked: CheckedEntry) -> Result<(), Problem> {
        let DeclaredEntry { resource, key, name, .. } = entry;
        let CheckedEntry { registry_name, value, is_new, changed_fields, fingerprint, secrets, items, .. } = checked;
        self.plan.report.warnings.extend(checked.warnings.into_iter().map(|warning| message(key, name, warning)));
        let owner = &self.document.owner;
        let mut ownership = Ownership::read(&self.plan.roster, resource, &registry_name);
        let recorded: Vec<_> = ownership.owners.values().map(|declaration| &declaration.references).collect();
        let unset = secrets.describe_unset_variables(key, name, &recorded);
        self.plan.unset_variables.extend(unset.into_iter().map(|detail| message(key, name, detail)));
        let references = secrets.references_to_record(ownership.references_for(owner), value.is_some());

        // The fingerprint stands for what the owners have declared, even if somebody has changed the entry by hand since.
        let is_same_declaration =
            fingerprint == ownership.fingerprint && (!checked.has_new_secret || ownership.has_undeclared_secret);
        ownership.has_undeclared_secret &= !secrets.gives_any();
        if !is_same_declaration && !(resource.is_union)(name) {
            ownership.owners.clear();
        }
        ownership.fingerprint = fingerprint;
        // With `--force`, the operator accepts that a source may not work, so no later apply waits for it either.
        ownership.pending_topics = if resource.storage == Storage::Sink && !self.is_forced {
            self.sources.pending_topics(&self.plan.base, &registry_name, value.as_ref())
        } else {
            BTreeSet::new()
        };
        ownership.owners.insert(owner.clone(), Declaration { references, items });
        let action = if is_new && value.is_some() { EntryAction::Create } else { EntryAction::Update };
        let registry_name = &registry_name;
        let outcome =
            EntryOutcome { resource, key, name, registry_name, value, action, fields: changed_fields, ownership };
        let is_changed = self.add_outcome(outcome)?;
        self.plan.report.unchanged += usize::from(!is_changed);
        Ok(())
    }

    /// Handles an entry that this owner has applied before, and that the document no longer has.
    fn add_undeclared(
        &mut self,
        resource: &'static Resource,
        registry_name: &str,
        mut ownership: Ownership,
    ) -> Result<(), Problem> {
        ownership.owners.remove(&self.document.owner);
        let is_shared = !ownership.owners.is_empty();
        let removal_record = leaves_state(resource).then(leftover_record);
        let Some(stored) = self.plan.roster.registry().get(resource.section, registry_name).cloned() else {
            // It was removed by hand, or by an apply of version 0.3.0 that may have left its state behind.
            self.write(resource, registry_name, None, ownership.encode()?.or(removal_record));
            return Ok(());
        };
        if !self.document.prunes {
            self.plan.report.prunable += usize::from(!is_shared);
            return Ok(());
        }
        let key = resource.key_of(&(resource.read)(self.services, &stored).unwrap_or_default());
        let name = (resource.display_name)(registry_name, &stored);
        if is_shared {
            let action = EntryAction::Update;
            let fields = Vec::new();
            let outcome =
                EntryOutcome { resource, key, name: &name, registry_name, value: None, action, fields, ownership };
            return self.add_outcome(outcome).map(drop);
        }
        if resource.section == USERS_SECTION {
            let warning = users_file_warning(&self.services.access, &name);
            self.plan.report.warnings.extend(warning.map(|warning| message(key, &name, warning)));
        }
        let action = EntryAction::Delete;
        self.plan.report.changes.push(EntryChange {
            action: action.into(),
            kind: key.to_owned(),
            name,
            fields: Vec::new(),
            taken_from: Vec::new(),
        });
        self.write(resource, registry_name, None, removal_record);
        Ok(())
    }

    /// Plans the writes for an entry that exists afterwards, and returns whether the report has a change for it.
    fn add_outcome(&mut self, mut outcome: EntryOutcome<'_>) -> Result<bool, Problem> {
        let stored = self.plan.roster.registry().get(outcome.resource.section, outcome.registry_name).cloned();
        if (outcome.resource.is_union)(outcome.name) {
            self.unite_items(&mut outcome, stored.as_ref())?;
        }
        let EntryOutcome { resource, key, name, registry_name, value, action, mut fields, ownership } = outcome;
        let previous = Ownership::read(&self.plan.roster, resource, registry_name);
        fields.extend(owners_change(&previous.owner_names(), &ownership.owner_names()));
        let is_displaced = |owner: &String| *owner != self.document.owner && !ownership.owners.contains_key(owner);
        let taken_from: Vec<_> = previous.owners.into_keys().filter(is_displaced).collect();
        if !taken_from.is_empty() {
            let warning = format!("this takes it over from {}, who declared it differently", taken_from.join(" and "));
            self.plan.report.warnings.push(message(key, name, warning));
        }
        let is_changed = value.is_some() || !fields.is_empty();
        if is_changed {
            self.plan.report.changes.push(EntryChange {
                action: action.into(),
                kind: key.to_owned(),
                name: name.to_owned(),
                fields,
                taken_from,
            });
        }
        self.write(resource, registry_name, value.or(stored), ownership.encode()?);
        Ok(is_changed)
    }

    /// Makes the outcome's value the union of all its owners' items.
    fn unite_items(&self, outcome: &mut EntryOutcome<'_>, stored: Option<&Bytes>) -> Result<(), Problem> {
        let resource = outcome.resource;
        let before = stored.and_then(|stored| (resource.read)(self.services, stored)).unwrap_or_default();
        let stored_items = before.as_array().map_or(&[][..], Vec::as_slice);
        let mut union: Vec<Value> = Vec::new();
        for declaration in outcome.ownership.owners.values_mut() {
            for item in declaration.items.get_or_insert_with(|| stored_items.to_vec()) {
                if !union.contains(item) {
                    union.push(item.clone());
                }
            }
        }
        let is_same = before.is_array()
            && union.iter().all(|item| stored_items.contains(item))
            && stored_items.iter().all(|item| union.contains(item));
        let after = if is_same { before.clone() } else { union.into() };
        let roster = &self.plan.roster;
        let context =
            EntryContext { services: self.services, roster, name: outcome.name, stored, referenced_fields: &[] };
        outcome.value = if is_same { None } else { (resource.build)(context, after.clone())? };
        outcome.fields = field_changes(&before, &after);
        outcome.ownership.fingerprint = fingerprint(resource, after);
        Ok(())
    }

    fn write(&mut self, resource: &'static Resource, name: &str, after: Option<Bytes>, record_after: Option<Bytes>) {
        let roster = &mut self.plan.roster;
        let record_name = applied_name(resource.section, name);
        let before = roster.registry().get(resource.section, name).cloned();
        let record_before = roster.registry().get(APPLIED_SECTION, &record_name).cloned();
        if before != after || record_before != record_after {
            roster.preview_registry_entry(resource.section, name, after.clone());
            roster.preview_registry_entry(APPLIED_SECTION, &record_name, record_after.clone());
            let name = name.to_owned();
            self.plan.writes.push(PlannedWrite { resource, name, before, after, record_before, record_after });
        }
    }
}
