//! The `subscriptions` command.

use clap::Args;
use rollcall_api::sessions::ListedSubscription;

use crate::ctl::client::{AdminClient, query_suffix};
use crate::ctl::error::CtlError;
use crate::ctl::sessions::online_status;
use crate::terminal::{TextTable, columns};

#[derive(Debug, Args)]
pub(super) struct SubscriptionsArgs {
    /// Only subscriptions that would get a message on this topic
    #[arg(long)]
    topic: Option<String>,
    /// Only subscriptions of this client
    #[arg(long)]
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
            clientid,
            filter = |item| item.subscription.filter,
            qos = |item| item.subscription.qos,
            status = |item| online_status(item.online),
            node,
        );
        let table = TextTable::from_items(&self.collect_items("subscriptions", &query)?, &columns);
        self.print_table_or_hint(&table, "no subscriptions found");
        Ok(())
    }
}
