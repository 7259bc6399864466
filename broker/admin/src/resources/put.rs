//! Validates and stores a single entry of a resource.

use axum::http::HeaderMap;
use bytes::Bytes;
use rollcall_cluster::Cluster;
use rollcall_util::blocking::spawn_blocking;
use serde_json::Value;

use super::clients::client_command;
use super::ownership::{forget_secret_sources, record_gained_topics};
use super::services::ResourceServices;
use super::{EntryContext, Resource, Storage};
use crate::problem::Problem;
use crate::registry::policy_warnings::warning_headers;
use crate::registry::saving::{SaveOutcome, record_creation, save_value};

/// A valid entry that is not stored yet.
pub(crate) struct ValidEntry {
    resource: &'static Resource,
    pub registry_name: String,
    before: Option<Bytes>,
    pub value: Option<Bytes>,
    /// Whether it replaces a value that a document may have read from a variable or a file.
    replaces_secret: bool,
    warnings: Vec<String>,
}

impl Resource {
    /// Validates a definition, and changes nothing.
    pub async fn validate(
        &'static self,
        services: &ResourceServices,
        name: &str,
        definition: Value,
    ) -> Result<ValidEntry, Problem> {
        let registry_name = self.check_name(name, &definition)?;
        let roster = services.cluster.get()?.roster().clone();
        let services = services.clone();
        let name = name.to_owned();
        let validating = spawn_blocking(move || {
            let stored = roster.registry().get(self.section, &registry_name);
            if stored.is_none() && self.has_more_entries_than(&roster, self.max_entries - 1) {
                let Resource { key, max_entries, .. } = self;
                return Err(Problem::invalid(format!(
                    "there are {max_entries} {key}, which is the maximum: remove one"
                )));
            }
            let context =
                EntryContext { services: &services, roster: &roster, name: &name, stored, referenced_fields: &[] };
            let value = (self.build)(context, definition)?.or_else(|| stored.cloned());
            let redacted = value.as_ref().and_then(|value| (self.read)(&services, value)).unwrap_or_default();
            let warnings = (self.warnings)(context, &redacted);
            let is_new_secret = |(stored, built): (&Bytes, &Bytes)| {
                let before = (self.read)(&services, stored).unwrap_or_default();
                self.secret_fields.iter().any(|field| before[field] != redacted[field])
                    || (built != stored && self.has_new_secret(context, built, &redacted))
            };
            let replaces_secret = stored.zip(value.as_ref()).is_some_and(is_new_secret);
            Ok(ValidEntry { resource: self, before: stored.cloned(), registry_name, value, replaces_secret, warnings })
        });
        validating.await.map_err(Problem::internal)?
    }

    /// Creates or replaces an entry. The headers have a warning for each likely mistake.
    pub async fn put(
        &'static self,
        services: &ResourceServices,
        name: &str,
        definition: Value,
    ) -> Result<(SaveOutcome, HeaderMap), Problem> {
        self.validate(services, name, definition).await?.store(services.cluster.get()?).await
    }
}

impl ValidEntry {
    pub fn is_change(&self) -> bool {
        self.value != self.before
    }

    /// Must precede the write, so that an interruption cannot leave a reference that would bring the old secret back.
    pub async fn forget_replaced_secret(&self, cluster: &Cluster) -> Result<(), Problem> {
        if self.replaces_secret {
            forget_secret_sources(cluster, self.resource, &self.registry_name).await?;
        }
        Ok(())
    }

    /// Only for a sink. Must precede the write, so that no apply sees the topics without the record.
    pub async fn record_gained_topics(&self, cluster: &Cluster) -> Result<(), Problem> {
        record_gained_topics(cluster, &self.registry_name, self.before.as_ref(), self.value.as_ref()).await
    }

    /// See [`Resource::put`].
    pub async fn store(self, cluster: &Cluster) -> Result<(SaveOutcome, HeaderMap), Problem> {
        if self.value.as_ref().is_some_and(self.resource.uses_tenants) {
            cluster.enable_tenants().await?;
        }
        self.forget_replaced_secret(cluster).await?;
        let ValidEntry { resource, registry_name: name, before, value, warnings, .. } = self;
        let outcome = match resource.storage {
            Storage::Plain => save_value(cluster, resource.section, &name, value).await?,
            Storage::Client if value == before => SaveOutcome::Unchanged,
            Storage::Client => {
                let existed = cluster.registry().set_entry(client_command(&name, before, value)?).await?;
                if existed { SaveOutcome::Changed } else { record_creation(cluster, resource.section, &name).await? }
            }
            // A sink's `PUT` can also move its position, and that of the limits replaces both of them.
            Storage::Sink | Storage::Limit => {
                return Err(Problem::internal(format!("{} have a route of their own", resource.key)));
            }
        };
        Ok((outcome, warning_headers(warnings)))
    }
}
