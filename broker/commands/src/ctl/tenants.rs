//! The `tenants` commands, which show the use of each tenant and set its quotas.

use clap::{Args, Subcommand};
use rollcall_api::tenants::{QuotaUse, TenantRemoval, TenantView};
use rollcall_config::parse_size;
use rollcall_util::percent;
use serde::Serialize;
use serde_json::{Map, Value, json};

use super::client::AdminClient;
use super::error::CtlError;
use crate::terminal::{TextTable, format_bytes, format_count};

/// The value of an option that removes a quota.
const DEFAULT_QUOTA: &str = "default";
/// The quota and the heading of each column of the list.
const LISTED_QUOTAS: [(&str, &str); 6] = [
    ("max_connections", "online"),
    ("max_sessions", "sessions"),
    ("publish_rate", "messages/s"),
    ("publish_byte_rate", "bytes/s"),
    ("max_retained_messages", "retained"),
    ("max_queued_bytes", "queued"),
];

#[derive(Debug, Subcommand)]
pub(super) enum TenantCommand {
    /// List all tenants, each with its use and its quotas. This is the default
    List,
    /// Show a tenant's use of every quota
    Show { name: String },
    /// Declare a tenant, or change its quotas
    ///
    /// Quotas are for the whole cluster, and apply at once. Those that are left out keep their values: remove one with the
    /// value `default`.
    Set {
        /// The tenant, or '*' for the defaults of all tenants
        name: String,
        #[command(flatten)]
        quotas: Box<QuotaArgs>,
    },
    /// Remove a tenant's quotas
    Remove {
        name: String,
        /// Also delete its users, policies, block rules, declared groups, sessions, retained and delayed messages, and presence history
        #[arg(long)]
        purge: bool,
    },
}

/// The quotas to change. A number sets one, and [`DEFAULT_QUOTA`] removes it.
#[derive(Debug, Args, Serialize)]
pub(super) struct QuotaArgs {
    /// Refuse connections beyond this number
    #[arg(long, value_name = "NUMBER", value_parser = parse_number_quota)]
    max_connections: Option<Value>,
    /// Refuse new sessions beyond this number, online and offline together
    #[arg(long, value_name = "NUMBER", value_parser = parse_number_quota)]
    max_sessions: Option<Value>,
    /// Throttle its clients beyond this many messages a second
    #[arg(long, value_name = "NUMBER", value_parser = parse_number_quota)]
    publish_rate: Option<Value>,
    /// Throttle its clients beyond this many bytes a second, such as 1MiB
    #[arg(long, value_name = "SIZE", value_parser = parse_size_quota)]
    publish_byte_rate: Option<Value>,
    /// Refuse to retain messages beyond this number
    #[arg(long, value_name = "NUMBER", value_parser = parse_number_quota)]
    max_retained_messages: Option<Value>,
    /// Refuse to retain messages beyond this total size
    #[arg(long, value_name = "SIZE", value_parser = parse_size_quota)]
    max_retained_bytes: Option<Value>,
    /// Refuse to queue messages beyond this total size
    #[arg(long, value_name = "SIZE", value_parser = parse_size_quota)]
    max_queued_bytes: Option<Value>,
    /// Refuse subscriptions that would take more memory than this on each node
    #[arg(long, value_name = "SIZE", value_parser = parse_size_quota)]
    max_subscription_bytes: Option<Value>,
}

fn parse_number_quota(text: &str) -> Result<Value, &'static str> {
    let number = text.parse::<u64>().ok().map(Value::from);
    number.or((text == DEFAULT_QUOTA).then(|| text.into())).ok_or("a whole number, or `default`")
}

fn parse_size_quota(text: &str) -> Result<Value, &'static str> {
    parse_size(text).map(Value::from).or(parse_number_quota(text).ok()).ok_or("a size such as 64MiB, or `default`")
}

fn tenant_path(name: &str) -> String {
    format!("tenants/{}", percent::encode(name))
}

impl AdminClient<'_> {
    pub(super) fn run_tenants(&self, command: Option<&TenantCommand>) -> Result<(), CtlError> {
        match command.unwrap_or(&TenantCommand::List) {
            TenantCommand::List => self.list_tenants(),
            TenantCommand::Show { name } => self.show(&tenant_path(name), |tenant: TenantView| {
                let mut table = TextTable::new(&["quota", "used", "limit"]);
                for quota in &tenant.quotas {
                    table.push_row(vec![
                        quota.name.clone(),
                        format_amount(quota, quota.used),
                        format_amount(quota, quota.limit),
                    ]);
                }
                print!("{table}");
            }),
            TenantCommand::Set { name, quotas } => self.set_quotas(name, quotas),
            TenantCommand::Remove { name, purge: false } => {
                self.request_json("DELETE", &tenant_path(name))?;
                self.print_confirmation(
                    name,
                    "has no quotas of its own any more; --purge also deletes all that it has",
                );
                Ok(())
            }
            TenantCommand::Remove { name, purge: true } => self.purge_tenant(name),
        }
    }

    fn list_tenants(&self) -> Result<(), CtlError> {
        let headings = LISTED_QUOTAS.map(|(_, heading)| heading);
        let mut table = TextTable::new(&[&["name"][..], &headings].concat());
        for tenant in self.collect_items::<TenantView>("tenants", "")? {
            let cell = |name| tenant.quotas.iter().find(|quota| quota.name == name).map(format_use).unwrap_or_default();
            table.push_row([&[tenant.name.clone()][..], &LISTED_QUOTAS.map(|(name, _)| cell(name))].concat());
        }
        self.print_table_or_hint(&table, "no tenant has quotas, a session or a stored message");
        Ok(())
    }

    fn set_quotas(&self, name: &str, quotas: &QuotaArgs) -> Result<(), CtlError> {
        let path = tenant_path(name);
        let mut definition: Map<String, Value> =
            self.get(&path)?["definition"].as_object().cloned().unwrap_or_default();
        for (field, value) in json!(quotas).as_object().into_iter().flatten() {
            if value == DEFAULT_QUOTA {
                definition.remove(field);
            } else if !value.is_null() {
                definition.insert(field.clone(), value.clone());
            }
        }
        self.send_json("PUT", &path, &definition)?;
        self.print_confirmation(name, "was saved");
        Ok(())
    }

    fn purge_tenant(&self, name: &str) -> Result<(), CtlError> {
        let mut total = TenantRemoval { more: true, ..TenantRemoval::default() };
        while total.more {
            let step: TenantRemoval =
                self.parse(&self.request_json("DELETE", &format!("{}?purge=true", tenant_path(name)))?)?;
            total = TenantRemoval {
                entries: total.entries + step.entries,
                sessions: total.sessions + step.sessions,
                retained_messages: total.retained_messages + step.retained_messages,
                delayed_messages: total.delayed_messages + step.delayed_messages,
                histories: total.histories + step.histories,
                more: step.more,
            };
        }
        self.print_json_or(&json!(total), || {
            let sessions = format_count(total.sessions as u64, "session");
            let retained = format_count(total.retained_messages as u64, "retained message");
            let delayed = match total.delayed_messages {
                0 => String::new(),
                count => format!(" {},", format_count(count, "delayed message")),
            };
            println!(
                "{name} was removed, with {sessions}, {retained},{delayed} and its users, rules and groups ({})",
                total.entries
            );
        });
        Ok(())
    }
}

/// Returns, for example, `12 of 100`.
fn format_use(quota: &QuotaUse) -> String {
    let used = format_amount(quota, quota.used);
    if quota.limit.is_some() { format!("{used} of {}", format_amount(quota, quota.limit)) } else { used }
}

fn format_amount(quota: &QuotaUse, amount: Option<u64>) -> String {
    match amount {
        None => "-".to_owned(),
        Some(bytes) if quota.name.contains("byte") => format_bytes(bytes),
        Some(count) => count.to_string(),
    }
}
