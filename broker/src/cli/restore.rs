//! `rollcall restore`: creates a cluster of one node from a backup.

use std::{
    io::{self, BufReader, Read},
    num::NonZeroU32,
    time::{Duration, SystemTime},
};

use indicatif::{HumanDuration, ProgressBar};
use rollcall_cluster::backup::BackupRecords;
use rollcall_cluster::restore::{RestoreError, restore, verify};
use rollcall_commands::terminal::{TextTable, progress_bar, spinner};
use rollcall_config::EffectiveConfig;
use rollcall_schema::backup::BackupHeader;
use rollcall_sinks::restore::ActiveSinks;
use rollcall_state::roster::level::MAX_SUPPORTED_LEVEL;

use super::backup::BackupLocation;
use super::recover::{ChownError, chown_to_dir_owner, recovery_target_from_config};

/// Why `rollcall restore` failed.
#[derive(Debug, thiserror::Error)]
pub enum RestoreCommandError {
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error(transparent)]
    Chown(#[from] ChownError),
    #[error("{from}: {cause}")]
    Unreadable { from: BackupLocation, cause: io::Error },
    #[error("{from} cannot be restored: {cause}")]
    Restore { from: BackupLocation, cause: Box<RestoreError> },
}

impl RestoreCommandError {
    fn unusable(from: &BackupLocation, cause: impl Into<RestoreError>) -> Self {
        RestoreCommandError::Restore { from: from.clone(), cause: Box::new(cause.into()) }
    }
}

/// A backup whose header has been read.
struct OpenBackup {
    location: BackupLocation,
    records: BackupRecords<Box<dyn Read>>,
    progress: ProgressBar,
}

impl OpenBackup {
    fn open(from: &BackupLocation) -> Result<Self, RestoreCommandError> {
        let unreadable = |cause| RestoreCommandError::Unreadable { from: from.clone(), cause };
        let location = from.resolve_newest().map_err(unreadable)?;
        let (content, length) = location.read().map_err(unreadable)?;
        let progress = match length {
            Some(length) => progress_bar(length, "{wide_bar} {bytes} of {total_bytes}, {elapsed}"),
            None => spinner("{spinner} {bytes}, {elapsed}"),
        };
        let content: Box<dyn Read> = Box::new(progress.wrap_read(BufReader::new(content)));
        let records = BackupRecords::open(content).map_err(|cause| RestoreCommandError::unusable(&location, cause))?;
        Ok(OpenBackup { location, records, progress })
    }
}

fn describe(header: &BackupHeader) -> String {
    let created_at = SystemTime::UNIX_EPOCH + Duration::from_millis(header.created_at_ms);
    let age = HumanDuration(created_at.elapsed().unwrap_or_default());
    format!("cluster {} as it was {age} ago", header.cluster_name)
}

/// Reads the whole backup at `from`, without writing anything.
///
/// # Errors
/// Fails if the backup is damaged, incomplete or from a newer version.
pub fn check(from: &BackupLocation) -> Result<(), RestoreCommandError> {
    let OpenBackup { location, records, progress } = OpenBackup::open(from)?;
    let description = describe(records.header());
    verify(records).map_err(|cause| RestoreCommandError::unusable(&location, cause))?;
    progress.finish_and_clear();
    println!("The backup is complete: {description}.");
    Ok(())
}

/// Restores the backup at `from` into the node's empty data directory, with another number of `shards` if that is given.
///
/// # Errors
/// Fails without changing anything if the directory is not empty, or the backup is damaged or from a newer version.
pub fn run(
    from: &BackupLocation,
    effective: &EffectiveConfig,
    shards: Option<NonZeroU32>,
    pause_sinks: bool,
) -> Result<(), RestoreCommandError> {
    let OpenBackup { location, records: backup, progress } = OpenBackup::open(from)?;
    let description = describe(backup.header());
    let is_of_older_version = backup.header().feature_level < MAX_SUPPORTED_LEVEL;
    // The roster is a group too.
    let shard_count = shards.map_or(backup.header().group_count.saturating_sub(1), NonZeroU32::get);
    let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(RestoreCommandError::Runtime)?;
    let node = recovery_target_from_config(&effective.config);
    let mut sinks = ActiveSinks::default();
    let restored = runtime.block_on(restore(backup, &node, shards, &mut |roster| {
        sinks = ActiveSinks::of(roster);
        pause_sinks.then(|| sinks.pause_in(roster.clone()))
    }));
    restored.map_err(|cause| RestoreCommandError::unusable(&location, cause))?;
    chown_to_dir_owner(&node.data_dir)?;
    progress.finish_and_clear();
    println!(
        "Done: this is {description}. To test the backup, start only this node. To replace \
         the cluster, first stop all its nodes. Then start this one: it is the whole cluster now. Start the others with \
         empty data directories, and they will join it."
    );
    if is_of_older_version {
        println!(
            "\nThe older version cannot open the restored data. To go back to it, restore the backup with that one."
        );
    }
    print_shards(shard_count, effective.config.cluster.shards.filter(|_| shards.is_none()));
    print_sinks(&sinks, pause_sinks);
    Ok(())
}

fn print_shards(restored: u32, configured: Option<u32>) {
    println!("\nShards: {restored}");
    if let Some(configured) = configured.filter(|configured| *configured != restored) {
        println!(
            "A restore ignores cluster.shards. For {configured}, empty the data directory and restore again with --shards \
             {configured}."
        );
    }
}

fn print_sinks(sinks: &ActiveSinks, are_paused: bool) {
    if sinks.names_and_kinds().next().is_none() {
        return;
    }
    if are_paused {
        println!("\nThese are paused. To start one, run `rollcall ctl sinks resume NAME`:");
    } else {
        println!(
            "\nThese resume when the node starts, and report the backup's clients as disconnected. For a test of the \
             backup, empty the data directory and restore again with --pause-sinks:"
        );
    }
    let mut table = TextTable::new(&["name", "type"]);
    for (name, kind) in sinks.names_and_kinds() {
        table.push_row(vec![name.to_owned(), serde_json::json!(kind).as_str().unwrap_or_default().to_owned()]);
    }
    print!("{table}");
}
