//! The commands for products and their devices, including RRPC calls.

use std::path::{Path, PathBuf};
use std::time::Duration;

use clap::Subcommand;
use rollcall_access::client::ClientState;
use rollcall_access::spreadsheet::credentials::parse_device_table;
use rollcall_access::spreadsheet::{self, CsvError};
use rollcall_api::devices::{
    DeviceView, GeneratedSecret, ImportLineResult, LineOutcome, NewDevice, ProductEntry, ProductView, RegistrationMode,
    RrpcRequest, RrpcResponse,
};
use rollcall_api::messages::PayloadEncoding;
use rollcall_api::paging::List;
use rollcall_util::percent;
use serde_json::Value;

use super::choices::api_enum;
use super::client::AdminClient;
use super::error::CtlError;
use super::input::{read_secret, read_text_file, warn_of_skipped_lines};
use crate::terminal::{columns, format_value, parse_duration_arg, print_scalar_fields, progress_bar};

/// How many lines of a device import are sent in one request.
const IMPORT_LINES_PER_REQUEST: usize = 2_000;

#[derive(Debug, Subcommand)]
pub(super) enum ProductCommand {
    /// List all products by key
    List,
    /// Show a product
    Show { product: String },
    /// Create or update a product
    ///
    /// Prompts for the product's secret on a terminal, and otherwise reads it from standard input. An empty input keeps
    /// the current secret.
    Set {
        product: String,
        /// Which devices may obtain their own secret with the product's secret: none, those already created, or any
        #[arg(long, value_parser = api_enum::<RegistrationMode>(&["off", "listed", "open"]), default_value = "listed")]
        registration: RegistrationMode,
    },
    /// Remove a product that has no devices
    Remove { product: String },
}

#[derive(Debug, Subcommand)]
pub(super) enum DeviceCommand {
    /// List the devices of a product
    List { product: String },
    /// Show a device
    Show { product: String, device: String },
    /// Create a device and print its secret, which is only shown once, or enable a disabled device
    Add { product: String, device: String },
    /// Disconnect a device, and reject its future connections
    Disable { product: String, device: String },
    /// Remove a device, and disconnect it
    Remove { product: String, device: String },
    /// Create or update many devices from a CSV file with lines `DeviceName,DeviceSecret`
    ///
    /// If the secret is missing, one is generated for a new device. Use `-` to read standard input.
    Import {
        product: String,
        file: PathBuf,
        /// Write the result of each line to this file, including the generated secrets
        #[arg(long, value_name = "FILE")]
        report: Option<PathBuf>,
    },
    /// Send a request to a device, and print its response (RRPC)
    Call {
        product: String,
        device: String,
        payload: String,
        /// A custom topic of the device, such as /user/get
        #[arg(long)]
        topic: Option<String>,
        /// How long to wait for the response, such as 5s
        #[arg(long, value_name = "DURATION", default_value = "5s", value_parser = parse_duration_arg)]
        timeout: Duration,
    },
}

pub(super) fn device_path(product: &str, device: &str) -> String {
    format!("products/{}/devices/{}", percent::encode(product), percent::encode(device))
}

impl AdminClient<'_> {
    pub(super) fn run_products(&self, command: &ProductCommand) -> Result<(), CtlError> {
        match command {
            ProductCommand::List => {
                self.print_list("products", "", &columns!(ProductView: product_key, registration, has_secret))
            }
            ProductCommand::Show { product } => self.show_entry("products", product),
            ProductCommand::Set { product, registration } => {
                let secret = read_secret(&format!("secret of {product} (leave empty to keep it)"))?;
                let entry = ProductEntry {
                    product_secret: (!secret.is_empty()).then_some(secret),
                    registration: *registration,
                };
                self.set_entry("products", product, &entry)
            }
            ProductCommand::Remove { product } => self.remove_entry("products", product),
        }
    }

    pub(super) fn run_devices(&self, command: &DeviceCommand) -> Result<(), CtlError> {
        match command {
            DeviceCommand::List { product } => {
                let columns = columns!(DeviceView: device_name, state, online, version, clientid, activated_at);
                self.print_list(&format!("products/{}/devices", percent::encode(product)), "", &columns)
            }
            DeviceCommand::Show { product, device } => {
                self.show(&device_path(product, device), |device| print_scalar_fields(&device))
            }
            DeviceCommand::Add { product, device } => self.add_device(product, device),
            DeviceCommand::Disable { product, device } => {
                let request = NewDevice { device_secret: None, state: Some(ClientState::Disabled) };
                self.send_json("PUT", &device_path(product, device), &request)?;
                self.print_confirmation(device, "is disabled");
                Ok(())
            }
            DeviceCommand::Remove { product, device } => {
                self.send("DELETE", &device_path(product, device), "application/json")?;
                self.print_confirmation(device, "was removed");
                Ok(())
            }
            DeviceCommand::Import { product, file, report } => self.import_devices(product, file, report.as_deref()),
            DeviceCommand::Call { product, device, payload, topic, timeout } => {
                let call = RrpcRequest {
                    product_key: product.clone(),
                    device_name: device.clone(),
                    payload: payload.clone(),
                    encoding: PayloadEncoding::Plain,
                    topic: topic.clone(),
                    timeout: timeout.as_millis() as u64,
                };
                let response = self.exchange_json("POST", "rrpc", &call)?;
                self.print(&response, |response: RrpcResponse| println!("{}", format_value(&response.payload)))
            }
        }
    }

    fn add_device(&self, product: &str, device: &str) -> Result<(), CtlError> {
        let path = device_path(product, device);
        let response =
            self.send_json("PUT", &path, &NewDevice { device_secret: None, state: Some(ClientState::Enabled) })?;
        if response.status() == 204 {
            self.print_confirmation(device, "is enabled, and keeps its secret");
            return Ok(());
        }
        let created = self.read_json(&path, response)?;
        self.print(&created, |created: GeneratedSecret| {
            println!("{device} was created; its secret, shown this once: {}", format_value(&created.device_secret))
        })
    }

    /// Imports a CSV file in batches. Rejected lines are reported, and do not stop the others.
    fn import_devices(&self, product: &str, file: &Path, report: Option<&Path>) -> Result<(), CtlError> {
        let text = read_text_file(file)?;
        let table = parse_device_table(&text).map_err(|CsvError { line, kind }| CtlError::InvalidLine {
            file: file.display().to_string(),
            line,
            reason: kind.to_string(),
        })?;
        warn_of_skipped_lines(file, &table.skipped_lines());
        // Send a header with each batch, so that the node need not guess whether its first line is one.
        let usual_header = format!("DeviceName{}DeviceSecret", table.separator);
        let header = table.header.as_ref().map_or(usual_header.as_str(), |header| header.source);
        let path = format!("products/{}/devices/import", percent::encode(product));
        let progress = progress_bar(table.rows.len() as u64, "{wide_bar} {pos} of {len} lines, {eta} left");
        let mut items = Vec::new();
        for rows in table.rows.chunks(IMPORT_LINES_PER_REQUEST) {
            let body: Vec<&str> = [header].into_iter().chain(rows.iter().map(|row| row.source)).collect();
            let response = self.read_json(&path, self.send_text(&path, "text/csv", body.join("\n"))?)?;
            for (mut item, row) in self.parse::<List<Value>>(&response)?.items.into_iter().zip(rows) {
                // The response has one item for each row, and numbers the lines within this batch.
                self.update(&mut item, |result: &mut ImportLineResult| result.line = row.line)?;
                items.push(item);
            }
            progress.inc(rows.len() as u64);
        }
        progress.finish_and_clear();
        let results = items.iter().map(|item| self.parse(item)).collect::<Result<Vec<ImportLineResult>, _>>()?;
        if let Some(report) = report {
            write_report(report, &results)?;
        }
        if self.json {
            items.iter().for_each(|item| println!("{item}"));
        } else {
            print_import_results(&results, report.is_some());
        }
        let refused = count_outcomes(&results, LineOutcome::Refused);
        if refused == 0 { Ok(()) } else { Err(CtlError::LinesRefused { refused, total: results.len() }) }
    }
}

fn count_outcomes(results: &[ImportLineResult], outcome: LineOutcome) -> usize {
    results.iter().filter(|item| item.result == outcome).count()
}

/// Prints the rejected lines and the totals, and the generated secrets unless they were written to a report file.
fn print_import_results(results: &[ImportLineResult], has_report_file: bool) {
    for item in results {
        let name = format_value(&item.device_name);
        if item.result == LineOutcome::Refused {
            println!("line {}: {name}: {}", item.line, format_value(&item.reason));
        } else if let Some(secret) = item.device_secret.as_ref().filter(|_| !has_report_file) {
            println!("{name},{secret}");
        }
    }
    let created = count_outcomes(results, LineOutcome::Made);
    let changed = count_outcomes(results, LineOutcome::Changed);
    let refused = count_outcomes(results, LineOutcome::Refused);
    println!("devices: {created} created, {changed} changed, {refused} refused");
}

/// Writes the import results as a CSV file that is safe to open in a spreadsheet.
fn write_report(file: &Path, results: &[ImportLineResult]) -> Result<(), CtlError> {
    let row = |item: &ImportLineResult| {
        [
            item.line.to_string(),
            item.device_name.clone(),
            item.device_secret.clone().unwrap_or_default(),
            format_value(&item.result),
            item.reason.clone().unwrap_or_default(),
        ]
    };
    let columns = ["line", "device_name", "device_secret", "result", "why"];
    let text = spreadsheet::write_report(columns, results.iter().map(row));
    std::fs::write(file, text).map_err(|cause| CtlError::Io { name: file.display().to_string(), cause })
}
