//! Connecting many clients, and clients that replace others with the same id.

use std::sync::Arc;
use std::time::{Duration, Instant};

use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rollcall_terminal::{bar, duration};
use serde_json::{Value, json};
use tokio::time::sleep;

use super::client::Client;
use super::error::Error;
use super::figures::{Latencies, rate, seconds};
use super::target::Target;

#[derive(Debug, Args)]
pub struct Connects {
    /// How many clients connect
    #[arg(long, default_value_t = 1_000)]
    clients: u32,
    /// How many connect at the same time
    #[arg(long, default_value_t = 100)]
    at_once: usize,
    /// How long the clients stay connected after the results are printed
    #[arg(long, value_name = "DURATION", default_value = "0s", value_parser = duration)]
    stay: Duration,
    /// Disconnect each client at once, and leave its persistent session on the broker
    #[arg(long, conflicts_with = "stay")]
    leave_sessions: bool,
}

#[derive(Debug, Args)]
pub struct Takeovers {
    /// How many clients are replaced
    #[arg(long, default_value_t = 1_000)]
    clients: u32,
    /// How many of the first clients connect at the same time
    #[arg(long, default_value_t = 100)]
    at_once: usize,
}

/// The clients if they `stay`, how long each took to connect, and how long all took.
async fn connect(
    target: &Target,
    clients: u32,
    at_once: usize,
    is_clean: bool,
    stay: bool,
) -> Result<(Vec<Client>, Latencies, Duration), Error> {
    let bar = bar(clients.into(), "{wide_bar} {pos} of {len} clients are connected, {elapsed}");
    let began = Instant::now();
    let connecting = stream::iter(0..clients).map(|number| async move {
        let began = Instant::now();
        let client = Client::connect(target, &number.to_string(), is_clean).await?;
        let took = began.elapsed();
        if stay {
            return Ok((Some(client), took));
        }
        client.disconnect().await?;
        Ok::<_, Error>((None, took))
    });
    let mut connecting = connecting.buffer_unordered(at_once.max(1));
    let mut connected = Vec::new();
    let mut latencies = Latencies::default();
    while let Some((client, took)) = connecting.try_next().await? {
        connected.extend(client);
        latencies.add(took);
        bar.inc(1);
    }
    bar.finish_and_clear();
    Ok((connected, latencies, began.elapsed()))
}

fn results(clients: u32, latencies: Latencies, took: Duration) -> Value {
    let mut figures = json!({ "clients": clients, "seconds": seconds(took), "per_second": rate(clients.into(), took) });
    latencies.write_to(&mut figures);
    figures
}

impl Connects {
    pub async fn run(&self, target: &Target, print: impl Fn(&Value)) -> Result<(), Error> {
        let Connects { clients, at_once, stay, leave_sessions } = *self;
        let (connected, latencies, took) = connect(target, clients, at_once, !leave_sessions, !leave_sessions).await?;
        print(&results(clients, latencies, took));
        sleep(stay).await;
        stream::iter(connected).map(Client::disconnect).buffer_unordered(at_once.max(1)).try_collect().await
    }
}

impl Takeovers {
    pub async fn run(&self, target: &Arc<Target>) -> Result<Value, Error> {
        let (older, ..) = connect(target, self.clients, self.at_once, true, true).await?;
        target.start_second_round();
        let closed = older.into_iter().map(|mut client| async move { while client.fill().await.is_ok() {} });
        let closed =
            tokio::spawn(async move { stream::iter(closed).buffer_unordered(usize::MAX).collect::<()>().await });
        let (newer, latencies, took) = connect(target, self.clients, self.clients as usize, true, true).await?;
        let began = Instant::now();
        let awaited = "the older connections' end";
        let silent = || Error::Silent { client_id: target.prefix.clone(), awaited, patience: target.patience };
        // The task neither panics nor is aborted.
        let _ = tokio::time::timeout(target.patience, closed).await.map_err(|_| silent())?;
        let mut figures = results(self.clients, latencies, took);
        figures["all_older_closed_s"] = seconds(took + began.elapsed());
        stream::iter(newer).map(Client::disconnect).buffer_unordered(self.at_once.max(1)).try_collect::<()>().await?;
        Ok(figures)
    }
}
