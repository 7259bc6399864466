//! What a backup asks of the groups, and what it holds.

use futures_util::{StreamExt as _, stream};
use rollcall_proto::ids::{Epoch, GroupId};
use rollcall_proto::schema::node::BackupStep;

use super::*;
use crate::recovery::backup::Records;
use crate::recovery::backup::part::take_part;
use crate::recovery::recover::Survivor;
use crate::recovery::restore::restore;

#[tokio::test(flavor = "multi_thread")]
async fn a_group_that_is_held_logs_nothing_and_goes_on_by_itself_when_it_is_forgotten() {
    let dir = TempDir::new().unwrap();
    let cluster = started(&dir).await;
    let group = cluster.inner.groups.get(GroupId::ROSTER).unwrap();
    let mut answers = take_part(group.clone(), stream::pending::<Result<BackupStep, _>>());
    answers.next().await.unwrap().unwrap();
    let seen = group.replicated.seen();
    let mut claiming = Box::pin(cluster.claim(claim("late")));
    // Longer than a claim takes, and shorter than the group is held.
    assert!(timeout(Duration::from_millis(300), &mut claiming).await.is_err());
    assert_eq!(group.replicated.seen(), seen);
    assert!(matches!(claiming.await, Ok(Claimed::Granted { .. })));
    assert!(answers.next().await.unwrap().unwrap_err().message().contains("for too long"));
    cluster.shutdown().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn what_one_node_gives_away_another_begins_with() {
    let dir = TempDir::new().unwrap();
    let other = TempDir::new().unwrap();
    let cluster = started(&dir).await;
    let epoch = granted(&cluster, "x").await;
    let to = Subscription { filter: "a/b".into(), options: None };
    cluster.subscribe("x", Epoch(epoch), vec![to], SubscriptionLimits::UNLIMITED).await.unwrap();
    let before = events(&cluster, 2).await;
    let (to, mut pieces) = tokio::sync::mpsc::channel(1);
    tokio::spawn(cluster.backup().await.unwrap().send(to));
    let mut file = Vec::new();
    while let Some(piece) = pieces.recv().await {
        file.extend_from_slice(&piece);
    }
    cluster.shutdown().await;
    let node = Survivor {
        data_dir: other.path().into(),
        cluster_name: "test".into(),
        node_name: "a".into(),
        rpc_address: "127.0.0.1:1".into(),
    };
    restore(Records::open(&file[..]).unwrap(), &node).await.unwrap();
    let again = started(&other).await;
    assert_ne!(again.me(), cluster.me(), "the cluster must not take it for the node that it was");
    assert_eq!(again.roster().cluster_id(), cluster.roster().cluster_id());
    let after = events(&again, 3).await;
    assert_eq!(after[..2], before[..]);
    assert_eq!(ends(&after), 1, "the connection was the old node's");
    assert!(again.roster().session("x").unwrap().subscriptions.contains_key("a/b"));
    again.shutdown().await;
}
