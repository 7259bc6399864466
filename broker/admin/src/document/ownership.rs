//! Records which entries a document manages, and detects those that have been changed in another way since.

use rollcall_access::registry::{APPLIED_SECTION, applied_name, parse_value};
use rollcall_state::roster::Roster;
use rollcall_util::blocking::spawn_blocking;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};
use tokio::time::Instant;

use super::conversions::roster_with_limits;
use super::kinds::{ENTRY_KINDS, EntryKind};
use super::report::list_some;
use crate::state::AdminState;

/// A result is reused for this many times as long as the search took, which bounds its share of a core.
const DRIFT_REUSE_FACTOR: u32 = 200;

/// A value in [`APPLIED_SECTION`].
#[derive(Serialize, Deserialize)]
pub(super) struct AppliedRecord {
    pub owner: String,
    /// See [`fingerprint`].
    pub fingerprint: String,
}

/// Hashes a redacted definition, without the fields that may be managed outside the document.
pub(super) fn fingerprint(kind: &EntryKind, mut definition: Value) -> String {
    if let Some(fields) = definition.as_object_mut() {
        fields.retain(|field, _| !kind.kept_fields.contains(&field.as_str()));
    }
    definition.sort_all_objects();
    hex::encode(&Sha256::digest(definition.to_string())[..8])
}

/// Returns the registry names and records of the managed entries of one kind.
pub(super) fn applied_entries<'a>(
    roster: &'a Roster,
    kind: &'a EntryKind,
) -> impl Iterator<Item = (&'a str, AppliedRecord)> {
    let records = roster.registry_entries(APPLIED_SECTION, Some(&applied_name(kind.section, "")));
    let of_kind = records.map_while(|(name, value)| Some((name.strip_prefix(kind.section)?.strip_prefix('/')?, value)));
    of_kind.filter_map(|(name, value)| Some((name, parse_value(value)?)))
}

/// Periodically compares the managed entries with their fingerprints.
#[derive(Default)]
pub(crate) struct DriftDetector {
    warning: Option<String>,
    reusable_until: Option<Instant>,
}

impl DriftDetector {
    /// Returns a warning if any entry differs from what was applied.
    pub(crate) async fn observe(&mut self, state: &AdminState) -> Option<String> {
        let cluster = state.cluster().ok()?;
        cluster.roster().registry_entries(APPLIED_SECTION, None).next()?;
        let started_at = Instant::now();
        if self.reusable_until.is_none_or(|until| started_at >= until) {
            let roster = roster_with_limits(cluster);
            let state = state.clone();
            self.warning = spawn_blocking(move || drift_warning(&state, &roster)).await.ok()?;
            self.reusable_until = Some(Instant::now() + started_at.elapsed() * DRIFT_REUSE_FACTOR);
        }
        self.warning.clone()
    }
}

fn drift_warning(state: &AdminState, roster: &Roster) -> Option<String> {
    let mut drifted = Vec::new();
    for kind in &ENTRY_KINDS {
        for (name, record) in applied_entries(roster, kind) {
            let definition = roster.registry_entry(kind.section, name).and_then(|stored| (kind.read)(state, stored));
            if definition.is_none_or(|definition| fingerprint(kind, definition) != record.fingerprint) {
                drifted.push(format!("{}/{name}", kind.key));
            }
        }
    }
    (!drifted.is_empty()).then(|| {
        format!("changed or removed since the file was applied: {}. Compare with rollcall ctl diff, and apply the file again", list_some(drifted.into_iter()))
    })
}
