//! Validates one entry of a document, and compares it with the stored one.

use bytes::Bytes;
use rollcall_access::registry::parse_value;
use rollcall_access::{MAX_NAME_CHARS, POLICIES_SECTION, USERS_SECTION};
use rollcall_state::roster::Roster;
use serde_json::value::RawValue;
use serde_json::{Value, json};

use crate::document::conversions::{EntryContext, missing_reference_warnings};
use crate::document::kinds::{BRIDGES_KEY, EntryKind};
use crate::document::ownership::fingerprint;
use crate::document::report::FieldChange;
use crate::document::secrets::keep_stored_values;
use crate::problem::Problem;
use crate::registry::policy_warnings::policy_warnings;
use crate::registry::users::users_file_warning;
use crate::registry::validate_entry_name;
use crate::state::AdminState;

/// The limit of the routes for single entries.
const MAX_ENTRY_BYTES: usize = 2 << 20;

/// An entry as a document has it.
pub(super) struct DeclaredEntry {
    pub kind: &'static EntryKind,
    /// The one of the kind's keys under which it stands.
    pub key: &'static str,
    pub name: String,
    pub definition: Box<RawValue>,
}

/// A valid entry.
pub(super) struct CheckedEntry {
    pub registry_name: String,
    /// `None` if the stored value stays.
    pub value: Option<Bytes>,
    pub changed_fields: Vec<FieldChange>,
    pub fingerprint: String,
    pub warnings: Vec<String>,
}

impl DeclaredEntry {
    /// This blocks while it hashes a password.
    pub fn check(&self, state: &AdminState, roster: &Roster) -> Result<CheckedEntry, Problem> {
        let kind = self.kind;
        let mut definition = self.parse()?;
        let registry_name = (kind.registry_name)(&self.name, &definition)?;
        let stored = roster.registry_entry(kind.section, &registry_name);
        let read = |value: Option<&Bytes>| value.and_then(|value| (kind.read)(state, value));
        let before = read(stored).unwrap_or_default();
        keep_stored_values(kind, &mut definition, &before)?;
        let context = EntryContext { state, roster, name: &self.name, stored };
        // An export always applies to its own cluster, even if an earlier version has accepted what this one would not.
        let built = if stored.is_some() && definition == before { None } else { (kind.build)(context, definition)? };
        let built = built.filter(|value| Some(value) != stored);
        let after = read(built.as_ref()).unwrap_or_else(|| before.clone());

        let mut changed_fields = Vec::new();
        if built.is_some() && !before.is_null() {
            changed_fields = FieldChange::between(&before, &after);
            // The redacted definition gives the same value, unless a secret is new.
            let has_new_secret = || (kind.build)(context, after.clone()).ok().flatten() != built;
            changed_fields.extend((!kind.secret_fields.is_empty() && has_new_secret()).then(FieldChange::of_secrets));
        }
        let value = built.filter(|_| before.is_null() || !changed_fields.is_empty());
        let mut warnings = missing_reference_warnings(roster, &after);
        match kind.section {
            USERS_SECTION => warnings.extend(users_file_warning(state, &self.name)),
            POLICIES_SECTION => {
                warnings.extend(value.iter().filter_map(parse_value).flat_map(|policy| policy_warnings(state, &policy)))
            }
            _ => {}
        }
        Ok(CheckedEntry { registry_name, value, changed_fields, fingerprint: fingerprint(kind, after), warnings })
    }

    fn parse(&self) -> Result<Value, Problem> {
        validate_entry_name(&self.name, MAX_NAME_CHARS)?;
        if self.name.is_empty() {
            return Err(Problem::invalid("the name is empty"));
        }
        if self.definition.get().len() > MAX_ENTRY_BYTES {
            return Err(Problem::invalid(format!("an entry may have {} MiB", MAX_ENTRY_BYTES >> 20)));
        }
        let mut fields = match serde_json::from_str(self.definition.get()).map_err(Problem::invalid)? {
            setting if self.kind.is_settings() => return Ok(setting),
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
