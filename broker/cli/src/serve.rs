//! `rollcall serve`: runs one node.

use std::io::{self, Read};
use std::sync::Arc;

use rollcall_admin::reloader::ConfigReloader;
use rollcall_config::EffectiveConfig;
use rollcall_server::{NodeFailure, Server, ServerOptions, StartError};
use rollcall_telemetry::LogFormat;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tokio::sync::{oneshot, watch};

#[derive(Debug, thiserror::Error)]
pub enum ServeError {
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
    #[error(transparent)]
    Start(#[from] StartError),
    #[error(transparent)]
    Failed(#[from] NodeFailure),
}

/// Returns when the node has stopped.
///
/// # Errors
/// If the node cannot start, or fails while it runs.
pub fn run(
    effective: EffectiveConfig,
    options: ServerOptions,
    log: Option<LogFormat>,
    exit_with_parent: bool,
) -> Result<(), ServeError> {
    rollcall_telemetry::init_logging(log);
    if effective.is_default() {
        tracing::info!(
            "no configuration: running a cluster of one node on loopback, with data in ./rollcall-data, and anonymous clients \
             allowed; see rollcall config"
        );
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(StartError::Runtime)?;
    let result = runtime.block_on(async {
        let mut stop = stop_signal(exit_with_parent).map_err(ServeError::Signals)?;
        let hangup = signal(SignalKind::hangup()).map_err(ServeError::Signals)?;
        let server = tokio::select! {
            biased;
            server = Server::start(effective, options) => server?,
            // A node with damaged files may wait long for its peers.
            _ = stop.wait_for(|stop| *stop) => return Ok(()),
        };
        server.node.cluster.supervisor().spawn("SIGHUP", reload_on_hangup(hangup, server.reloader.clone()));
        // An error means that the sender is gone, which also means to stop.
        server.run_until(async { drop(stop.wait_for(|stop| *stop).await) }).await?;
        Ok(())
    });
    if matches!(result, Err(ServeError::Failed(_))) {
        // Dropping the runtime would wait for threads that may be waiting for the disk.
        runtime.shutdown_background();
    }
    result
}

async fn reload_on_hangup(mut hangup: Signal, reloader: Arc<ConfigReloader>) {
    while hangup.recv().await.is_some() {
        // The result is logged.
        let _ = reloader.reload().await;
    }
}

/// Becomes true at the first SIGINT, SIGTERM or, with `exit_with_parent`, end of standard input. A second signal ends the
/// process immediately.
fn stop_signal(exit_with_parent: bool) -> io::Result<watch::Receiver<bool>> {
    let (sender, stop) = watch::channel(false);
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut terminate = signal(SignalKind::terminate())?;
    let parent = if exit_with_parent { Some(watch_parent()?) } else { None };
    tokio::spawn(async move {
        let reason = tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
            () = wait_for_parent_exit(parent) => "the parent process is gone",
        };
        tracing::info!(reason, "stopping");
        sender.send_replace(true);
        tokio::select! {
            _ = interrupt.recv() => {}
            _ = terminate.recv() => {}
        }
        tracing::warn!("stopped a second time: ending immediately");
        std::process::exit(EXIT_INTERRUPTED);
    });
    Ok(stop)
}

/// How shells report that SIGINT ended a program.
const EXIT_INTERRUPTED: i32 = 130;

async fn wait_for_parent_exit(parent: Option<oneshot::Receiver<()>>) {
    match parent {
        // The sender is dropped when standard input has ended.
        Some(gone) => drop(gone.await),
        None => std::future::pending().await,
    }
}

/// Reads on its own thread: the runtime could not end during a blocking read.
fn watch_parent() -> io::Result<oneshot::Receiver<()>> {
    let (alive, gone) = oneshot::channel();
    std::thread::Builder::new().name("parent".into()).spawn(move || {
        let mut ignored = [0; 64];
        while io::stdin().read(&mut ignored).is_ok_and(|read| read > 0) {}
        drop(alive);
    })?;
    Ok(gone)
}
