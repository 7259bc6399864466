//! The `publish` benchmark: throughput and latency from publishers to connected subscribers.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytestring::ByteString;
use clap::{Args, ValueEnum};
use rollcall_proto::packet::{Ack, Packet, PacketId, Publish, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_terminal::{parse_duration_arg, progress_bar};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client::BenchClient;
use super::error::BenchError;
use super::payload::{MIN_PAYLOAD_BYTES, ReceiveStats, encode_payload};
use super::stats::{rate_per_second, rounded_seconds};
use super::target::TargetBroker;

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
    /// How long to publish
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = parse_duration_arg)]
    time: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Topology {
    /// Each publisher has its own subscriber
    Pairs,
    /// Many publishers, one subscriber
    FanIn,
    /// One publisher, many subscribers
    FanOut,
}

/// The maximum number of messages that a publisher sends in one write.
const MAX_PACKETS_PER_WRITE: u64 = 200;
/// After publishing has ended, a subscriber stops once no message has arrived for this long.
const IDLE_TIMEOUT: Duration = Duration::from_secs(2);

/// Counts the delivered messages of one publisher, for end-to-end flow control, which MQTT does not provide.
#[derive(Default)]
pub struct ArrivalCounter {
    /// The sum over all subscribers.
    count: AtomicU64,
    /// Wakes the publisher when more have arrived.
    changed: Notify,
}

impl PublishBenchmark {
    /// Returns the report, and the number of messages that were lost, repeated or reordered.
    pub async fn run(&self, target: &Arc<TargetBroker>) -> Result<(Value, u64), BenchError> {
        let (publishers, subscribers) = match self.shape {
            Topology::Pairs => (self.clients, self.clients),
            Topology::FanIn => (self.clients, 1),
            Topology::FanOut => (1, self.clients),
        };
        let qos = QoS::from_bits(self.qos).unwrap_or_default();
        let run_started = Instant::now();
        let (stop, stopped) = watch::channel(false);
        let arrivals: Arc<[ArrivalCounter]> = (0..publishers).map(|_| ArrivalCounter::default()).collect();
        let mut subscribing = JoinSet::new();
        for number in 0..subscribers {
            let mut client = BenchClient::connect(target, &format!("sub-{number}"), true).await?;
            client.subscribe(&self.topic(target, number), qos).await?;
            subscribing.spawn(receive_until_idle(client, run_started, stopped.clone(), arrivals.clone()));
        }
        target.start_second_round();
        let mut publishing = JoinSet::new();
        for number in 0..publishers {
            let client = BenchClient::connect(target, &format!("pub-{number}"), true).await?;
            let topic = ByteString::from(self.topic(target, number));
            let PublishBenchmark { rate, inflight, size, time, .. } = *self;
            let max_messages = u64::MAX;
            let inflight = inflight.into();
            let payload_bytes = size.max(MIN_PAYLOAD_BYTES);
            let publisher =
                BenchPublisher { number, topic, qos, rate, max_messages, inflight, payload_bytes, run_started };
            let deadline = Instant::now() + time;
            let arrivals = arrivals.clone();
            let copies = u64::from(subscribers.div_ceil(publishers));
            publishing.spawn(async move {
                // Without a rate limit, publish no faster than messages arrive. Otherwise brokers that are allowed to
                // drop messages would drop them.
                let arrivals = (rate == 0).then(|| (&arrivals[number as usize], copies));
                publisher.publish(client, deadline, arrivals).await
            });
        }
        let bar = progress_bar(self.time.as_secs(), "{wide_bar} {pos} of {len} seconds, {elapsed}");
        let started = Instant::now();
        let ticking = tokio::spawn(async move {
            loop {
                sleep(Duration::from_secs(1)).await;
                bar.inc(1);
            }
        });
        let mut published = 0;
        while let Some(result) = publishing.join_next().await {
            published += result.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
        }
        let elapsed = started.elapsed();
        ticking.abort();
        stop.send_replace(true);
        let mut stats = ReceiveStats::default();
        while let Some(result) = subscribing.join_next().await {
            stats.merge(result.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?);
        }
        let expected = published * if self.shape == Topology::FanOut { u64::from(subscribers) } else { 1 };
        let lost = expected.saturating_sub(stats.received);
        let disordered = stats.duplicate_or_reordered;
        let mut report = json!({
            "published": published, "received": stats.received, "lost": lost, "again_or_disordered": disordered,
            "seconds": rounded_seconds(elapsed), "published_per_second": rate_per_second(published, elapsed), "received_per_second": rate_per_second(stats.received, elapsed),
        });
        stats.latencies.write_to(&mut report);
        Ok((report, lost + disordered))
    }

    fn topic(&self, target: &TargetBroker, number: u32) -> String {
        let number = if self.shape == Topology::Pairs { number } else { 0 };
        format!("{}/publish/{number}", target.prefix)
    }
}

/// Receives messages until publishing has ended and no more arrive.
async fn receive_until_idle(
    mut client: BenchClient,
    run_started: Instant,
    stopped: watch::Receiver<bool>,
    arrivals: Arc<[ArrivalCounter]>,
) -> Result<ReceiveStats, BenchError> {
    let mut stats = ReceiveStats::default();
    let mut reported = HashMap::<u32, u64>::new();
    loop {
        receive_buffered(&mut client, &mut stats, run_started).await?;
        for (publisher, next) in stats.progress() {
            let before = reported.insert(publisher, next).unwrap_or_default();
            if let Some(arrived) = arrivals.get(publisher as usize).filter(|_| next > before) {
                arrived.count.fetch_add(next - before, Ordering::Relaxed);
                arrived.changed.notify_one();
            }
        }
        match timeout(IDLE_TIMEOUT, client.read_more()).await {
            Ok(filled) => filled?,
            Err(_) if *stopped.borrow() => break,
            Err(_) => {}
        }
    }
    client.disconnect().await?;
    Ok(stats)
}

/// Reads the messages that have arrived already, and acknowledges them.
pub async fn receive_buffered(
    client: &mut BenchClient,
    stats: &mut ReceiveStats,
    run_started: Instant,
) -> Result<(), BenchError> {
    while let Some(packet) = client.try_next_packet()? {
        if let Packet::Publish(message) = &packet {
            stats.record(&message.payload, run_started);
        }
        enqueue_ack(client, &packet);
    }
    client.flush().await
}

/// Appends the acknowledgement that `packet` requires, if any, to the write buffer. The caller must flush it.
fn enqueue_ack(client: &mut BenchClient, packet: &Packet) {
    let ack = |packet_id| Ack { packet_id, reason: ReasonCode::Success, properties: None };
    match packet {
        Packet::Publish(Publish { packet_id: Some(id), qos: QoS::AtLeastOnce, .. }) => {
            client.enqueue(&Packet::PubAck(ack(*id)))
        }
        Packet::Publish(Publish { packet_id: Some(id), .. }) => client.enqueue(&Packet::PubRec(ack(*id))),
        Packet::PubRec(received) => client.enqueue(&Packet::PubRel(ack(received.packet_id))),
        Packet::PubRel(released) => client.enqueue(&Packet::PubComp(ack(released.packet_id))),
        _ => {}
    }
}

/// The settings of one publishing client.
pub struct BenchPublisher {
    pub number: u32,
    pub topic: ByteString,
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
    /// Publishes until `deadline` or `max_messages`, and returns how many messages were sent. Above QoS 0, all of them
    /// have been acknowledged by then.
    ///
    /// `arrivals` holds this publisher's counter and the number of subscribers of each message. If it is given,
    /// messages are sent no faster than they arrive.
    pub async fn publish(
        self,
        mut client: BenchClient,
        deadline: Instant,
        arrivals: Option<(&ArrivalCounter, u64)>,
    ) -> Result<u64, BenchError> {
        let started = Instant::now();
        let mut sent = 0;
        let mut unacknowledged = 0;
        let mut lost = 0;
        let missing = |sent: u64| {
            arrivals.map_or(0, |(arrived, copies)| sent.saturating_sub(arrived.count.load(Ordering::Relaxed) / copies))
        };
        while sent < self.max_messages && Instant::now() < deadline {
            let due = match self.rate {
                0 => self.max_messages,
                rate => self.max_messages.min((started.elapsed().as_secs_f64() * rate as f64) as u64 + 1),
            };
            let outstanding = unacknowledged.max(missing(sent).saturating_sub(lost));
            let batch_size = MAX_PACKETS_PER_WRITE.min(self.inflight.saturating_sub(outstanding)).min(due - sent);
            if batch_size > 0 {
                (sent..sent + batch_size).for_each(|number| self.enqueue_message(&mut client, number));
                client.flush().await?;
                sent += batch_size;
                unacknowledged += if self.qos == QoS::AtMostOnce { 0 } else { batch_size };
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
            while let Some(packet) = client.try_next_packet()? {
                unacknowledged -= u64::from(is_final_ack(&packet));
                enqueue_ack(&mut client, &packet);
            }
            client.flush().await?;
        }
        while unacknowledged > 0 {
            let packet = client.next_packet("an acknowledgement").await?;
            unacknowledged -= u64::from(is_final_ack(&packet));
            enqueue_ack(&mut client, &packet);
            client.flush().await?;
        }
        client.disconnect().await?;
        Ok(sent)
    }

    fn enqueue_message(&self, client: &mut BenchClient, number: u64) {
        let packet_id =
            PacketId::new((number % u64::from(u16::MAX)) as u16 + 1).filter(|_| self.qos != QoS::AtMostOnce);
        client.enqueue(&Packet::Publish(Publish {
            dup: false,
            qos: self.qos,
            retain: false,
            topic: self.topic.clone(),
            packet_id,
            properties: None,
            payload: encode_payload(self.number, number, self.run_started, self.payload_bytes),
        }));
    }
}

/// Waits until more messages have arrived. Never completes without a counter.
async fn wait_for_arrivals(arrivals: Option<(&ArrivalCounter, u64)>) {
    match arrivals {
        Some((arrived, _)) => arrived.changed.notified().await,
        None => pending().await,
    }
}

/// Returns whether `packet` completes a QoS 1 or QoS 2 publish.
fn is_final_ack(packet: &Packet) -> bool {
    matches!(packet, Packet::PubAck(_) | Packet::PubComp(_))
}
