//! Tests that partial updates lead to the same subscribers as a complete copy.

use proptest::prelude::*;
use rollcall_schema::ids::NodeEpoch;

use super::*;
use crate::roster::{RouteChange, SessionOwner};

const THIS_NODE: NodeId = NodeId(1);
const FILTERS: [&str; 3] = ["cmd/all", "cmd/+", "#"];

fn topic() -> &'static TopicName {
    TopicName::from_validated("cmd/all")
}

/// Subscribes a connected, persistent client, or unsubscribes it if `qos` is `None`.
fn set_subscription(table: &mut RouteTable, filter: &str, client: u32, qos: Option<u32>) {
    let client_id = SharedClientId::from_validated(format!("client-{client}").as_str());
    let owner = SessionOwner { node: THIS_NODE, node_epoch: NodeEpoch(1), connection: client.into() };
    let options = SubscriptionOptions { qos: qos.unwrap_or_default(), ..SubscriptionOptions::default() };
    let filter: Arc<str> = filter.into();
    let live_filter = filter.clone();
    let live_id = client_id.clone();
    let changes = if qos.is_some() {
        [
            RouteChange::AddLive {
                filter: live_filter,
                client_id: live_id,
                owner,
                options,
                durable: true,
                before: None,
            },
            RouteChange::AddDurable { filter, client_id, incarnation: Epoch(1), options },
        ]
    } else {
        [
            RouteChange::RemoveLive { filter: live_filter, client_id: live_id, owner, options, durable: true },
            RouteChange::RemoveDurable { filter, client_id },
        ]
    };
    changes.iter().for_each(|change| table.apply_change(change));
}

/// Returns a table whose first filter has `count` subscribers. The others have one that never leaves.
fn table_with_subscribers(count: u32) -> RouteTable {
    let mut table = RouteTable::new(THIS_NODE);
    (0..count).for_each(|client| set_subscription(&mut table, FILTERS[0], client, Some(1)));
    FILTERS.iter().for_each(|filter| set_subscription(&mut table, filter, u32::MAX, Some(1)));
    table
}

/// What a router knows after its updates: the client id and a description of each subscription.
#[derive(Default)]
struct Subscribers {
    checkpoint: Option<RouteCheckpoint>,
    subscriptions: Vec<(SharedClientId, String)>,
}

impl Subscribers {
    /// Catches up with the table, and returns how many subscriptions that has copied.
    fn update(&mut self, table: &RouteTable) -> usize {
        let RouteUpdate { checkpoint, changed_clients, local, durable, .. } =
            table.update_since(topic(), self.checkpoint.as_ref());
        assert_eq!(checkpoint.version, table.matched_filters(topic()).version);
        self.checkpoint = Some(checkpoint);
        self.subscriptions.retain(|(id, _)| changed_clients.as_ref().is_some_and(|changed| !changed.contains(id)));
        let copied_count = local.len() + durable.len();
        self.subscriptions.extend(local.into_iter().map(|(id, local)| (id, format!("{local:?}"))));
        self.subscriptions.extend(durable.into_iter().map(|(id, _, options)| (id, format!("{options:?}"))));
        self.subscriptions.sort();
        copied_count
    }
}

#[test]
fn one_changed_subscriber_of_a_large_route_is_copied_without_the_others() {
    let mut table = table_with_subscribers(2_000);
    let mut subscribers = Subscribers::default();
    assert_eq!(subscribers.update(&table), 2 * 2_003);
    for filter in FILTERS {
        set_subscription(&mut table, filter, 7, Some(2));
        assert!(subscribers.update(&table) <= 12, "{filter}");
    }
    table.invalidate_matches();
    assert_eq!(subscribers.update(&table), 2 * 2_005, "every inbox may be in another shard");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    /// The rounds are long enough to start the logs of the small routes, and to overflow all logs.
    #[test]
    fn partial_updates_equal_a_complete_copy(
        initial_count in 0..200_u32,
        rounds in prop::collection::vec(
            prop::collection::vec((0..FILTERS.len(), 0..200_u32, prop::option::of(0..3_u32)), 0..150),
            1..8,
        ),
    ) {
        let mut table = table_with_subscribers(initial_count);
        let mut subscribers = Subscribers::default();
        subscribers.update(&table);
        for changes in rounds {
            for (filter, client, qos) in changes {
                set_subscription(&mut table, FILTERS[filter], client, qos);
            }
            subscribers.update(&table);
            let mut complete = Subscribers::default();
            complete.update(&table);
            prop_assert_eq!(&subscribers.subscriptions, &complete.subscriptions);
        }
    }
}
