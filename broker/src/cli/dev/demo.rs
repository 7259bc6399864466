//! `rollcall dev --demo`: writes the demo's history, creates its groups and sink through the HTTP API, and starts its clients.

use std::path::Path;
use std::time::Duration;
use std::{fs, io};

use rollcall_commands::bench::demo::{DemoFleet, demo_resources, simulate_history};
use rollcall_commands::ctl::{AdminClient, ConnectArgs, CtlError};
use rollcall_util::blocking::spawn_blocking;
use rollcall_util::clock::wall_ms;
use rollcall_util::retry::{Backoff, retry_blocking};

use super::child::connectable_address;
use super::error::DevError;
use super::plan::NodePlan;

const MAX_REQUEST_ATTEMPTS: u32 = 20;
const REQUEST_BACKOFF: Backoff = Backoff::new(Duration::from_millis(50), Duration::from_secs(1));

/// Writes the simulated presence history, unless an earlier run has.
pub(super) fn write_history(path: &Path) -> io::Result<()> {
    if path.try_exists()? { Ok(()) } else { fs::write(path, simulate_history(wall_ms())) }
}

/// Starts the demo on a cluster that is ready. Groups and sinks from an earlier run are replaced.
pub(super) async fn start(plans: &[NodePlan]) -> Result<DemoFleet, DevError> {
    let url = format!("http://{}", connectable_address(plans[0].http));
    let connect_args = ConnectArgs::new(url, plans[0].admin_token.clone(), None);
    let created = spawn_blocking(move || create_resources(&connect_args)).await;
    created.unwrap_or_else(|error| std::panic::resume_unwind(error.into_panic())).map_err(DevError::DemoSetup)?;
    let addresses = plans.iter().map(|plan| connectable_address(plan.default_mqtt).to_string()).collect();
    DemoFleet::start(addresses).await.map_err(DevError::DemoConnect)
}

/// Resumes the panic of a simulated client, if there is one. It never returns.
pub(super) async fn supervise(fleet: Option<&mut DemoFleet>) {
    match fleet {
        Some(fleet) => fleet.propagate_panic().await,
        None => std::future::pending().await,
    }
}

fn create_resources(connect_args: &ConnectArgs) -> Result<(), CtlError> {
    let node = AdminClient::new(connect_args);
    // A new cluster answers 503 while a shard has no leader.
    let is_transient = |error: &CtlError| matches!(error, CtlError::Refused { status: 503, .. });
    for (path, body) in demo_resources() {
        retry_blocking(MAX_REQUEST_ATTEMPTS, REQUEST_BACKOFF, is_transient, || node.send_json("PUT", path, &body))?;
    }
    Ok(())
}
