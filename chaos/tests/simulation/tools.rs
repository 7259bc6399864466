//! The commands that an operator runs on the data directory of a stopped node.

use std::num::NonZeroU32;

use rollcall_cluster::backup::BackupRecords;
use rollcall_cluster::recover::{RecoveryPlan, RecoveryTarget, SurvivorReport, recover, report};
use rollcall_cluster::restore::restore;
use rollcall_config::Config;
use tokio::sync::oneshot;

pub enum OfflineTool {
    /// `rollcall recover --report`
    Report(oneshot::Sender<SurvivorReport>),
    /// `rollcall recover --survivors FILE --accept-data-loss --discard-lost-shards`
    Recover(RecoveryPlan),
    /// `rollcall restore`, with the bytes of the backup and the value of `--shards`.
    Restore(Vec<u8>, Option<NonZeroU32>),
}

impl OfflineTool {
    pub async fn run(self, config: &Config) -> anyhow::Result<()> {
        let target = RecoveryTarget {
            data_dir: config.node.data_dir.clone(),
            cluster_name: config.cluster.name.clone(),
            node_name: config.node.name.clone(),
            rpc_address: config.cluster.advertised_rpc(),
        };
        match self {
            Self::Report(output) => drop(output.send(report(&target).await?)),
            Self::Recover(plan) => recover(&target, &plan).await?,
            Self::Restore(backup, shards) => {
                restore(BackupRecords::open(&backup[..])?, &target, shards, &mut |_| None).await?
            }
        }
        Ok(())
    }
}
