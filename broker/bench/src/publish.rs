//! Sending messages from publishers to subscribers.

use std::collections::HashMap;
use std::future::pending;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytestring::ByteString;
use clap::{Args, ValueEnum};
use rollcall_proto::packet::{Ack, Packet, PacketId, Publish, QoS};
use rollcall_proto::reason::ReasonCode;
use rollcall_terminal::{bar, duration};
use serde_json::{Value, json};
use tokio::sync::{Notify, watch};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};

use super::client::Client;
use super::error::Error;
use super::figures::{rate, seconds};
use super::payload::{LEAST, Seen, payload};
use super::target::Target;

#[derive(Debug, Args)]
pub struct Publishes {
    /// Which publishers send to which subscribers
    #[arg(long, value_enum, default_value_t = Shape::Pairs)]
    shape: Shape,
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
    #[arg(long, value_name = "DURATION", default_value = "10s", value_parser = duration)]
    time: Duration,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
enum Shape {
    /// Each publisher has its own subscriber
    Pairs,
    /// Many publishers, one subscriber
    FanIn,
    /// One publisher, many subscribers
    FanOut,
}

/// Packets per write.
const BATCH: u64 = 200;
/// A subscriber that gets no message for so long after publishing has ended has got them all.
const QUIET: Duration = Duration::from_secs(2);

/// How many messages of one publisher have arrived. The broker does not tell the publisher that.
#[derive(Default)]
pub struct Arrivals {
    /// At all subscribers together.
    count: AtomicU64,
    /// Wakes the publisher when more have arrived.
    more: Notify,
}

impl Publishes {
    pub async fn run(&self, target: &Arc<Target>) -> Result<(Value, u64), Error> {
        let (publishers, subscribers) = match self.shape {
            Shape::Pairs => (self.clients, self.clients),
            Shape::FanIn => (self.clients, 1),
            Shape::FanOut => (1, self.clients),
        };
        let qos = QoS::from_bits(self.qos).unwrap_or_default();
        let began = Instant::now();
        let (stop, stopped) = watch::channel(false);
        let arrivals: Arc<[Arrivals]> = (0..publishers).map(|_| Arrivals::default()).collect();
        let mut subscribing = JoinSet::new();
        for number in 0..subscribers {
            let mut client = Client::connect(target, &format!("sub-{number}"), true).await?;
            client.subscribe(&self.topic(target, number), qos).await?;
            subscribing.spawn(subscribe(client, began, stopped.clone(), arrivals.clone()));
        }
        target.start_second_round();
        let mut publishing = JoinSet::new();
        for number in 0..publishers {
            let client = Client::connect(target, &format!("pub-{number}"), true).await?;
            let topic = ByteString::from(self.topic(target, number));
            let Publishes { rate, inflight, size, time, .. } = *self;
            let most = u64::MAX;
            let inflight = inflight.into();
            let size = size.max(LEAST);
            let source = Source { number, topic, qos, rate, most, inflight, size, began };
            let until = Instant::now() + time;
            let arrivals = arrivals.clone();
            let copies = u64::from(subscribers.div_ceil(publishers));
            publishing.spawn(async move {
                // Without a rate, no faster than messages arrive: otherwise brokers that may drop messages would.
                let arrivals = (rate == 0).then(|| (&arrivals[number as usize], copies));
                source.publish(client, until, arrivals).await
            });
        }
        let bar = bar(self.time.as_secs(), "{wide_bar} {pos} of {len} seconds, {elapsed}");
        let started = Instant::now();
        let ticking = tokio::spawn(async move {
            loop {
                sleep(Duration::from_secs(1)).await;
                bar.inc(1);
            }
        });
        let mut published = 0;
        while let Some(one) = publishing.join_next().await {
            published += one.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?;
        }
        let took = started.elapsed();
        ticking.abort();
        stop.send_replace(true);
        let mut seen = Seen::default();
        while let Some(one) = subscribing.join_next().await {
            seen.merge(one.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))?);
        }
        let due = published * if self.shape == Shape::FanOut { u64::from(subscribers) } else { 1 };
        let lost = due.saturating_sub(seen.received);
        let wrong = seen.disordered;
        let mut figures = json!({
            "published": published, "received": seen.received, "lost": lost, "again_or_disordered": wrong,
            "seconds": seconds(took), "published_per_second": rate(published, took), "received_per_second": rate(seen.received, took),
        });
        seen.latencies.write_to(&mut figures);
        Ok((figures, lost + wrong))
    }

    fn topic(&self, target: &Target, number: u32) -> String {
        let number = if self.shape == Shape::Pairs { number } else { 0 };
        format!("{}/publish/{number}", target.prefix)
    }
}

/// Receives messages until publishing has ended and no more arrive.
async fn subscribe(
    mut client: Client,
    began: Instant,
    stopped: watch::Receiver<bool>,
    arrivals: Arc<[Arrivals]>,
) -> Result<Seen, Error> {
    let mut seen = Seen::default();
    let mut told = HashMap::<u32, u64>::new();
    loop {
        take(&mut client, &mut seen, began).await?;
        for (publisher, next) in seen.progress() {
            let before = told.insert(publisher, next).unwrap_or_default();
            if let Some(arrived) = arrivals.get(publisher as usize).filter(|_| next > before) {
                arrived.count.fetch_add(next - before, Ordering::Relaxed);
                arrived.more.notify_one();
            }
        }
        match timeout(QUIET, client.fill()).await {
            Ok(filled) => filled?,
            Err(_) if *stopped.borrow() => break,
            Err(_) => {}
        }
    }
    client.disconnect().await?;
    Ok(seen)
}

/// Reads the messages that have arrived already, and acknowledges them.
pub async fn take(client: &mut Client, seen: &mut Seen, began: Instant) -> Result<(), Error> {
    while let Some(packet) = client.ready()? {
        if let Packet::Publish(message) = &packet {
            seen.take(&message.payload, began);
        }
        answer(client, &packet);
    }
    client.flush().await
}

/// Sends the acknowledgement that a packet requires.
fn answer(client: &mut Client, packet: &Packet) {
    let ack = |packet_id| Ack { packet_id, reason: ReasonCode::Success, properties: None };
    match packet {
        Packet::Publish(Publish { packet_id: Some(id), qos: QoS::AtLeastOnce, .. }) => {
            client.put(&Packet::PubAck(ack(*id)))
        }
        Packet::Publish(Publish { packet_id: Some(id), .. }) => client.put(&Packet::PubRec(ack(*id))),
        Packet::PubRec(received) => client.put(&Packet::PubRel(ack(received.packet_id))),
        Packet::PubRel(released) => client.put(&Packet::PubComp(ack(released.packet_id))),
        _ => {}
    }
}

/// The messages of one publisher.
pub struct Source {
    pub number: u32,
    pub topic: ByteString,
    pub qos: QoS,
    /// Messages per second; 0 is as many as possible.
    pub rate: u64,
    /// The most messages in total.
    pub most: u64,
    pub inflight: u64,
    pub size: usize,
    pub began: Instant,
}

impl Source {
    /// Publishes until the time `until`, or until the last message. Returns how many were sent; above QoS 0 all of them were
    /// acknowledged. `arrivals` comes with the number of subscribers of each message; with it, messages are sent no faster
    /// than they arrive.
    pub async fn publish(
        self,
        mut client: Client,
        until: Instant,
        arrivals: Option<(&Arrivals, u64)>,
    ) -> Result<u64, Error> {
        let started = Instant::now();
        let mut sent = 0;
        let mut unacknowledged = 0;
        let mut lost = 0;
        let missing = |sent: u64| {
            arrivals.map_or(0, |(arrived, copies)| sent.saturating_sub(arrived.count.load(Ordering::Relaxed) / copies))
        };
        while sent < self.most && Instant::now() < until {
            let due = match self.rate {
                0 => self.most,
                rate => self.most.min((started.elapsed().as_secs_f64() * rate as f64) as u64 + 1),
            };
            let open = unacknowledged.max(missing(sent).saturating_sub(lost));
            let now = BATCH.min(self.inflight.saturating_sub(open)).min(due - sent);
            if now > 0 {
                (sent..sent + now).for_each(|number| self.put(&mut client, number));
                client.flush().await?;
                sent += now;
                unacknowledged += if self.qos == QoS::AtMostOnce { 0 } else { now };
                // Gives other publishers a turn even if the socket accepts everything.
                tokio::task::yield_now().await;
                continue;
            }
            // Either it waits for an acknowledgement, or until the next message is due.
            let turn = if due > sent {
                until
            } else {
                started + Duration::from_secs_f64(sent as f64 / self.rate.max(1) as f64)
            };
            let patience = turn.min(until).saturating_duration_since(Instant::now());
            tokio::select! {
                filled = client.fill() => filled?,
                () = more(arrivals) => {}
                () = sleep(patience.min(QUIET)) => if patience > QUIET { lost = missing(sent) },
            }
            while let Some(packet) = client.ready()? {
                unacknowledged -= u64::from(is_last(&packet));
                answer(&mut client, &packet);
            }
            client.flush().await?;
        }
        while unacknowledged > 0 {
            let packet = client.next("an acknowledgement").await?;
            unacknowledged -= u64::from(is_last(&packet));
            answer(&mut client, &packet);
            client.flush().await?;
        }
        client.disconnect().await?;
        Ok(sent)
    }

    fn put(&self, client: &mut Client, number: u64) {
        let packet_id =
            PacketId::new((number % u64::from(u16::MAX)) as u16 + 1).filter(|_| self.qos != QoS::AtMostOnce);
        client.put(&Packet::Publish(Publish {
            dup: false,
            qos: self.qos,
            retain: false,
            topic: self.topic.clone(),
            packet_id,
            properties: None,
            payload: payload(self.number, number, self.began, self.size),
        }));
    }
}

async fn more(arrivals: Option<(&Arrivals, u64)>) {
    match arrivals {
        Some((arrived, _)) => arrived.more.notified().await,
        None => pending().await,
    }
}

fn is_last(packet: &Packet) -> bool {
    matches!(packet, Packet::PubAck(_) | Packet::PubComp(_))
}
