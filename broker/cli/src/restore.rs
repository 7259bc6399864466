//! `rollcall restore`: creates a cluster of one node from a backup.

use std::{
    io::{self, BufReader},
    time::{Duration, SystemTime},
};

use indicatif::HumanDuration;
use rollcall_cluster::backup::Records;
use rollcall_cluster::restore::{RestoreError, restore};
use rollcall_config::Effective;
use rollcall_terminal::{bar, spinner};

use super::backup::Place;
use super::recover::{NotHandedOver, hand_over, survivor};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error(transparent)]
    Owner(#[from] NotHandedOver),
    #[error("{from}: {cause}")]
    Unreadable { from: Place, cause: io::Error },
    #[error("nothing was restored from {from}: {cause}")]
    Restore { from: Place, cause: Box<RestoreError> },
}

/// Fills the node's empty data directory.
///
/// # Errors
/// If the directory is not empty, or the backup is damaged or from a newer version. Then nothing is changed.
pub fn run(from: &Place, effective: &Effective) -> Result<(), Error> {
    let unreadable = |cause| Error::Unreadable { from: from.clone(), cause };
    let newest = from.newest().map_err(unreadable)?;
    let failed = |cause| Error::Restore { from: newest.clone(), cause: Box::new(cause) };
    let (content, length) = newest.read().map_err(unreadable)?;
    let bar = match length {
        Some(length) => bar(length, "{wide_bar} {bytes} of {total_bytes}, {elapsed}"),
        None => spinner("{spinner} {bytes}, {elapsed}"),
    };
    let backup = Records::open(bar.wrap_read(BufReader::new(content))).map_err(|cause| failed(cause.into()))?;
    let made = SystemTime::UNIX_EPOCH + Duration::from_millis(backup.header().time);
    let cluster = backup.header().cluster.clone();
    let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(Error::Runtime)?;
    let node = survivor(&effective.config);
    runtime.block_on(restore(backup, &node)).map_err(failed)?;
    hand_over(&node.data_dir)?;
    bar.finish_and_clear();
    let age = HumanDuration(made.elapsed().unwrap_or_default());
    println!(
        "Done: this is cluster {cluster} as it was {age} ago. Start this node: it is the whole cluster now. Start the others \
         with empty data directories, and they will join it. Make sure that no node of the old cluster is still running."
    );
    Ok(())
}
