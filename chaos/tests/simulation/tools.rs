//! The commands that an operator runs on the data directory of a stopped node.

use std::num::NonZeroU32;

use rollcall_cluster::backup::BackupRecords;
use rollcall_cluster::recover::{RecoveryTarget, recover};
use rollcall_cluster::restore::restore;
use rollcall_config::Config;

pub enum OfflineTool {
    /// `rollcall recover --accept-data-loss`
    Recover,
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
            Self::Recover => recover(&target).await?,
            Self::Restore(backup, shards) => {
                restore(BackupRecords::open(&backup[..])?, &target, shards, &mut |_| None).await?
            }
        }
        Ok(())
    }
}
