//! `rollcall recover`: turns one node's data into a single-node cluster, after the majority is permanently lost.

use std::fs::{metadata, read_dir};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use rollcall_cluster::recover::{RecoverError, RecoveryTarget, StoredGroupSummary, inspect_groups, recover};
use rollcall_commands::terminal::TextTable;
use rollcall_config::{Config, EffectiveConfig};
use rollcall_schema::ids::GroupId;

/// Why `rollcall recover` failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverCommandError {
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error(transparent)]
    Chown(#[from] ChownError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error("nothing was changed: to make this node the whole cluster, add --accept-data-loss")]
    NotAccepted,
}

/// The data was written, but its owner could not be changed, so the node may be unable to start.
#[derive(Debug, thiserror::Error)]
#[error("not all files could be given to the owner of the data directory: {0}; do that before you start the node")]
pub struct ChownError(io::Error);

/// Prints the state of this node's Raft groups and, if `accepted`, makes the node the only member of the cluster.
///
/// # Errors
/// Fails if `accepted` is false, the node is still running, or the disk fails.
pub fn run(effective: &EffectiveConfig, accepted: bool) -> Result<(), RecoverCommandError> {
    let survivor = recovery_target_from_config(&effective.config);
    let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(RecoverCommandError::Runtime)?;
    let result = runtime.block_on(async {
        print_groups(&inspect_groups(&survivor).await?);
        println!(
            "\nEverything that other nodes have acknowledged but this node has not stored will be lost. Choose the node with \
             the highest terms and indexes."
        );
        if !accepted {
            return Err(RecoverCommandError::NotAccepted);
        }
        recover(&survivor).await?;
        println!(
            "\nDone. Start this node: it is the whole cluster now. Start the others with empty data directories, and they will \
             join it. Never start a node of the old cluster with its old data again."
        );
        Ok(())
    });
    // Even reading the data creates files, so their owner is changed in any case.
    let chowned = chown_to_dir_owner(&survivor.data_dir);
    result.and(chowned.map_err(RecoverCommandError::Chown))
}

/// When run as root, gives all files in `data_dir` to the directory's owner. Otherwise the service, which runs as that
/// user, could not read them.
pub(super) fn chown_to_dir_owner(data_dir: &Path) -> Result<(), ChownError> {
    if rustix::process::geteuid().is_root() {
        chown_contents_to_dir_owner(data_dir).map_err(ChownError)
    } else {
        Ok(())
    }
}

/// Recursively gives everything inside `dir` the owner and group of `dir`. Symbolic links are not followed.
fn chown_contents_to_dir_owner(dir: &Path) -> io::Result<()> {
    let owner = metadata(dir)?;
    for entry in read_dir(dir)? {
        let entry = entry?;
        lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        if entry.file_type()?.is_dir() {
            chown_contents_to_dir_owner(&entry.path())?;
        }
    }
    Ok(())
}

/// Returns this node's identity and data directory, as recovery and restore need them.
pub(crate) fn recovery_target_from_config(config: &Config) -> RecoveryTarget {
    RecoveryTarget {
        data_dir: config.node.data_dir.clone(),
        cluster_name: config.cluster.name.clone(),
        node_name: config.node.name.clone(),
        rpc_address: config.cluster.advertised_rpc(),
    }
}

fn print_groups(groups: &[StoredGroupSummary]) {
    let mut table = TextTable::new(&["group", "term", "index", "voters"]);
    for StoredGroupSummary { group, last: (term, index), voters } in groups {
        let name = if *group == GroupId::ROSTER { "roster".to_owned() } else { format!("shard-{group}") };
        table.push_row(vec![name, term.to_string(), index.to_string(), voters.join(" ")]);
    }
    print!("{table}");
}
