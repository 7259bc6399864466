//! Makes the changes of a plan in one transaction, and then completes what a transaction cannot hold.
//!
//! That is the sessions of sinks, and the state of removed sinks and clients. A removed entry leaves a record without owners
//! until its state is gone, so any later apply finishes the work of an interrupted one.

use std::collections::BTreeSet;
use std::sync::Arc;

use futures_util::{FutureExt as _, StreamExt as _, TryStreamExt as _, stream};
use rollcall_access::registry::{APPLIED_SECTION, applied_name};
use rollcall_api::problem::EntryMessage;
use rollcall_cluster::{Cluster, OperationError};
use rollcall_schema::roster::{LimitsChange, RegistryTransaction};
use rollcall_sinks::{SinkEntry, SinkManager};

use super::plan::{Plan, PlannedWrite, message};
use super::revision::{CommitOutcome, commit_against_revision, compare_and_swap};
use crate::problem::Problem;
use crate::registry::clients::end_offline_sessions;
use crate::registry::decode_entry;
use crate::registry::sinks::remove_sink_state;
use crate::resources::clients::client_command;
use crate::resources::limits::limits_in;
use crate::resources::ownership::{leftover_record, leftovers};
use crate::resources::{ALL_RESOURCES, Storage};

const MAX_CONCURRENT_ACTIVATIONS: usize = 32;

/// Makes all changes of a plan, and adds any further warnings to its report.
pub(super) async fn commit(
    cluster: &Cluster,
    sinks: &Arc<SinkManager>,
    plan: &mut Plan,
) -> Result<CommitOutcome, Problem> {
    let mut builder = TransactionBuilder::default();
    for write in &plan.writes {
        builder.add(sinks, write).await?;
    }
    let limits = limits_in(&plan.roster);
    if limits != plan.roster.limits() {
        builder.transaction.limits = Some(LimitsChange { expected: Some(plan.roster.limits()), value: Some(limits) });
    }
    plan.report.warnings.append(&mut builder.warnings);
    let outcome = builder.commit(cluster, sinks, plan).await?;
    if outcome == CommitOutcome::Committed {
        remove_leftovers(cluster, sinks).await?;
    }
    Ok(outcome)
}

#[derive(Default)]
struct TransactionBuilder {
    transaction: RegistryTransaction,
    uses_tenants: bool,
    changed_sinks: BTreeSet<String>,
    warnings: Vec<EntryMessage>,
}

impl TransactionBuilder {
    /// Adds the commands that give an entry its new value and its new record.
    async fn add(&mut self, sinks: &Arc<SinkManager>, write: &PlannedWrite) -> Result<(), Problem> {
        let PlannedWrite { resource, name, before, after, record_before, record_after } = write;
        let commands = &mut self.transaction.entries;
        let record_name = applied_name(resource.section, name);
        commands.push(compare_and_swap(APPLIED_SECTION, &record_name, record_before.clone(), record_after.clone()));
        if after == before {
            return Ok(());
        }
        self.uses_tenants |= after.as_ref().is_some_and(resource.uses_tenants);
        if let (Some(value), None) = (before, after) {
            commands.extend((resource.writes_for_removal)(name, value));
        }
        match (resource.storage, after) {
            (Storage::Plain, _) | (Storage::Sink, None) => {
                commands.push(compare_and_swap(resource.section, name, before.clone(), after.clone()));
            }
            (Storage::Client, _) => commands.push(client_command(name, before.clone(), after.clone())?),
            (Storage::Sink, Some(value)) => {
                let sink = decode_entry::<SinkEntry>(name, value)?.into_definition();
                let update = sinks.prepare_update(name, before.as_ref(), sink).boxed().await?;
                commands.extend(update.commands);
                self.warnings.extend(update.warning.map(|warning| message(resource.key, name, warning)));
                self.changed_sinks.insert(name.clone());
            }
            // Both limits are one field of the transaction.
            (Storage::Limit, _) => {}
        }
        Ok(())
    }

    async fn commit(self, cluster: &Cluster, sinks: &Arc<SinkManager>, plan: &Plan) -> Result<CommitOutcome, Problem> {
        let registry = cluster.registry();
        let epoch_if_changed = |name: &String| self.changed_sinks.contains(name).then(|| sinks.session_epoch(name));
        let declared_sinks: Vec<_> =
            plan.declared_sinks.iter().map(|name| (name.clone(), epoch_if_changed(name))).collect();
        // A plan without writes was true when the roster was read, and needs no place in the log.
        if !self.transaction.entries.is_empty() {
            if self.uses_tenants {
                cluster.enable_tenants().await?;
            }
            if commit_against_revision(cluster, &self.transaction, plan).await? == CommitOutcome::Conflict {
                return Ok(CommitOutcome::Conflict);
            }
        }
        // Also the unchanged sinks, in case an earlier apply was interrupted here.
        let activations = declared_sinks.into_iter().map(|(name, update)| {
            let sinks = sinks.clone();
            async move { sinks.activate(&name, update).await }.boxed()
        });
        let activations: Vec<_> = activations.collect();
        stream::iter(activations).buffer_unordered(MAX_CONCURRENT_ACTIVATIONS).try_collect::<()>().await?;
        if !plan.declared_sinks.is_empty() {
            // A worker may have subscribed first, and then nothing has waited for the other nodes' routes yet.
            registry.wait_for_all_nodes().await?;
        }
        Ok(CommitOutcome::Committed)
    }
}

/// Removes the state of the sinks and clients that an apply has removed, and then their records.
pub(super) async fn remove_leftovers(cluster: &Cluster, sinks: &Arc<SinkManager>) -> Result<(), Problem> {
    let roster = cluster.roster().clone();
    let mut entries = Vec::new();
    for resource in ALL_RESOURCES {
        let names: BTreeSet<&str> = leftovers(&roster, resource).collect();
        let mut removed = names.clone();
        removed.retain(|name| cluster.roster().registry().get(resource.section, name).is_none());
        match resource.storage {
            Storage::Client => end_offline_sessions(cluster, &removed).await?,
            Storage::Sink => {
                for name in removed {
                    remove_sink_state(cluster, sinks, name).boxed().await?;
                }
            }
            Storage::Plain | Storage::Limit => {}
        }
        for name in names {
            let record_name = applied_name(resource.section, name);
            entries.push(compare_and_swap(APPLIED_SECTION, &record_name, Some(leftover_record()), None));
        }
    }
    if entries.is_empty() {
        return Ok(());
    }
    match cluster.registry().commit(RegistryTransaction { entries, limits: None }).await {
        // Another apply has removed some of the records first. The next one finds any that remain.
        Ok(()) | Err(OperationError::Rejected(_)) => Ok(()),
        Err(error) => Err(error.into()),
    }
}
