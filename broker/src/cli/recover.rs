//! `rollcall recover`: rebuilds a cluster from the disks that are left, after a majority is permanently lost.

use std::fs::{DirEntry, Metadata, metadata, read_dir};
use std::io;
use std::os::unix::fs::{MetadataExt as _, lchown};
use std::path::{Path, PathBuf};

use clap::Args;
use rollcall_cluster::node_entries;
use rollcall_cluster::recover::{
    RecoverError, RecoveryPlan, RecoveryPlanError, RecoveryTarget, SurvivingReplicas, recover, report,
};
use rollcall_commands::terminal::TextTable;
use rollcall_config::{Config, EffectiveConfig};

use super::reports::{ReportsError, read_reports};

#[derive(Debug, Args)]
pub struct RecoverOptions {
    /// Only print one line that describes this node's replicas, for --survivors
    #[arg(long, conflicts_with_all = ["survivors", "accept_data_loss", "discard_lost_shards"])]
    report: bool,
    /// A file with the reports of all surviving nodes, or `-` for standard input. Without it, only this node has survived
    #[arg(long, value_name = "FILE")]
    survivors: Option<PathBuf>,
    /// Carry out the plan. What only the lost nodes have stored is lost. Without this option, the plan is only shown
    #[arg(long)]
    accept_data_loss: bool,
    /// Go on although some shards have no complete replica on any survivor, and lose their queued and retained messages
    #[arg(long)]
    discard_lost_shards: bool,
}

/// Why `rollcall recover` failed.
#[derive(Debug, thiserror::Error)]
pub enum RecoverCommandError {
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error(transparent)]
    Chown(#[from] ChownError),
    #[error(transparent)]
    Recover(#[from] RecoverError),
    #[error(transparent)]
    Plan(#[from] RecoveryPlanError),
    #[error(transparent)]
    Reports(#[from] ReportsError),
    #[error(
        "nothing was changed: no survivor in this plan has all of {0}. If other nodes still have their disks, include them \
         with --report and --survivors. To lose the messages of these shards, add --accept-data-loss --discard-lost-shards"
    )]
    LostShards(String),
    #[error("nothing was changed: to carry out this plan, add --accept-data-loss")]
    NotAccepted,
}

/// The data was written, but its owner could not be changed, so the node may be unable to start.
#[derive(Debug, thiserror::Error)]
#[error("not all files could be given to the owner of the data directory: {0}; do that before you start the node")]
pub struct ChownError(io::Error);

/// Prints this node's report, or the plan of a recovery. If that is accepted, carries out this node's part of it.
///
/// # Errors
/// Fails if the plan is not accepted or does not fit this node, the node is still running, or the disk fails.
pub fn run(effective: &EffectiveConfig, options: &RecoverOptions) -> Result<(), RecoverCommandError> {
    let survivor = recovery_target_from_config(&effective.config);
    let runtime = tokio::runtime::Builder::new_current_thread().build().map_err(RecoverCommandError::Runtime)?;
    let result = runtime.block_on(report_or_recover(&survivor, options));
    // Even reading the data creates files, so their owner is changed in any case.
    let chowned = chown_to_dir_owner(&survivor.data_dir);
    result.and(chowned.map_err(RecoverCommandError::Chown))
}

async fn report_or_recover(survivor: &RecoveryTarget, options: &RecoverOptions) -> Result<(), RecoverCommandError> {
    if options.report {
        println!("{}", serde_json::json!(report(survivor).await?));
        return Ok(());
    }
    let plan = RecoveryPlan::new(match &options.survivors {
        Some(path) => read_reports(path, "recover")?,
        None => vec![report(survivor).await?],
    })?;
    print_plan(&plan);
    let incomplete = plan.incomplete_shards();
    if !incomplete.is_empty() && !options.discard_lost_shards {
        return Err(RecoverCommandError::LostShards(incomplete.join(", ")));
    }
    if !options.accept_data_loss {
        return Err(RecoverCommandError::NotAccepted);
    }
    recover(survivor, &plan).await?;
    let next_step = match plan.survivor_names().len() {
        1 => "Start this node: it is the whole cluster now",
        _ => "When this command has run on every survivor, with the same file, start them all",
    };
    println!(
        "\nDone. {next_step}. Start the others with empty data directories, and they will join. Never start another node of \
         the old cluster with its old data again."
    );
    Ok(())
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

/// Gives the node's files in `data_dir` the owner and group of that directory. The volume's own entries may be read-only.
fn chown_contents_to_dir_owner(data_dir: &Path) -> io::Result<()> {
    let owner = metadata(data_dir)?;
    node_entries(data_dir)?.iter().try_for_each(|entry| chown_recursively(entry, &owner))
}

/// Symbolic links are not followed.
fn chown_recursively(entry: &DirEntry, owner: &Metadata) -> io::Result<()> {
    lchown(entry.path(), Some(owner.uid()), Some(owner.gid()))?;
    if entry.file_type()?.is_dir() {
        read_dir(entry.path())?.try_for_each(|child| chown_recursively(&child?, owner))?;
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

fn print_plan(plan: &RecoveryPlan) {
    let mut table = TextTable::new(&["group", "term", "index", "voters", "best replica", "loses"]);
    let incomplete_shards = plan.incomplete_shards();
    for group in &plan.groups {
        let loss = match group.surviving {
            SurvivingReplicas::Majority if incomplete_shards.contains(&group.name()) => {
                "the messages in missing files, unless another survivor has them"
            }
            SurvivingReplicas::Majority => "nothing: a majority is left",
            SurvivingReplicas::Minority => "what only the other voters had",
            SurvivingReplicas::PartialCopy => "possibly much: the copy is incomplete",
        };
        table.push_row(vec![
            group.name(),
            group.term.to_string(),
            group.index.to_string(),
            Vec::from_iter(group.former_voters.iter().cloned()).join(" "),
            group.source.clone(),
            loss.to_owned(),
        ]);
    }
    for shard in &plan.lost_shards {
        table.push_row([shard, "-", "-", "-", "none", "everything"].map(str::to_owned).to_vec());
    }
    println!("{table}\nSurvivors: {}. The data of all other nodes is given up.", plan.survivor_names().join(", "));
}
