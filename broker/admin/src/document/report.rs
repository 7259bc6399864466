//! What a diff or an apply returns.

use std::collections::BTreeSet;

use rollcall_sinks::definition::REDACTED_PLACEHOLDER;
use serde::Serialize;
use serde_json::Value;
use utoipa::ToSchema;

use crate::problem::EntryMessage;

/// How a document differs from the cluster.
#[derive(Debug, Default, Serialize, ToSchema)]
pub struct DocumentReport {
    pub changes: Vec<EntryChange>,
    /// How many of its entries the cluster has already.
    pub unchanged: usize,
    /// How many more entries `prune` would delete.
    pub prunable: usize,
    pub warnings: Vec<EntryMessage>,
}

/// A change of one entry.
#[derive(Debug, Serialize, ToSchema)]
pub struct EntryChange {
    pub action: EntryAction,
    /// The top-level key, such as `users`.
    pub kind: &'static str,
    pub name: String,
    /// For an update: the fields that differ.
    pub fields: Vec<FieldChange>,
}

#[derive(Clone, Copy, Debug, Serialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum EntryAction {
    Create,
    Update,
    Delete,
}

/// The values of a field, which are null if it is not set. Secrets are shown as `…`.
#[derive(Debug, Serialize, ToSchema)]
pub struct FieldChange {
    /// Its name, `value` for a limit, `owner`, or `secrets` for any that are not shown.
    field: String,
    before: Value,
    after: Value,
}

impl FieldChange {
    /// Compares two redacted definitions.
    pub(super) fn between(before: &Value, after: &Value) -> Vec<FieldChange> {
        let compare = |field: &str, before: &Value, after: &Value| {
            (before != after).then(|| FieldChange {
                field: field.to_owned(),
                before: before.clone(),
                after: after.clone(),
            })
        };
        if !after.is_object() {
            return Vec::from_iter(compare("value", before, after));
        }
        let fields: BTreeSet<&String> =
            [before, after].into_iter().filter_map(Value::as_object).flat_map(|fields| fields.keys()).collect();
        fields.into_iter().filter_map(|field| compare(field, &before[field], &after[field])).collect()
    }

    pub(super) fn of_owner(before: &str, after: &str) -> FieldChange {
        FieldChange { field: "owner".to_owned(), before: before.into(), after: after.into() }
    }

    pub(super) fn of_secrets() -> FieldChange {
        FieldChange {
            field: "secrets".to_owned(),
            before: REDACTED_PLACEHOLDER.into(),
            after: REDACTED_PLACEHOLDER.into(),
        }
    }
}

impl DocumentReport {
    pub(super) fn audit_description(&self) -> String {
        let describe = |EntryChange { action, kind, name, .. }: &EntryChange| {
            format!("{} {kind}/{name}", format!("{action:?}").to_lowercase())
        };
        format!("apply a document: {}", list_some(self.changes.iter().map(describe)))
    }
}

/// Joins the first few texts, and counts the others.
pub(super) fn list_some(mut texts: impl ExactSizeIterator<Item = String>) -> String {
    const MAX_LISTED: usize = 8;
    let listed = texts.by_ref().take(MAX_LISTED).collect::<Vec<_>>().join(", ");
    match texts.len() {
        0 => listed,
        more => format!("{listed} and {more} more"),
    }
}
