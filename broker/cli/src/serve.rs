//! `rollcall serve`: runs one node.

use std::{
    io::{self, Read},
    sync::Arc,
};

use metrics_exporter_prometheus::PrometheusHandle;
use tokio::{
    signal::unix::{Signal, SignalKind, signal},
    sync::{oneshot, watch},
};

use crate::admin::reloader::Reloader;
use crate::admin::{self, AdminState};
use crate::config::{Config, Effective, Problems, Sources};
use crate::listener::web_server::{WebError, WebServer};
use crate::node::{self, Node};
use crate::telemetry::{self, LogFormat};

#[derive(Debug, thiserror::Error)]
pub enum Error {
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error("cannot install signal handlers: {0}")]
    Signals(io::Error),
    #[error("cannot start metrics: {0}")]
    Metrics(#[from] metrics_exporter_prometheus::BuildError),
    #[error(transparent)]
    Node(#[from] node::Error),
    #[error(transparent)]
    Web(#[from] WebError),
    #[error(transparent)]
    Configuration(#[from] Problems),
}

/// Returns when the node has stopped.
///
/// # Errors
/// If the node cannot start, or fails while it runs.
pub fn run(
    sources: Sources,
    effective: Effective,
    log: Option<LogFormat>,
    exit_with_parent: bool,
) -> Result<(), Error> {
    telemetry::start_logging(log);
    let metrics = telemetry::start_metrics()?;
    if effective.is_default() {
        tracing::info!(
            "no configuration: running a cluster of one node on loopback, with data in ./rollcall-data, and anonymous clients \
             allowed; see rollcall config"
        );
    }
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(Error::Runtime)?;
    runtime.block_on(async {
        let stop = stop_signal(exit_with_parent).map_err(Error::Signals)?;
        run_node(sources, effective, metrics, stop).await
    })
}

async fn run_node(
    sources: Sources,
    effective: Effective,
    metrics: PrometheusHandle,
    mut stop: watch::Receiver<bool>,
) -> Result<(), Error> {
    let hangup = signal(SignalKind::hangup()).map_err(Error::Signals)?;
    let config = &effective.config;
    let http = &config.http;
    let server = WebServer::bind("http", http.bind, &http.tls, http.max_connections)?;
    tracing::info!(node = config.node.name, version = crate::common::version::version(), http = %config.http.bind, "starting");
    let state = AdminState::new(config, metrics)?;
    let (ended, end) = oneshot::channel::<()>();
    let admin = state.clone();
    // HTTP is served before the node has started, so that it can answer that the node is starting.
    let serving = admin::serve(server, state, async move { drop(end.await) });
    let running = async move {
        // Dropped when this future ends, however that happens: then HTTP ends too.
        let _ended = ended;
        let node = Arc::new(Node::start(&effective.config).await?);
        let reload_every = effective.config.node.reload;
        admin.attach(&node);
        admin::answer_others(&admin, &node.cluster);
        let (running, http) = (node.clone(), admin.clone());
        let apply = move |config: &Config| {
            http.apply(config)?;
            running.take_up(config);
            Ok(())
        };
        let reloader = Reloader::new(sources, effective, Box::new(apply));
        tokio::spawn(reload_on_hangup(hangup, reloader.clone()));
        tokio::spawn(reloader.clone().watch(reload_every));
        admin.attach_reloader(reloader);
        let mut drain_asked = node.cluster.drain_asked();
        // An error means that the sender is gone, which also means to stop.
        tokio::select! {
            _ = stop.wait_for(|stop| *stop) => {}
            _ = drain_asked.wait_for(|asked| *asked) => tracing::info!("an operator has asked this node to drain"),
        }
        node.drain().await;
        Ok::<(), node::Error>(())
    };
    let ((), ended) = tokio::join!(serving, running);
    Ok(ended?)
}

async fn reload_on_hangup(mut hangup: Signal, reloader: Arc<Reloader>) {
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
    let parent = if exit_with_parent { Some(parent_gone()?) } else { None };
    tokio::spawn(async move {
        let why = tokio::select! {
            _ = interrupt.recv() => "SIGINT",
            _ = terminate.recv() => "SIGTERM",
            () = ended(parent) => "the parent process is gone",
        };
        tracing::info!(why, "stopping");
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

async fn ended(parent: Option<oneshot::Receiver<()>>) {
    match parent {
        // The sender is dropped when standard input has ended.
        Some(gone) => drop(gone.await),
        None => std::future::pending().await,
    }
}

/// Reads on its own thread: the runtime could not end during a blocking read.
fn parent_gone() -> io::Result<oneshot::Receiver<()>> {
    let (alive, gone) = oneshot::channel();
    std::thread::Builder::new().name("parent".into()).spawn(move || {
        let mut ignored = [0; 64];
        while io::stdin().read(&mut ignored).is_ok_and(|read| read > 0) {}
        drop(alive);
    })?;
    Ok(gone)
}
