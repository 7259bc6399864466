//! The `fleet` benchmark: many devices that each publish rarely.
//!
//! The devices publish in turn at equal intervals, so the broker gets one message at a time and cannot batch them
//! without delaying them.

use std::ops::Range;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use clap::{Args, ValueEnum};
use rollcall_proto::packet::QoS;
use serde_json::Value;
use tokio::sync::mpsc;
use tokio::task::JoinSet;

use super::ack_timer::AckTimer;
use super::client::BenchClient;
use super::cpu::CpuMeter;
use super::device::FleetDevice;
use super::error::BenchError;
use super::stats::{DeliveryTotals, LatencySamples, parse_rate_arg};
use super::subscribers::{SubscriberSettings, SubscriberTasks};
use super::target::TargetBroker;
use super::tasks::{MAX_CONCURRENT_OPERATIONS, join_tasks, run_concurrently, run_with_concurrency};
use super::timer::PreciseTimer;
use crate::terminal::{parse_duration_arg, progress_bar};

/// How many messages a device may be behind its schedule before the other devices wait for it.
const MAX_PENDING_TRIGGERS: usize = 100;

#[derive(Debug, Args)]
pub struct FleetBenchmark {
    /// Which subscribers receive a message
    #[arg(long, value_enum, default_value_t = FleetTopology::Pairs)]
    shape: FleetTopology,
    /// The number of publishers. Each has its own topic
    #[arg(long, default_value_t = 1_000, value_parser = clap::value_parser!(u32).range(1..))]
    publishers: u32,
    /// The number of subscribers, unless the shape is pairs
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..))]
    subscribers: u32,
    /// Messages per second of each publisher; 0.1 is one message every ten seconds
    #[arg(long, default_value_t = 1.0, value_parser = parse_rate_arg)]
    rate: f64,
    /// The QoS of the messages and subscriptions
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Bytes per message, at least 20
    #[arg(long, default_value_t = 256)]
    size: usize,
    /// Publish retained messages, and delete them afterwards
    #[arg(long)]
    retain: bool,
    /// Give the subscribers persistent sessions, and delete them afterwards
    #[arg(long)]
    persistent: bool,
    /// How many subscribers connect and subscribe at the same time
    #[arg(long = "concurrency", value_name = "NUMBER", default_value_t = MAX_CONCURRENT_OPERATIONS)]
    concurrency: usize,
    /// How long to publish before latency and CPU time are measured
    #[arg(long, value_name = "DURATION", default_value = "1s", value_parser = parse_duration_arg)]
    warm_up: Duration,
    /// How long to publish after the warm-up
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration_arg)]
    time: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum FleetTopology {
    /// Each publisher has its own subscriber
    Pairs,
    /// One of the subscribers, which have a shared subscription
    Shared,
    /// All subscribers
    Broadcast,
}

/// Triggers the devices in turn, at equal intervals.
struct FleetSchedule {
    started: Instant,
    messages_per_second: f64,
    /// One sender per device.
    triggers: Vec<mpsc::Sender<()>>,
}

impl FleetBenchmark {
    /// Returns the report, and the number of messages that were lost, repeated or reordered.
    pub async fn run(&self, target: &TargetBroker) -> Result<(Value, u64), BenchError> {
        let subscribers = (0..self.subscriber_count()).map(|number| self.connect_subscriber(target, number));
        let subscribers = run_with_concurrency(self.concurrency, subscribers).await?;
        let devices = run_concurrently((0..self.publishers).map(|number| self.connect_device(target, number))).await?;

        let run_started = Instant::now();
        let settings = SubscriberSettings { run_started, warm_up: self.warm_up, arrivals: None };
        let mut subscribers = SubscriberTasks::spawn(subscribers, &settings);
        let mut publishing = JoinSet::new();
        let mut triggers = Vec::new();
        for mut device in devices {
            device.client.ack_timer = AckTimer::starting_at(run_started + self.warm_up);
            let (trigger, triggered) = mpsc::channel(MAX_PENDING_TRIGGERS);
            triggers.push(trigger);
            publishing.spawn(device.publish(triggered, run_started));
        }
        let messages_per_second = self.rate * f64::from(self.publishers);
        let schedule = FleetSchedule { started: Instant::now(), messages_per_second, triggers };
        let warm_up_messages = schedule.messages_within(self.warm_up);
        let published = schedule.messages_within(self.warm_up + self.time);
        let copies = if self.shape == FleetTopology::Broadcast { self.subscribers } else { 1 };
        let expected = published * u64::from(copies);

        schedule.trigger(0..warm_up_messages).await?;
        let received_in_warm_up = subscribers.received();
        let meter = CpuMeter::start(&target.broker_pids)?;
        schedule.trigger(warm_up_messages..published).await?;
        subscribers.wait_for(expected, target.response_timeout).await;
        let cpu = meter.stop()?;
        let elapsed = schedule.started.elapsed().max(self.warm_up + self.time);
        drop(schedule);

        let mut devices = join_tasks(publishing).await?;
        let mut ack_latencies = LatencySamples::default();
        for device in &mut devices {
            ack_latencies.merge(std::mem::take(&mut device.client.ack_timer).latencies);
        }
        let stats = subscribers.finish().await?;
        run_concurrently(devices.into_iter().map(FleetDevice::finish)).await?;
        if self.persistent {
            let names = (0..self.subscriber_count()).map(subscriber_name);
            run_concurrently(names.map(|name| async move { BenchClient::delete_session(target, &name).await })).await?;
        }
        let measured = stats.received - received_in_warm_up;
        let (mut report, error_count) = DeliveryTotals { published, expected, elapsed, ack_latencies }.report(stats);
        cpu.write_to(&mut report, measured);
        Ok((report, error_count))
    }

    fn subscriber_count(&self) -> u32 {
        if self.shape == FleetTopology::Pairs { self.publishers } else { self.subscribers }
    }

    fn qos(&self) -> QoS {
        QoS::from_bits(self.qos).unwrap_or_default()
    }

    /// Returns the addresses of publisher `number` and of subscriber `number`.
    ///
    /// With several nodes, every message has to pass from one to another: the clients of a pair use neighbouring nodes,
    /// and in the other shapes the side with fewer clients has the first node to itself.
    fn addresses<'a>(&self, target: &'a TargetBroker, number: u32) -> (&'a str, &'a str) {
        let number = number as usize;
        match self.shape {
            FleetTopology::Pairs => (target.address(number + 1), target.address(number)),
            FleetTopology::Shared | FleetTopology::Broadcast if self.publishers < self.subscribers => {
                (target.address(0), target.address_except_first(number))
            }
            FleetTopology::Shared | FleetTopology::Broadcast => {
                (target.address_except_first(number), target.address(0))
            }
        }
    }

    async fn connect_subscriber(&self, target: &TargetBroker, number: u32) -> Result<BenchClient, BenchError> {
        let (_, address) = self.addresses(target, number);
        let name = subscriber_name(number);
        let connect = || BenchClient::connect_to(target, address, &name, !self.persistent, None);
        let mut client = connect().await?;
        // An interrupted run has left this session, which may hold messages.
        if client.session_present {
            client.disconnect().await?;
            BenchClient::delete_session(target, &name).await?;
            client = connect().await?;
        }
        let prefix = &target.prefix;
        let filter = match self.shape {
            FleetTopology::Pairs => format!("{prefix}/fleet/{number}"),
            FleetTopology::Shared => format!("$share/fleet/{prefix}/fleet/#"),
            FleetTopology::Broadcast => format!("{prefix}/fleet/#"),
        };
        client.subscribe(&filter, self.qos()).await?;
        Ok(client)
    }

    async fn connect_device(&self, target: &TargetBroker, number: u32) -> Result<FleetDevice, BenchError> {
        let (address, _) = self.addresses(target, number);
        let client = BenchClient::connect_to(target, address, &format!("device-{number}"), true, None).await?;
        let topic = ByteString::from(format!("{}/fleet/{number}", target.prefix));
        Ok(FleetDevice { client, number, topic, qos: self.qos(), retain: self.retain, payload_bytes: self.size })
    }
}

fn subscriber_name(number: u32) -> String {
    format!("consumer-{number}")
}

impl FleetSchedule {
    fn messages_within(&self, time: Duration) -> u64 {
        (time.as_secs_f64() * self.messages_per_second).round() as u64
    }

    /// Triggers each of these messages when it is due. It returns early if a device has failed.
    async fn trigger(&self, messages: Range<u64>) -> Result<(), BenchError> {
        let bar = progress_bar(messages.end, "{wide_bar} {pos} of {len} messages, {elapsed}");
        let mut timer = PreciseTimer::new().map_err(BenchError::Timer)?;
        for message in messages {
            let due = self.started + Duration::from_secs_f64(message as f64 / self.messages_per_second);
            timer.sleep_until(due).await.map_err(BenchError::Timer)?;
            let device = message % self.triggers.len() as u64;
            // The device's task returns the error.
            if self.triggers[device as usize].send(()).await.is_err() {
                break;
            }
            bar.set_position(message + 1);
        }
        bar.finish_and_clear();
        Ok(())
    }
}
