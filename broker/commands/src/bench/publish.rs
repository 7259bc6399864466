//! The `publish` benchmark: throughput and latency from publishers to connected subscribers.

use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use clap::{Args, ValueEnum};
use rollcall_proto::packet::QoS;
use serde_json::Value;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::ack_timer::AckTimer;
use super::client::BenchClient;
use super::cpu::CpuMeter;
use super::error::BenchError;
use super::payload::{MIN_PAYLOAD_BYTES, encode_payload};
use super::stats::{DeliveryTotals, LatencySamples};
use super::subscribers::{ArrivalCounter, SubscriberSettings, SubscriberTasks};
use super::target::TargetBroker;
use super::tasks::join_tasks;
use crate::terminal::{parse_duration_arg, progress_bar};

#[derive(Debug, Args)]
pub struct PublishBenchmark {
    /// Which publishers send to which subscribers
    #[arg(long, value_enum, default_value_t = Topology::Pairs)]
    shape: Topology,
    /// The number of pairs, or of clients on the side with many
    #[arg(long, default_value_t = 10)]
    clients: u32,
    #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Bytes per message, at least 20
    #[arg(long, default_value_t = 64)]
    size: usize,
    /// Messages per second of each publisher; 0 is as many as possible
    #[arg(long, default_value_t = 100)]
    rate: u64,
    /// How many messages of a publisher may be unacknowledged; with --rate 0, also how many may not have arrived yet
    #[arg(long, default_value_t = 100, value_parser = clap::value_parser!(u16).range(1..))]
    inflight: u16,
    /// Spread the messages over this many topics, which are divided among the publishers. Subscribers then use a
    /// wildcard
    #[arg(long, value_parser = clap::value_parser!(u32).range(1..))]
    topics: Option<u32>,
    /// How long to publish
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration_arg)]
    time: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Topology {
    /// Each publisher has its own subscriber
    Pairs,
    /// Many publishers, one subscriber
    #[value(alias = "fan_in")]
    FanIn,
    /// One publisher, many subscribers
    #[value(alias = "fan_out")]
    FanOut,
}

/// The maximum number of messages that a publisher sends in one write.
const MAX_PACKETS_PER_WRITE: u64 = 200;
/// After publishing has ended, the subscribers stop once no message has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

impl PublishBenchmark {
    /// Returns the report, and the number of messages that were lost, repeated or reordered.
    pub async fn run(&self, target: &Arc<TargetBroker>) -> Result<(Value, u64), BenchError> {
        let (publishers, subscribers) = match self.shape {
            Topology::Pairs => (self.clients, self.clients),
            Topology::FanIn => (self.clients, 1),
            Topology::FanOut => (1, self.clients),
        };
        let qos = QoS::from_bits(self.qos).unwrap_or_default();
        let mut subscribed = Vec::new();
        for number in 0..subscribers {
            let mut client = BenchClient::connect(target, &format!("sub-{number}"), true).await?;
            client.subscribe(&self.filter(target, number), qos).await?;
            subscribed.push(client);
        }
        target.start_second_round();
        let run_started = Instant::now();
        let mut connected = Vec::new();
        for number in 0..publishers {
            let mut client = BenchClient::connect(target, &format!("pub-{number}"), true).await?;
            client.ack_timer = AckTimer::starting_at(run_started);
            let publisher = BenchPublisher {
                number,
                topics: self.topics(target, number, publishers),
                qos,
                rate: self.rate,
                max_messages: u64::MAX,
                inflight: self.inflight.into(),
                payload_bytes: self.size.max(MIN_PAYLOAD_BYTES),
                run_started,
            };
            connected.push((publisher, client));
        }
        let arrivals: Arc<[ArrivalCounter]> = (0..publishers).map(|_| ArrivalCounter::default()).collect();
        let settings = SubscriberSettings { run_started, warm_up: Duration::ZERO, arrivals: Some(arrivals.clone()) };
        let mut subscribing = SubscriberTasks::spawn(subscribed, &settings);
        let copies = if self.shape == Topology::FanOut { u64::from(subscribers) } else { 1 };
        let meter = CpuMeter::start(&target.broker_pids)?;
        let started = Instant::now();
        let (published, ack_latencies) = self.publish(connected, arrivals, copies).await?;
        let elapsed = started.elapsed();
        let expected = published * copies;
        subscribing.wait_for(expected, IDLE_TIMEOUT).await;
        let cpu = meter.stop()?;
        let stats = subscribing.finish().await?;
        let received = stats.received;
        let (mut report, error_count) = DeliveryTotals { published, expected, elapsed, ack_latencies }.report(stats);
        cpu.write_to(&mut report, received);
        Ok((report, error_count))
    }

    /// Runs the publishers for `--time`, and returns how many messages they have sent, and the latencies of their
    /// acknowledgements. Each message has `copies` subscribers.
    async fn publish(
        &self,
        publishers: Vec<(BenchPublisher, BenchClient)>,
        arrivals: Arc<[ArrivalCounter]>,
        copies: u64,
    ) -> Result<(u64, LatencySamples), BenchError> {
        let deadline = Instant::now() + self.time;
        let mut publishing = JoinSet::new();
        for (publisher, client) in publishers {
            let arrivals = arrivals.clone();
            publishing.spawn(async move {
                // Without a rate limit, publish no faster than messages arrive. Otherwise brokers that are allowed to
                // drop messages would drop them.
                let needs_flow_control = publisher.rate == 0 && copies > 0;
                let arrivals = needs_flow_control.then(|| (&arrivals[publisher.number as usize], copies));
                publisher.publish(client, deadline, arrivals).await
            });
        }
        let bar = progress_bar(self.time.as_secs(), "{wide_bar} {pos} of {len} seconds, {elapsed}");
        let ticking = tokio::spawn(async move {
            loop {
                sleep(Duration::from_secs(1)).await;
                bar.inc(1);
            }
        });
        let published = join_tasks(publishing).await;
        ticking.abort();
        let mut total = 0;
        let mut ack_latencies = LatencySamples::default();
        for (sent, latencies) in published? {
            total += sent;
            ack_latencies.merge(latencies);
        }
        Ok((total, ack_latencies))
    }

    fn base_topic(&self, target: &TargetBroker, number: u32) -> String {
        let number = if self.shape == Topology::Pairs { number } else { 0 };
        format!("{}/publish/{number}", target.prefix)
    }

    fn filter(&self, target: &TargetBroker, subscriber: u32) -> String {
        self.base_topic(target, subscriber) + if self.topics.is_some() { "/+" } else { "" }
    }

    /// Returns the topics of one of the `publishers`. It has at least one.
    fn topics(&self, target: &TargetBroker, publisher: u32, publishers: u32) -> Vec<ByteString> {
        let base = self.base_topic(target, publisher);
        let Some(total) = self.topics else { return vec![base.into()] };
        let numbers = (publisher % total..total).step_by(publishers as usize);
        numbers.map(|number| format!("{base}/{number}").into()).collect()
    }
}

/// The settings of one publishing client.
pub struct BenchPublisher {
    pub number: u32,
    /// The publisher uses these in turn. There must be at least one.
    pub topics: Vec<ByteString>,
    pub qos: QoS,
    /// Messages per second; 0 is as many as possible.
    pub rate: u64,
    /// The publisher stops after this many messages.
    pub max_messages: u64,
    /// The maximum number of outstanding messages.
    pub inflight: u64,
    pub payload_bytes: usize,
    /// The origin of the timestamps in the payloads.
    pub run_started: Instant,
}

impl BenchPublisher {
    /// Publishes until `deadline` or `max_messages`, and returns how many messages were sent, and what the client's
    /// [`AckTimer`] has measured. Above QoS 0, all of them have been acknowledged by then.
    ///
    /// `arrivals` holds this publisher's counter and the number of subscribers of each message. If it is given,
    /// messages are sent no faster than they arrive.
    pub async fn publish(
        self,
        mut client: BenchClient,
        deadline: Instant,
        arrivals: Option<(&ArrivalCounter, u64)>,
    ) -> Result<(u64, LatencySamples), BenchError> {
        let started = Instant::now();
        let mut sent = 0;
        let mut lost = 0;
        let missing = |sent: u64| {
            arrivals.map_or(0, |(arrived, copies)| sent.saturating_sub(arrived.count.load(Ordering::Relaxed) / copies))
        };
        while sent < self.max_messages && Instant::now() < deadline {
            let due = match self.rate {
                0 => self.max_messages,
                rate => self.max_messages.min((started.elapsed().as_secs_f64() * rate as f64) as u64 + 1),
            };
            let outstanding = client.unacknowledged().max(missing(sent).saturating_sub(lost));
            let batch_size = MAX_PACKETS_PER_WRITE.min(self.inflight.saturating_sub(outstanding)).min(due - sent);
            if batch_size > 0 {
                (sent..sent + batch_size).for_each(|number| self.enqueue_message(&mut client, number));
                client.flush().await?;
                sent += batch_size;
                // Lets other publishers run even if the socket never blocks.
                tokio::task::yield_now().await;
                continue;
            }
            // Wait for an acknowledgement if the window is full, and otherwise until the next message is due.
            let wake_at = if due > sent {
                deadline
            } else {
                started + Duration::from_secs_f64(sent as f64 / self.rate.max(1) as f64)
            };
            let delay = wake_at.min(deadline).saturating_duration_since(Instant::now());
            tokio::select! {
                filled = client.read_more() => filled?,
                () = wait_for_arrivals(arrivals) => {}
                () = sleep(delay.min(IDLE_TIMEOUT)) => if delay > IDLE_TIMEOUT { lost = missing(sent) },
            }
            client.process_buffered_acks()?;
            client.flush().await?;
        }
        client.wait_for_acks(0).await?;
        let ack_latencies = std::mem::take(&mut client.ack_timer).latencies;
        client.disconnect().await?;
        Ok((sent, ack_latencies))
    }

    fn enqueue_message(&self, client: &mut BenchClient, number: u64) {
        let topic = self.topics[(number % self.topics.len() as u64) as usize].clone();
        let payload = encode_payload(self.number, number, self.run_started, self.payload_bytes);
        client.enqueue_publish(topic, self.qos, false, payload);
    }
}

/// Waits until more messages have arrived. Never completes without a counter.
async fn wait_for_arrivals(arrivals: Option<(&ArrivalCounter, u64)>) {
    match arrivals {
        Some((arrived, _)) => arrived.changed.notified().await,
        None => pending().await,
    }
}
