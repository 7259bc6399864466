//! The `subscribe` benchmark: clients that send many SUBSCRIBE packets without waiting for the acknowledgements, as a
//! gateway does for its devices after it has connected.

use std::time::Instant;

use clap::Args;
use rollcall_proto::packet::QoS;
use serde_json::{Value, json};

use super::client::BenchClient;
use super::cpu::CpuMeter;
use super::error::BenchError;
use super::stats::{rate_per_second, rounded_seconds};
use super::target::TargetBroker;
use super::tasks::run_concurrently;

/// A client reads only after it has written all packets, so their acknowledgements must fit into the socket's buffer.
const MAX_PACKETS_PER_CLIENT: i64 = 10_000;

#[derive(Debug, Args)]
pub struct SubscribeBenchmark {
    /// How many clients subscribe, one after the other
    #[arg(long, default_value_t = 1)]
    clients: u32,
    /// How many SUBSCRIBE packets each client sends, at most 10000. Each has one filter
    #[arg(long, default_value_t = 2_000, value_parser = clap::value_parser!(u16).range(1..=MAX_PACKETS_PER_CLIENT))]
    packets: u16,
}

impl SubscribeBenchmark {
    /// Returns the report. Connecting and disconnecting are not measured.
    pub async fn run(&self, target: &TargetBroker) -> Result<Value, BenchError> {
        let names = (0..self.clients).map(|number| format!("gateway-{number}"));
        let connects = names.map(|name| async move { BenchClient::connect(target, &name, true).await });
        let mut clients = run_concurrently(connects).await?;
        for (number, client) in clients.iter_mut().enumerate() {
            for device in 0..self.packets {
                let filter = format!("{}/subscribe/{number}/{device}", target.prefix);
                client.enqueue_subscribe(filter.into(), QoS::AtLeastOnce);
            }
        }
        let meter = CpuMeter::start(&target.broker_pids)?;
        let started = Instant::now();
        for client in &mut clients {
            client.wait_for_acks(0).await?;
        }
        let elapsed = started.elapsed();
        let cpu = meter.stop()?;
        run_concurrently(clients.into_iter().map(BenchClient::disconnect)).await?;

        let subscriptions = u64::from(self.clients) * u64::from(self.packets);
        let mut report = json!({
            "subscriptions": subscriptions,
            "seconds": rounded_seconds(elapsed),
            "per_second": rate_per_second(subscriptions, elapsed),
        });
        cpu.write_to(&mut report, subscriptions);
        Ok(report)
    }
}
