//! Makes the changes of a plan, in an order in which an interrupted apply can be repeated.
//!
//! An entry's record of ownership is written before or with it, and removed after it and its state.

use futures_util::FutureExt as _;
use rollcall_access::CLIENTS_SECTION;
use rollcall_access::registry::{APPLIED_SECTION, applied_name};
use rollcall_cluster::Cluster;
use rollcall_schema::roster::{ExpectedValue, SetRegistryEntry};
use rollcall_sinks::{SINKS_SECTION, SinkEntry};

use super::conversions::{LIMITS_SECTION, limits_in};
use super::plan::{Plan, PlannedWrite, message};
use super::report::DocumentReport;
use crate::problem::Problem;
use crate::registry::clients::{client_command, end_offline_sessions};
use crate::registry::decode_entry;
use crate::registry::sinks::remove_sink_and_state;
use crate::state::AdminState;

pub(super) async fn commit(state: &AdminState, mut plan: Plan) -> Result<DocumentReport, Problem> {
    let cluster = state.cluster()?;
    // One transaction, so that no client is judged by a part of the new rules.
    let in_one_step = plan.writes.iter().filter(|write| ![SINKS_SECTION, LIMITS_SECTION].contains(&write.section));
    let commands = in_one_step.map(to_command).collect::<Result<_, _>>()?;
    set_entries(cluster, commands).await?;
    end_offline_sessions(cluster, &plan.removed_from(CLIENTS_SECTION)).await?;
    if limits_in(&plan.roster) != plan.roster.limits() {
        cluster.registry().set_limits(limits_in(&plan.roster)).await?;
    }

    // A renamed sink subscribes under its new name before it stops under the old one.
    let mut warnings = Vec::new();
    for PlannedWrite { name, after, .. } in plan.writes_to(SINKS_SECTION) {
        let Some(value) = after else { continue };
        let saved = state.sink_manager()?.put(name, decode_entry::<SinkEntry>(name, value)?.sink).boxed().await?;
        warnings.extend(saved.warning.map(|warning| message("sinks", name, warning)));
    }
    for name in plan.removed_from(SINKS_SECTION) {
        remove_sink_and_state(state, name).boxed().await?;
    }

    let records = plan.writes.iter().filter(|write| write.after.is_none()).map(|write| SetRegistryEntry {
        section: APPLIED_SECTION.into(),
        name: applied_name(write.section, &write.name),
        ..SetRegistryEntry::default()
    });
    let commands = records.collect();
    set_entries(cluster, commands).await?;
    plan.report.warnings.extend(warnings);
    Ok(plan.report)
}

async fn set_entries(cluster: &Cluster, commands: Vec<SetRegistryEntry>) -> Result<(), Problem> {
    if commands.is_empty() { Ok(()) } else { Ok(cluster.registry().set_entries(commands).await?) }
}

fn to_command(PlannedWrite { section, name, before, after }: &PlannedWrite) -> Result<SetRegistryEntry, Problem> {
    if *section == CLIENTS_SECTION {
        return client_command(name, before.clone(), after.clone());
    }
    Ok(SetRegistryEntry {
        section: (*section).into(),
        name: name.clone(),
        value: after.clone(),
        expected: Some(ExpectedValue { value: before.clone() }),
        ..SetRegistryEntry::default()
    })
}
