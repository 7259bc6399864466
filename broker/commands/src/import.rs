//! `rollcall import`: migrates the configuration and data of Mosquitto or EMQX.
//!
//! - `mosquitto` and `emqx` read the source broker's files (with `source` and `pem`), and translate them into a `plan`
//!   with a `report`.
//! - `output` writes the plan's configuration, and `upload` sends everything else to a running cluster.

mod database;
mod emqx;
mod error;
mod mosquitto;
mod mount_point;
mod output;
mod pem;
mod plan;
mod report;
mod source;
mod stored;
mod upload;

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};

use crate::ctl::{self, AdminClient, ConnectArgs};
use crate::terminal::parse_duration_arg;
use error::ImportError;
use plan::ImportPlan;
use source::PathResolver;

/// Arguments of `rollcall import`.
#[derive(Debug, Args)]
pub struct ImportOptions {
    /// Only print the report, even with --write or --url
    #[arg(long, global = true)]
    dry_run: bool,
    /// Write rollcall.toml and the files that it references to this directory
    #[arg(long, value_name = "DIR", global = true)]
    write: Option<PathBuf>,
    /// Upload users, rules, retained messages and sessions to the cluster that has a node at this address
    #[arg(long, global = true, value_parser = ctl::parse_url)]
    url: Option<String>,
    /// The node's `http.token`
    #[arg(long, env = "ROLLCALL_TOKEN", hide_env_values = true, global = true)]
    token: Option<String>,
    /// PEM file with the authority that issued the node's certificate, if the system does not trust it
    #[arg(long, value_name = "FILE", env = "ROLLCALL_CA_FILE", global = true)]
    ca_file: Option<PathBuf>,
    /// How long to wait for a cluster that is not ready
    #[arg(long, value_name = "DURATION", default_value = "60s", global = true, value_parser = parse_duration_arg)]
    wait: Duration,
    /// Resolve the paths in the configuration below this directory: for a copy from a container or another machine
    #[arg(long, value_name = "DIR", default_value = "/", global = true)]
    root: PathBuf,
    /// Copy certificates and keys into the written directory instead of referring to them. Renewals then do not reach
    /// the nodes
    #[arg(long, global = true)]
    copy_tls_files: bool,
    #[command(subcommand)]
    broker: SourceBroker,
}

#[derive(Debug, Subcommand)]
enum SourceBroker {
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

/// Runs `rollcall import`.
///
/// # Errors
/// Fails if a file cannot be read or written, or the cluster rejects a request.
pub fn run(options: ImportOptions) -> Result<(), ImportError> {
    let ImportOptions { dry_run, write, url, token, ca_file, wait, root, copy_tls_files, broker } = options;
    let mut plan = ImportPlan { copies_tls_files: copy_tls_files, ..ImportPlan::default() };
    match &broker {
        SourceBroker::Mosquitto { file } => mosquitto::read(file, &PathResolver::new(root, file), &mut plan)?,
        SourceBroker::Emqx { file, with } => emqx::read(file, with, &PathResolver::new(root, file), &mut plan)?,
    }
    plan.finish();
    print!("{}", plan.report);
    if dry_run || (write.is_none() && url.is_none()) {
        println!("Nothing was changed. --write DIR writes the configuration, and --url URL fills a running cluster.");
        return Ok(());
    }
    if let Some(dir) = write {
        output::write(&plan, &dir)?;
    }
    let Some(url) = url else {
        println!("Start the nodes with this configuration. Then run the import again with --url, for the rest.");
        return Ok(());
    };
    upload::upload(&plan, &AdminClient::new(&ConnectArgs::new(url, token, ca_file)), wait)
}
