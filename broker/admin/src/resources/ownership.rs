//! Records which owners declare each entry, and where they have read its secrets.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;
use rollcall_access::registry::{APPLIED_SECTION, applied_name, parse_value};
use rollcall_cluster::Cluster;
use rollcall_sinks::SinkEntry;
use rollcall_sinks::drain::gained_topics;
use rollcall_state::roster::Roster;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use sha2::{Digest as _, Sha256};

use super::{ALL_RESOURCES, Resource, SINK_RESOURCE, Storage};
use crate::problem::Problem;
use crate::registry::encode_entry;

/// Where a client has read a secret.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum SecretReference {
    Env(String),
    File(String),
}

/// By the path of the field, such as `headers.authorization`.
pub(crate) type SecretReferences = BTreeMap<String, SecretReference>;

impl fmt::Display for SecretReference {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            SecretReference::Env(name) => write!(formatter, "the variable {name}"),
            SecretReference::File(path) => write!(formatter, "the file {path}"),
        }
    }
}

/// Who declares an entry. All of its owners have declared the same, unless the resource is a union.
#[derive(Clone, Default)]
pub(crate) struct Ownership {
    /// See [`fingerprint`].
    pub fingerprint: String,
    pub owners: BTreeMap<String, Declaration>,
    /// Whether a `PUT` has replaced a secret, so that the stored one is not what the owners have declared.
    pub has_undeclared_secret: bool,
    /// For a source: the remote topics that it has gained and may take over from another, until an apply sees it working.
    pub pending_topics: BTreeSet<String>,
}

/// What is known about one owner's declaration, beyond the entry's value.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(crate) struct Declaration {
    /// Where its secrets were read from.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub references: SecretReferences,
    /// For a union: this owner's items. Version 0.3.0 has not recorded them, because it had a single owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub items: Option<Vec<Value>>,
}

/// A value in [`APPLIED_SECTION`].
#[derive(Serialize, Deserialize)]
struct AppliedRecord {
    /// Empty in a [`leftover_record`].
    owner: String,
    fingerprint: String,
    #[serde(flatten)]
    declaration: Declaration,
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    other_owners: BTreeMap<String, Declaration>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    has_undeclared_secret: bool,
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pending_topics: BTreeSet<String>,
}

impl Ownership {
    /// Returns the ownership of the entry with this name in the registry. It has no owners if no document declares it.
    pub fn read(roster: &Roster, resource: &Resource, name: &str) -> Self {
        let record = roster.registry().get(APPLIED_SECTION, &applied_name(resource.section, name));
        record.map(Ownership::decode).unwrap_or_default()
    }

    pub fn decode(record: &Bytes) -> Self {
        let Some(record) = parse_value::<AppliedRecord>(record) else { return Ownership::default() };
        let mut owners = record.other_owners;
        owners.extend((!record.owner.is_empty()).then_some((record.owner, record.declaration)));
        let AppliedRecord { fingerprint, has_undeclared_secret, pending_topics, .. } = record;
        Ownership { fingerprint, owners, has_undeclared_secret, pending_topics }
    }

    /// Returns the record, or `None` without owners.
    pub fn encode(mut self) -> Result<Option<Bytes>, Problem> {
        let Some((owner, declaration)) = self.owners.pop_first() else { return Ok(None) };
        let Ownership { fingerprint, owners: other_owners, has_undeclared_secret, pending_topics } = self;
        encode_entry(&AppliedRecord {
            owner,
            fingerprint,
            declaration,
            other_owners,
            has_undeclared_secret,
            pending_topics,
        })
    }

    pub fn owner_names(&self) -> Vec<&str> {
        self.owners.keys().map(String::as_str).collect()
    }

    /// Returns the first owner who has references, and those. All owners have declared the same secrets.
    pub fn first_references(&self) -> Option<(&str, &SecretReferences)> {
        let mut all = self.owners.iter().map(|(owner, declaration)| (owner.as_str(), &declaration.references));
        all.find(|(_, references)| !references.is_empty())
    }

    /// Returns the references of `owner`, or else those of another.
    pub fn references_for(&self, owner: &str) -> Option<&SecretReferences> {
        let own = self.owners.get(owner).map(|declaration| &declaration.references);
        own.filter(|references| !references.is_empty()).or_else(|| Some(self.first_references()?.1))
    }
}

/// Records that a `PUT` is about to replace a secret of an entry, which then no longer comes from its owners' references.
pub(super) async fn forget_secret_sources(cluster: &Cluster, resource: &Resource, name: &str) -> Result<(), Problem> {
    let forget = |ownership: &mut Ownership| {
        ownership.has_undeclared_secret = true;
        ownership.owners.values_mut().for_each(|declaration| declaration.references.clear());
    };
    update_ownership(cluster, resource, name, forget).await
}

/// Records the incoming topics that a `PUT` is about to give a sink, because it may take them over from another.
pub(super) async fn record_gained_topics(
    cluster: &Cluster,
    name: &str,
    before: Option<&Bytes>,
    after: Option<&Bytes>,
) -> Result<(), Problem> {
    let [before, after] = [before, after].map(|value| Some(parse_value::<SinkEntry>(value?)?.into_sink()));
    let gained = after.map(|after| gained_topics(before.as_ref(), &after)).unwrap_or_default();
    if gained.is_empty() {
        return Ok(());
    }
    let record = |ownership: &mut Ownership| ownership.pending_topics.extend(gained.into_iter().map(|it| it.remote));
    update_ownership(cluster, &SINK_RESOURCE, name, record).await
}

/// Does nothing if no document declares the entry.
async fn update_ownership(
    cluster: &Cluster,
    resource: &Resource,
    name: &str,
    update: impl FnOnce(&mut Ownership),
) -> Result<(), Problem> {
    let record_name = applied_name(resource.section, name);
    let before = cluster.roster().registry().get(APPLIED_SECTION, &record_name).cloned();
    let mut ownership = before.as_ref().map(Ownership::decode).unwrap_or_default();
    update(&mut ownership);
    if let Some(after) = ownership.encode()?.filter(|after| Some(after) != before.as_ref()) {
        cluster.registry().compare_and_swap(APPLIED_SECTION, &record_name, before, Some(after)).await?;
    }
    Ok(())
}

/// Returns the record of an entry that is removed, but whose state may not be yet.
pub(crate) fn leftover_record() -> Bytes {
    Bytes::from_static(br#"{"owner":"","fingerprint":""}"#)
}

/// Returns whether a removed entry of this kind has state outside its value.
pub(crate) fn leaves_state(resource: &Resource) -> bool {
    match resource.storage {
        Storage::Client | Storage::Sink => true,
        Storage::Plain | Storage::Limit => false,
    }
}

/// Returns the registry names of the entries of one kind that have a [`leftover_record`].
pub(crate) fn leftovers<'a>(roster: &'a Roster, resource: &'a Resource) -> impl Iterator<Item = &'a str> {
    let candidates = records(roster, resource).take_while(|_| leaves_state(resource));
    candidates.filter(|(_, record)| **record == leftover_record()).map(|(name, _)| name)
}

pub(crate) fn has_leftovers(roster: &Roster) -> bool {
    ALL_RESOURCES.iter().any(|resource| leftovers(roster, resource).next().is_some())
}

/// Hashes a redacted definition, without the fields that may be managed outside the document.
pub(crate) fn fingerprint(resource: &Resource, mut definition: Value) -> String {
    if let Some(fields) = definition.as_object_mut() {
        fields.retain(|field, _| !resource.kept_fields.contains(&field.as_str()));
    }
    definition.sort_all_objects();
    hex::encode(&Sha256::digest(definition.to_string())[..8])
}

/// Returns the registry name and the ownership of each entry of one kind that a document declares.
pub(crate) fn owned_entries<'a>(
    roster: &'a Roster,
    resource: &'a Resource,
) -> impl Iterator<Item = (&'a str, Ownership)> {
    let decoded = records(roster, resource).map(|(name, record)| (name, Ownership::decode(record)));
    decoded.filter(|(_, ownership)| !ownership.owners.is_empty())
}

/// Returns the registry name and the encoded record of each entry of one kind that has one.
pub(crate) fn records<'a>(roster: &'a Roster, resource: &'a Resource) -> impl Iterator<Item = (&'a str, &'a Bytes)> {
    let records = roster.registry().entries(APPLIED_SECTION, Some(&applied_name(resource.section, "")));
    records.map_while(|(name, record)| Some((name.strip_prefix(resource.section)?.strip_prefix('/')?, record)))
}
