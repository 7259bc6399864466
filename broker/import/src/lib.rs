//! `rollcall import`: takes over what another broker has.
//!
//! - `mosquitto` and `emqx` read that broker's files (`source`, `pem`), and make a `plan` of them with its `report`
//! - `folder` writes the plan's configuration; `upload` puts the rest into a cluster

mod emqx;
mod error;
mod folder;
mod mosquitto;
mod pem;
mod plan;
mod report;
mod source;
mod stored;
mod upload;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use rollcall_ctl::{self as ctl, Access, Node};
use rollcall_terminal::duration;

use error::Error;
use plan::Plan;
use source::Root;

#[derive(Debug, Args)]
pub struct Options {
    /// Only print the table, even with --write or --url
    #[arg(long, global = true)]
    dry_run: bool,
    /// Write rollcall.toml and the files that it names to this folder
    #[arg(long, value_name = "DIR", global = true)]
    write: Option<PathBuf>,
    /// Put users, rules, retained messages and sessions into the cluster that has a node at this address
    #[arg(long, global = true, value_parser = ctl::url)]
    url: Option<String>,
    /// The node's `http.token`
    #[arg(long, env = "ROLLCALL_TOKEN", hide_env_values = true, global = true)]
    token: Option<String>,
    /// PEM file with the authority that issued the node's certificate, if the system does not trust it
    #[arg(long, value_name = "FILE", env = "ROLLCALL_CA_FILE", global = true)]
    ca_file: Option<PathBuf>,
    /// How long to wait for a cluster that is not ready
    #[arg(long, value_name = "DURATION", default_value = "60s", global = true, value_parser = duration)]
    wait: Duration,
    /// Look for the files that the configuration names below this folder: for a copy from a container or another machine
    #[arg(long, value_name = "DIR", default_value = "/", global = true)]
    root: PathBuf,
    /// Copy certificates and keys into the written folder instead of referring to them. Renewals then do not reach the nodes
    #[arg(long, global = true)]
    copy_tls_files: bool,
    #[command(subcommand)]
    broker: Broker,
}

#[derive(Debug, Subcommand)]
enum Broker {
    /// From Mosquitto 1.6 or 2: its configuration, the files that it names, and its database
    Mosquitto {
        /// Usually /etc/mosquitto/mosquitto.conf
        file: PathBuf,
    },
    /// From EMQX 5: its data export
    Emqx {
        /// The .tar.gz file that `emqx ctl data export` writes
        file: PathBuf,
        /// Also read this configuration file, such as emqx.conf. It takes precedence over the export. Can be repeated
        #[arg(long, value_name = "FILE")]
        with: Vec<PathBuf>,
    },
}

/// # Errors
/// If a file cannot be read or written, or the cluster refuses something.
pub fn run(options: Options) -> Result<(), Error> {
    let Options { dry_run, write, url, token, ca_file, wait, root, copy_tls_files, broker } = options;
    let mut plan = Plan { copies_tls_files: copy_tls_files, ..Plan::default() };
    match &broker {
        Broker::Mosquitto { file } => mosquitto::read(file, &Root::new(root, file), &mut plan)?,
        Broker::Emqx { file, with } => emqx::read(file, with, &Root::new(root, file), &mut plan)?,
    }
    plan.finish();
    print!("{}", plan.report);
    if dry_run || (write.is_none() && url.is_none()) {
        println!("Nothing was changed. --write DIR writes the configuration, and --url URL fills a running cluster.");
        return Ok(());
    }
    if let Some(folder) = write {
        folder::write(&plan, &folder)?;
    }
    let Some(url) = url else {
        println!("Start the nodes with this configuration. Then run the import again with --url, for the rest.");
        return Ok(());
    };
    upload::upload(&plan, &Node::new(&Access::new(url, token, ca_file)), wait)
}
