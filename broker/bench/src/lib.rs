//! `rollcall bench`: puts load on any MQTT broker and measures what the clients see. It uses MQTT 3.1.1 over TCP or TLS.

mod client;
mod connect;
mod error;
mod figures;
mod payload;
mod publish;
mod queue;
mod target;

use std::sync::Arc;

use clap::{Args, Subcommand};
use serde_json::Value;

pub use error::Error;
use target::Target;

#[derive(Debug, Args)]
pub struct Options {
    #[command(flatten)]
    target: Target,
    /// Print the results as a JSON object
    #[arg(long, global = true)]
    json: bool,
    #[command(subcommand)]
    measurement: Measurement,
}

#[derive(Debug, Subcommand)]
enum Measurement {
    /// Connect many clients
    Connect(connect::Connects),
    /// Connect clients with the ids of connected clients, all at once, so that the broker has to disconnect the old ones
    Takeover(connect::Takeovers),
    /// Send messages from publishers to subscribers, and check that none is lost, repeated or out of order
    Publish(publish::Publishes),
    /// Publish messages for clients that are offline, which then connect and receive them
    Queue(queue::Queues),
}

/// Runs a measurement and prints the results.
///
/// # Errors
/// [`Error`]; also if messages were lost.
pub fn run(options: Options) -> Result<(), Error> {
    raise_limit();
    let runtime = tokio::runtime::Builder::new_multi_thread().enable_all().build().map_err(Error::Runtime)?;
    let Options { mut target, json, measurement } = options;
    target.load_ca()?;
    let target = Arc::new(target);
    let print = |figures: &Value| if json { println!("{figures}") } else { print_figures(figures) };
    runtime.block_on(async {
        let (figures, wrong) = match &measurement {
            Measurement::Connect(connects) => return connects.run(&target, print).await,
            Measurement::Takeover(takeovers) => (takeovers.run(&target).await?, 0),
            Measurement::Publish(publishes) => publishes.run(&target).await?,
            Measurement::Queue(queues) => queues.run(&target).await?,
        };
        print(&figures);
        if wrong == 0 { Ok(()) } else { Err(Error::Wrong(wrong)) }
    })
}

fn print_figures(figures: &Value) {
    for (name, figure) in figures.as_object().into_iter().flatten() {
        println!("{:<24} {figure:>12}", name.replace('_', " "));
    }
}

/// Each client needs a file descriptor.
fn raise_limit() {
    use rustix::process::{Resource, getrlimit, setrlimit};
    let mut limit = getrlimit(Resource::Nofile);
    limit.current = limit.maximum;
    // If it stays too low, connecting fails with an error that says so.
    let _ = setrlimit(Resource::Nofile, limit);
}
