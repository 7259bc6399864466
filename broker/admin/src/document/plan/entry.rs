//! Validates one entry of a document, and compares it with the stored one.

use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_access::json::UniqueValue;
use rollcall_api::document::FieldChange;
use rollcall_state::roster::Roster;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use super::blank_values::{check_blank_values, describe_unrendered, warn_about_unrendered_text};
use crate::document::report::{field_changes, secrets_change};
use crate::document::secrets::{SecretSources, keep_stored_values};
use crate::problem::Problem;
use crate::resources::ownership::fingerprint;
use crate::resources::services::ResourceServices;
use crate::resources::{BRIDGES_KEY, EntryContext, Resource, Storage};

/// The limit of the routes for single entries.
const MAX_ENTRY_BYTES: usize = 2 << 20;

/// An entry as a document has it.
pub(in crate::document) struct DeclaredEntry {
    pub resource: &'static Resource,
    /// The one of the resource's keys under which it stands.
    pub key: &'static str,
    pub name: String,
    definition: Box<RawValue>,
    /// The references that the client has resolved, by field.
    references: Option<Box<RawValue>>,
    /// Without this, a repeated plan would hash all passwords again, and a large document would always lose to small ones.
    cached: Mutex<Option<Box<CachedCheck>>>,
}

/// The last result of a check, with the stored value that it was for.
#[derive(Clone)]
struct CachedCheck {
    stored: Option<Bytes>,
    checked: CheckedEntry,
}

/// A valid entry.
#[derive(Clone)]
pub(super) struct CheckedEntry {
    pub registry_name: String,
    /// `None` if the stored value stays.
    pub value: Option<Bytes>,
    pub is_new: bool,
    pub changed_fields: Vec<FieldChange>,
    pub fingerprint: String,
    /// Whether a secret changes, which the fingerprint leaves out.
    pub has_new_secret: bool,
    pub secrets: SecretSources,
    /// For a union: the declared items.
    pub items: Option<Vec<Value>>,
    pub warnings: Vec<String>,
}

impl DeclaredEntry {
    pub fn new(
        resource: &'static Resource,
        key: &'static str,
        name: String,
        definition: Box<RawValue>,
        references: Option<Box<RawValue>>,
    ) -> Self {
        DeclaredEntry { resource, key, name, definition, references, cached: Mutex::default() }
    }

    /// This blocks while it hashes a password.
    pub(super) fn check(&self, services: &ResourceServices, roster: &Roster) -> Result<CheckedEntry, Problem> {
        let definition = self.parse()?;
        let registry_name = self.resource.check_name(&self.name, &definition)?;
        let stored = roster.registry().get(self.resource.section, &registry_name);
        let cached = self.cached.lock().clone();
        if let Some(cached) = cached.filter(|cached| cached.stored.as_ref() == stored) {
            return Ok(cached.checked);
        }
        let context = EntryContext { services, roster, name: &self.name, stored, referenced_fields: &[] };
        let checked = self.compare(context, registry_name, definition)?;
        if self.resource.is_build_cached {
            *self.cached.lock() = Some(Box::new(CachedCheck { stored: stored.cloned(), checked: checked.clone() }));
        }
        Ok(checked)
    }

    fn compare(
        &self,
        context: EntryContext<'_>,
        registry_name: String,
        mut definition: Value,
    ) -> Result<CheckedEntry, Problem> {
        let resource = self.resource;
        let read = |value: Option<&Bytes>| value.and_then(|value| (resource.read)(context.services, value));
        let before = read(context.stored).unwrap_or_default();
        let secrets = SecretSources::of(resource, &mut definition, self.references.as_deref())?;
        let blank_values = check_blank_values(resource, &self.name, &definition, &before);
        keep_stored_values(resource, &mut definition, &before)?;
        let referenced_fields = secrets.referenced_fields();
        let build = |definition| {
            (resource.build)(EntryContext { referenced_fields: &referenced_fields, ..context }, definition)
        };
        // An export always applies to its own cluster, even if an earlier version has accepted what this one would not.
        let may_skip_build = context.stored.is_some() && definition == before && referenced_fields.is_empty();
        let built =
            if may_skip_build { None } else { build(definition)? }.filter(|value| Some(value) != context.stored);
        // Only now, because the build has refused unknown fields without naming those that may be a part of a password.
        let mut warnings = blank_values?;
        let after = read(built.as_ref()).unwrap_or_else(|| before.clone());
        (resource.check_declared)(context, &after)?;

        let is_new = before.is_null();
        let mut changed_fields = if built.is_some() { field_changes(&before, &after) } else { Vec::new() };
        let has_new_secret =
            !is_new && built.as_ref().is_some_and(|built| resource.has_new_secret(context, built, &after));
        changed_fields.extend(has_new_secret.then(secrets_change));
        // A blank entry has the defaults, which for a client are to be enabled and to need no certificate.
        let is_blank = self.definition.get() == "null" && resource.storage == Storage::Client;
        if is_blank && !is_new && !changed_fields.is_empty() {
            return Err(Problem::invalid("it has no value, which would reset its fields: write {} if you mean that"));
        }
        warnings.extend(describe_unrendered(&self.name).map(|mistake| format!("its name: {mistake}")));
        warnings.extend((resource.warnings)(context, &after));
        warnings.extend(warn_about_unrendered_text(&after));
        Ok(CheckedEntry {
            registry_name,
            value: built.filter(|_| is_new || !changed_fields.is_empty()),
            is_new,
            changed_fields,
            has_new_secret,
            secrets,
            items: after.as_array().filter(|_| (resource.is_union)(&self.name)).cloned(),
            fingerprint: fingerprint(resource, after),
            warnings,
        })
    }

    fn parse(&self) -> Result<Value, Problem> {
        if self.definition.get().len() > MAX_ENTRY_BYTES {
            return Err(Problem::invalid(format!("an entry may have {} MiB", MAX_ENTRY_BYTES >> 20)));
        }
        let UniqueValue(definition) = serde_json::from_str(self.definition.get()).map_err(Problem::invalid)?;
        let mut fields = match definition {
            setting if self.resource.is_settings => return Ok(setting),
            Value::Null => serde_json::Map::new(),
            Value::Object(fields) => fields,
            _ => return Err(Problem::invalid("give its fields, each as `field: value`")),
        };
        if self.key == BRIDGES_KEY && fields.entry("type").or_insert(json!("bridge")) != "bridge" {
            return Err(Problem::invalid("type: other types than bridge belong under sinks"));
        }
        Ok(fields.into())
    }
}
