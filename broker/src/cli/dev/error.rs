//! The error types of `rollcall dev`.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use rollcall_commands::bench::BenchError;
use rollcall_commands::ctl::CtlError;
use rollcall_config::ConfigErrors;

/// Why a development cluster could not be started.
#[derive(Debug, thiserror::Error)]
pub enum DevError {
    #[error(
        "--set {key} does not work here, because `rollcall dev` sets this key itself: leave it out, or run `rollcall serve` for each node"
    )]
    ReservedKey { key: String },
    #[error("{flag} {first} leaves no room for {nodes} nodes below port 65536: choose a lower one")]
    PortRangeOverflow { flag: &'static str, first: u16, nodes: u16 },
    #[error("the configuration of {node} is refused\n{errors}")]
    Config { node: String, errors: ConfigErrors },
    #[error("{node} cannot listen on {address}: {cause}; free the port or change {remedy}")]
    Bind { node: String, address: SocketAddr, cause: io::Error, remedy: String },
    #[error("cannot find the file of this program: {0}")]
    CurrentExe(io::Error),
    #[error("cannot create {path}: {cause}; choose another --data-dir", path = .path.display())]
    CreateDir { path: PathBuf, cause: io::Error },
    #[error("cannot start {node}: {cause}")]
    Spawn { node: String, cause: io::Error },
    #[error("{node} ended before the cluster was ready ({status}); {hint}")]
    ExitedEarly { node: String, status: ExitStatus, hint: String },
    #[error("{node} was not ready after {}s ({last_error}); {hint}", .after.as_secs())]
    NotReady { node: String, after: Duration, last_error: ReadinessProbeError, hint: String },
    #[error("cannot create the tenants, the groups and the sink of --demo: {0}")]
    DemoSetup(CtlError),
    #[error("--demo needs anonymous access over plain TCP on the listener `tcp`: {0}")]
    DemoConnect(BenchError),
    #[error("stopped before the cluster was ready")]
    Interrupted,
    #[error("cannot start the runtime or its signal handlers: {0}")]
    Runtime(#[from] io::Error),
}

/// Why one request to a node's `/readyz` did not succeed.
#[derive(Debug, thiserror::Error)]
pub enum ReadinessProbeError {
    /// The node responded with an error status, and explains it in the body.
    #[error("{body}")]
    NotReady { body: String },
    #[error(transparent)]
    Request(#[from] Box<ureq::Error>),
    #[error(transparent)]
    Task(#[from] tokio::task::JoinError),
}
