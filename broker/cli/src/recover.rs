//! `rollcall recover`: if the majority is lost for good, makes one node's data a cluster of one node.

use std::fs::{metadata, read_dir};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::Path;

use rollcall_cluster::recover::{RecoverError, Remains, Survivor, recover, remains};
use rollcall_config::{Config, Effective};
use rollcall_proto::ids::GroupId;
use rollcall_terminal::Table;

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error(transparent)]
    Owner(#[from] NotHandedOver),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error("nothing was changed: to make this node the whole cluster, add --accept-data-loss")]
    NotAccepted,
}

/// It is done, but the node may not be able to start.
#[derive(Debug, thiserror::Error)]
#[error("not all files could be given to the owner of the data directory: {0}; do that before you start the node")]
pub struct NotHandedOver(io::Error);

/// Shows what this node has stored and, if `accepted`, makes it the whole cluster.
///
/// # Errors
/// If it is not accepted, the node is still running, or the disk fails.
pub fn run(effective: &Effective, accepted: bool) -> Result<(), Error> {
    let survivor = survivor(&effective.config);
    let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(Error::Runtime)?;
    let done = runtime.block_on(async {
        show(&remains(&survivor).await?);
        println!(
            "\nEverything that other nodes have acknowledged but this node has not stored will be lost. Choose the node with \
             the highest terms and indexes."
        );
        if !accepted {
            return Err(Error::NotAccepted);
        }
        recover(&survivor).await?;
        println!(
            "\nDone. Start this node: it is the whole cluster now. Start the others with empty data directories, and they will \
             join it. Never start a node of the old cluster with its old data again."
        );
        Ok(())
    });
    // Merely looking at the data creates files, too.
    let handed_over = hand_over(&survivor.data_dir);
    done.and(handed_over.map_err(Error::Owner))
}

/// Gives what root has written to the owner of the data directory. Otherwise the service, which runs as another user, could
/// not read it.
pub(super) fn hand_over(data_dir: &Path) -> Result<(), NotHandedOver> {
    if rustix::process::geteuid().is_root() { give_to_owner(data_dir).map_err(NotHandedOver) } else { Ok(()) }
}

fn give_to_owner(folder: &Path) -> io::Result<()> {
    let owner = metadata(folder)?;
    for entry in read_dir(folder)? {
        let entry = entry?;
        lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
        if entry.file_type()?.is_dir() {
            give_to_owner(&entry.path())?;
        }
    }
    Ok(())
}

/// This node, according to its configuration.
pub(crate) fn survivor(config: &Config) -> Survivor {
    Survivor {
        data_dir: config.node.data_dir.clone(),
        cluster_name: config.cluster.name.clone(),
        node_name: config.node.name.clone(),
        rpc_address: config.cluster.advertised_rpc(),
    }
}

fn show(remains: &[Remains]) {
    let mut table = Table::new(&["group", "term", "index", "voters"]);
    for Remains { group, last: (term, index), voters } in remains {
        let name = if *group == GroupId::ROSTER { "roster".to_owned() } else { format!("shard-{group}") };
        table.row(vec![name, term.to_string(), index.to_string(), voters.join(" ")]);
    }
    print!("{table}");
}
