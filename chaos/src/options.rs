//! The command-line options that all commands share for starting their cluster.

use std::path::PathBuf;

use clap::Args;

use crate::cluster::{ClusterLayout, ClusterSetup, DiskMode};

#[derive(Debug, Args)]
pub struct ClusterArgs {
    /// The broker binary.
    #[arg(long, env = "ROLLCALL_BIN", default_value = "target/debug/rollcall")]
    pub rollcall: PathBuf,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(3..=9))]
    pub nodes: u16,
    /// Keep the nodes' directories and logs. They are always kept after a failure.
    #[arg(long)]
    pub keep: bool,
    /// Add 4 ms to each sync and 1 ms to each direction between two nodes, and use TLS between them.
    #[arg(long)]
    cloud: bool,
    /// A setting for every node.
    #[arg(long = "set", value_name = "KEY=VALUE")]
    settings: Vec<String>,
}

impl ClusterArgs {
    /// Returns the command's `own` settings followed by those from `--set`, which therefore win.
    pub fn settings(&self, own: &[&str]) -> Vec<String> {
        own.iter().map(|setting| (*setting).to_owned()).chain(self.settings.iter().cloned()).collect()
    }

    /// Returns a cluster setup without disk, clock or network faults.
    pub fn setup(&self, settings: &[String]) -> ClusterSetup<'_> {
        ClusterSetup {
            rollcall: &self.rollcall,
            layout: ClusterLayout { size: self.nodes.into(), settings: settings.to_vec(), ..ClusterLayout::default() },
            disks: DiskMode::Reliable,
            disk_mib: None,
            net: false,
            is_cloud: self.cloud,
            keep_dirs: self.keep,
        }
    }
}
