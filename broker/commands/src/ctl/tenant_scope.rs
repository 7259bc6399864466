//! What the global option `--tenant` does to the other commands.

use rollcall_access::ANY_TENANT;
use rollcall_proto::tenant::{self, InvalidTenantName, Tenant};
use rollcall_proto::topic::TopicFilter;
use rollcall_util::percent;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::{Value, json};

use super::CtlCommand;
use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use crate::terminal::{Column, TextTable};

/// The lists that the node can filter by tenant.
const FILTERED_LISTS: [&str; 7] =
    ["sessions", "subscriptions", "presence", "events", "users", "policies", "block-rules"];

pub(super) fn parse_tenant_arg(name: &str) -> Result<String, InvalidTenantName> {
    if name != ANY_TENANT {
        Tenant::parse(name)?;
    }
    Ok(name.to_owned())
}

/// Refuses a command that would ignore the tenant, and so show or change more than was meant.
pub(super) fn check_command(command: &CtlCommand, tenant: &str) -> Result<(), CtlError> {
    let is_about_rules = matches!(command, CtlCommand::Policies { .. } | CtlCommand::BlockRules { .. });
    let is_about_one_tenant = match command {
        CtlCommand::Presence(args) => args.is_about_clients(),
        other => matches!(
            other,
            CtlCommand::Sessions(_)
                | CtlCommand::Session(_)
                | CtlCommand::Subscriptions(_)
                | CtlCommand::Problems
                | CtlCommand::Kick(_)
                | CtlCommand::Packets { .. }
                | CtlCommand::Events(_)
                | CtlCommand::Publish(_)
                | CtlCommand::Messages(_)
                | CtlCommand::Retained { .. }
                | CtlCommand::Delayed(_)
                | CtlCommand::SharedGroups { .. }
                | CtlCommand::Users { .. }
                | CtlCommand::Access { .. }
        ),
    };
    let applies = is_about_rules || (is_about_one_tenant && tenant != ANY_TENANT);
    if applies { Ok(()) } else { Err(CtlError::TenantUnsupported(tenant.to_owned())) }
}

impl AdminClient<'_> {
    fn single_tenant(&self) -> Option<Tenant> {
        Tenant::parse(self.tenant?).ok()
    }

    /// Returns the full name of a client id, topic or filter. One that was copied from a list is full already.
    pub(super) fn full_name(&self, name: &str) -> String {
        let tenant = self.single_tenant().filter(|tenant| tenant.own_name(name).is_none());
        tenant.map_or_else(|| name.to_owned(), |tenant| tenant.full_name(name))
    }

    /// Like [`Self::full_name`], for the group of a shared subscription.
    pub(super) fn full_group_name(&self, name: &str) -> String {
        let tenant = self.single_tenant().filter(|_| !self.owns_group(name));
        tenant.map_or_else(|| name.to_owned(), |tenant| tenant.full_group_name(name))
    }

    /// Like [`Self::full_name`], for a filter that may be shared, or one for events.
    pub(super) fn full_subscription(&self, filter: &str) -> String {
        match (self.single_tenant(), TopicFilter::parse(filter)) {
            (Some(tenant), Ok(parsed)) if tenant.own_filter(parsed).is_none() => tenant.full_filter(parsed),
            _ => filter.to_owned(),
        }
    }

    /// Returns whether a group is in the command's scope.
    pub(super) fn owns_group(&self, full_name: &str) -> bool {
        self.tenant.is_none() || tenant::split_group_name(full_name).map(|(tenant, _)| tenant) == self.tenant
    }

    /// Returns what to append to a path with a query, so that a list has only the tenant's items.
    pub(super) fn tenant_filter_for(&self, path: &str) -> String {
        let is_filtered = path.split_once('?').is_some_and(|(list, _)| FILTERED_LISTS.contains(&list));
        query_suffix(&[("tenant", self.tenant.filter(|_| is_filtered))])
    }

    /// Like [`Self::print_list`]. The last column is the tenant, and is left out if no entry has one.
    pub(super) fn print_list_with_tenants<T: DeserializeOwned>(
        &self,
        list: &str,
        columns: &[Column<T>],
        has_tenant: fn(&T) -> bool,
    ) -> Result<(), CtlError> {
        let items = self.collect_items(list, "")?;
        let column_count = columns.len() - usize::from(!items.iter().any(has_tenant));
        self.print_table(&TextTable::from_items(&items, &columns[..column_count]));
        Ok(())
    }

    /// Creates or replaces a policy or block rule, as one of the tenant if there is one.
    pub(super) fn set_rule(&self, section: &str, name: &str, rule: &impl Serialize) -> Result<(), CtlError> {
        let mut rule = json!(rule);
        if let (Some(tenant), Value::Object(fields)) = (self.tenant, &mut rule) {
            self.check_entry_in_scope(section, name)?;
            fields.insert("tenant".to_owned(), tenant.into());
        }
        self.set_entry(section, name, &rule)
    }

    /// Fails if an entry of this name exists outside the tenant.
    pub(super) fn check_entry_in_scope(&self, section: &str, name: &str) -> Result<(), CtlError> {
        let Some(tenant) = self.tenant else { return Ok(()) };
        match self.get(&format!("{section}/{}", percent::encode(name))) {
            Ok(entry) if entry["tenant"] != tenant => {
                Err(CtlError::EntryOutsideTenant { name: name.to_owned(), tenant: tenant.to_owned() })
            }
            Ok(_) | Err(CtlError::Refused { status: 404, .. }) => Ok(()),
            Err(error) => Err(error),
        }
    }
}
