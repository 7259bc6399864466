//! The `subscriptions` command.

use clap::Args;
use rollcall_api::sessions::ListedSubscription;

use crate::ctl::client::{AdminClient, query_suffix};
use crate::ctl::error::CtlError;
use crate::ctl::sessions::online_status;
use crate::terminal::{TextTable, columns, format_value};

#[derive(Debug, Args)]
pub(super) struct SubscriptionsArgs {
    /// Only what would get a message on this topic, including sinks, rules, bridges and the queues of groups
    #[arg(long)]
    topic: Option<String>,
    /// Only subscriptions of this client
    #[arg(long, visible_alias = "client")]
    client_id: Option<String>,
    /// Only filters that contain this text
    #[arg(long, value_name = "TEXT")]
    search: Option<String>,
}

impl AdminClient<'_> {
    pub(super) fn list_subscriptions(&self, args: &SubscriptionsArgs) -> Result<(), CtlError> {
        let [topic, client_id] =
            [&args.topic, &args.client_id].map(|name| name.as_deref().map(|name| self.full_name(name)));
        let query = query_suffix(&[
            ("topic", topic.as_deref()),
            ("clientid", client_id.as_deref()),
            ("search", args.search.as_deref()),
        ]);
        let columns = columns!(ListedSubscription:
            clientid = |item| subscriber_name(item),
            filter = |item| item.subscription.filter,
            qos = |item| item.subscription.qos,
            status = |item| subscriber_status(item),
            node,
        );
        let table = TextTable::from_items(&self.collect_items("subscriptions", &query)?, &columns);
        self.print_table_or_hint(&table, "no subscriptions found");
        Ok(())
    }
}

/// Returns the client id, or else something like `sink archive`.
fn subscriber_name(item: &ListedSubscription) -> String {
    match item.kind.as_ref().zip(item.name.as_ref()) {
        Some((kind, name)) => format!("{} {name}", format_value(kind)),
        None => item.clientid.clone(),
    }
}

fn subscriber_status(item: &ListedSubscription) -> &'static str {
    match (&item.kind, item.online) {
        (None, is_online) => online_status(is_online),
        (Some(_), true) => "active",
        (Some(_), false) => "paused",
    }
}
