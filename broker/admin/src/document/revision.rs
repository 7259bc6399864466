//! Commits a plan only if no other apply has changed what it relies on.
//!
//! The expected values of its writes are not enough, because a plan also relies on the entries that it leaves as they are. So
//! every apply that changes anything raises a revision, and expects the one that it has seen.

use bytes::Bytes;
use rollcall_access::registry::{APPLIED_SECTION, applied_name, parse_value};
use rollcall_cluster::{Cluster, OperationError};
use rollcall_schema::roster::{ExpectedValue, RegistryTransaction, SetRegistryEntry};
use rollcall_state::roster::Roster;

use super::plan::Plan;
use crate::problem::Problem;
use crate::registry::encode_entry;
use crate::resources::ownership::{Ownership, records};
use crate::resources::{ALL_RESOURCES, CLIENT_GROUPS, Resource};

/// The registry section that counts the applies of each owner, and of all together.
const REVISIONS_SECTION: &str = "document-revisions";
/// No owner can have this name.
const ALL_OWNERS_ENTRY: &str = "*";
/// How often one plan is proposed while other owners change other entries.
const MAX_PROPOSALS: usize = 5;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum CommitOutcome {
    Committed,
    /// Something that the plan relies on has changed since it was made. Nothing was written.
    Conflict,
}

pub(super) async fn commit_against_revision(
    cluster: &Cluster,
    transaction: &RegistryTransaction,
    plan: &Plan,
) -> Result<CommitOutcome, Problem> {
    let mut seen = plan.base.clone();
    for _ in 0..MAX_PROPOSALS {
        let mut transaction = transaction.clone();
        // The owner's own revision always comes from the plan: its applies conflict, whatever they change.
        transaction.entries.extend([raise(&seen, ALL_OWNERS_ENTRY)?, raise(&plan.base, &plan.owner)?]);
        match cluster.registry().commit(transaction).await {
            Ok(()) => return Ok(CommitOutcome::Committed),
            // An entry does not have its expected value.
            Err(OperationError::Rejected(_)) => {}
            Err(error) => return Err(error.into()),
        }
        // Planning a large document takes seconds, so it would never win against a team that applies more often.
        let current = cluster.roster().clone();
        let has_raised = |name: &str| revision(&current, name) != revision(&seen, name);
        let is_unaffected = |resource: &&Resource| has_only_unrelated_changes(plan, &current, resource);
        if !has_raised(ALL_OWNERS_ENTRY) || has_raised(&plan.owner) || !ALL_RESOURCES.iter().all(is_unaffected) {
            break;
        }
        seen = current;
    }
    Ok(CommitOutcome::Conflict)
}

/// Returns whether other owners have left alone what the plan has read of one kind.
///
/// Their records are enough to tell, because another owner cannot declare or drop an entry without changing its record.
fn has_only_unrelated_changes(plan: &Plan, current: &Roster, resource: &Resource) -> bool {
    // A plan counts all entries of a limited kind, and a presence group may name any group of clients.
    let reads_all = (resource.max_entries < usize::MAX && plan.writes_to(resource.section).next().is_some())
        || resource.section == CLIENT_GROUPS.section;
    let is_related = |name: &str| {
        let has_owner = |roster| Ownership::read(roster, resource, name).owners.contains_key(&plan.owner);
        reads_all || has_owner(&plan.base) || has_owner(&plan.roster)
    };
    [(&plan.base, current), (current, &plan.base)].into_iter().all(|(one, other)| {
        let other_record = |name| other.registry().get(APPLIED_SECTION, &applied_name(resource.section, name));
        records(one, resource).all(|(name, record)| other_record(name) == Some(record) || !is_related(name))
    })
}

fn revision<'a>(roster: &'a Roster, name: &str) -> Option<&'a Bytes> {
    roster.registry().get(REVISIONS_SECTION, name)
}

fn raise(roster: &Roster, name: &str) -> Result<SetRegistryEntry, Problem> {
    let current = revision(roster, name);
    let next = current.and_then(parse_value::<u64>).unwrap_or(0) + 1;
    Ok(compare_and_swap(REVISIONS_SECTION, name, current.cloned(), encode_entry(&next)?))
}

pub(super) fn compare_and_swap(
    section: &str,
    name: &str,
    before: Option<Bytes>,
    after: Option<Bytes>,
) -> SetRegistryEntry {
    SetRegistryEntry {
        section: section.into(),
        name: name.into(),
        value: after,
        expected: Some(ExpectedValue { value: before }),
        ..SetRegistryEntry::default()
    }
}
