//! Firmware, and the campaigns that bring it to devices.

use std::fs::File;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use clap::{Args, Subcommand};
use rollcall_terminal::{bar, cell, print_all};
use serde::Serialize;
use serde_json::{Value, json};

use super::error::Error;
use super::node::{Node, encoded};

/// Between two requests for the progress of a campaign.
const POLL: Duration = Duration::from_millis(500);

#[derive(Debug, Subcommand)]
pub(super) enum Ota {
    /// List the firmware of a product, or show one version
    Firmware { product: String, version: Option<String> },
    /// Upload a firmware version to all nodes
    Upload {
        product: String,
        version: String,
        file: PathBuf,
        /// The module of the device that the firmware is for. By default the device itself
        #[arg(long)]
        module: Option<String>,
    },
    /// Remove a firmware version that no running campaign uses
    Remove { product: String, version: String },
    /// List all campaigns with the progress of their devices
    List,
    /// Show a campaign
    Show { campaign: String },
    /// Start or change a campaign, and show its progress
    Start {
        campaign: String,
        #[command(flatten)]
        settings: Settings,
        /// Do not wait until the campaign has finished
        #[arg(long)]
        no_wait: bool,
    },
    /// Show the progress of a campaign until it has finished
    Watch { campaign: String },
    /// Pause a campaign: no more devices are notified for now
    Pause { campaign: String },
    /// Resume a paused campaign
    Resume { campaign: String },
    /// End a campaign for good
    Cancel { campaign: String },
    /// Remove a campaign and the progress of its devices
    Forget { campaign: String },
    /// List the devices that a campaign has notified, with their progress
    Devices {
        campaign: String,
        /// Only devices in this state
        #[arg(long, value_parser = ["told", "upgrading", "succeeded", "failed"])]
        state: Option<String>,
    },
}

#[derive(Debug, Args, Serialize)]
pub(super) struct Settings {
    /// The product whose devices get the firmware
    #[arg(long = "product")]
    product_key: String,
    /// The firmware version
    #[arg(long)]
    version: String,
    /// The percentage of the product's devices that get the firmware
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u8).range(1..=100))]
    percent: u8,
    /// How many devices are notified per second
    #[arg(long, default_value_t = 50)]
    rate: u32,
    /// Only devices that have one of these versions now
    #[arg(long, value_delimiter = ',', value_name = "VERSION")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    from: Vec<String>,
}

fn firmware_path(product: &str, version: &str) -> String {
    format!("products/{}/firmware/{}", encoded(product), encoded(version))
}

impl Node<'_> {
    pub(super) fn ota(&self, command: &Ota) -> Result<(), Error> {
        let change = |campaign: &str, change: &str, done: &str| {
            self.send("POST", &format!("campaigns/{}/{change}", encoded(campaign)), "application/json")?;
            self.tell(campaign, done);
            Ok(())
        };
        match command {
            Ota::Firmware { product, version: Some(version) } => self.show(&firmware_path(product, version), print_all),
            Ota::Firmware { product, version: None } => {
                let columns = ["version", "size", "module", "sha256", "safe", "nodes"];
                self.pages(&format!("products/{}/firmware", encoded(product)), "", &columns)
            }
            Ota::Upload { product, version, file, module } => {
                self.upload_firmware(product, version, file, module.as_deref())
            }
            Ota::Remove { product, version } => {
                self.send("DELETE", &firmware_path(product, version), "application/json")?;
                self.tell(version, "was removed");
                Ok(())
            }
            Ota::List => {
                self.pages("campaigns", "", &["name", "state", "product_key", "version", "percent", "devices"])
            }
            Ota::Show { campaign } => self.show_entry("campaigns", campaign),
            Ota::Start { campaign, settings, no_wait } => {
                self.set_entry("campaigns", campaign, &json!(settings))?;
                if *no_wait { Ok(()) } else { self.watch_campaign(campaign) }
            }
            Ota::Watch { campaign } => self.watch_campaign(campaign),
            Ota::Pause { campaign } => change(campaign, "pause", "is paused"),
            Ota::Resume { campaign } => change(campaign, "resume", "continues"),
            Ota::Cancel { campaign } => change(campaign, "cancel", "is cancelled"),
            Ota::Forget { campaign } => self.remove_entry("campaigns", campaign),
            Ota::Devices { campaign, state } => {
                let query = state.as_ref().map_or_else(String::new, |state| format!("&state={state}"));
                let columns = ["device_name", "state", "step", "detail"];
                self.pages(&format!("campaigns/{}/devices", encoded(campaign)), &query, &columns)
            }
        }
    }

    fn upload_firmware(&self, product: &str, version: &str, file: &Path, module: Option<&str>) -> Result<(), Error> {
        let failed = |cause| Error::Input { name: file.display().to_string(), cause };
        let opened = File::open(file).map_err(failed)?;
        let size = opened.metadata().map_err(failed)?.len();
        let module = module.map_or_else(String::new, |module| format!("&module={}", encoded(module)));
        let path = format!("{}?size={size}{module}", firmware_path(product, version));
        let progress = bar(size, "{wide_bar} {pos} of {len} bytes, {eta} left");
        let answer = self.upload(&path, progress.wrap_read(opened));
        progress.finish_and_clear();
        let stored = self.read(&path, answer?)?;
        self.print(&stored, |stored| println!("{version} is there, on {}", cell(&stored["nodes"])));
        Ok(())
    }

    /// Shows the progress until the campaign has ended or is paused.
    fn watch_campaign(&self, campaign: &str) -> Result<(), Error> {
        let progress = bar(0, "{wide_bar} {pos} of {len} devices, {eta} left {msg}");
        loop {
            let now = self.get(&format!("campaigns/{}", encoded(campaign)))?;
            let count = |name: &str| now["devices"][name].as_u64().unwrap_or_default();
            let done = count("succeeded") + count("failed");
            progress.set_length(done + count("waiting") + count("told") + count("upgrading"));
            progress.set_position(done);
            progress.set_message(format!("{} failed", count("failed")));
            if now["state"] != "running" {
                progress.finish_and_clear();
                self.print(&now, |now| print_campaign(campaign, now));
                return Ok(());
            }
            sleep(POLL);
        }
    }
}

fn print_campaign(name: &str, campaign: &Value) {
    println!("{name} is {}", cell(&campaign["state"]));
    for (state, count) in campaign["devices"].as_object().into_iter().flatten() {
        println!("{state}: {count}");
    }
}
