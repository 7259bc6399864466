//! Messages that wait for offline clients.

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytestring::ByteString;
use clap::Args;
use futures_util::{StreamExt as _, TryStreamExt as _, stream};
use rollcall_proto::packet::QoS;
use rollcall_terminal::bar;
use serde_json::{Value, json};
use tokio::time::timeout;

use super::client::Client;
use super::error::Error;
use super::figures::{rate, seconds};
use super::payload::{LEAST, Seen};
use super::publish::{Source, take};
use super::target::Target;

const FOR_EVER: Duration = Duration::from_secs(1 << 32);

#[derive(Debug, Args)]
pub struct Queues {
    /// The number of offline clients. Each has its own publisher
    #[arg(long, default_value_t = 100)]
    sessions: u32,
    /// Messages per client. The broker must be able to queue this many
    #[arg(long, default_value_t = 100)]
    messages: u64,
    /// Bytes per message, at least 20
    #[arg(long, default_value_t = 64)]
    size: usize,
    /// How many messages of a publisher may be unacknowledged
    #[arg(long, default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..))]
    inflight: u16,
}

impl Queues {
    /// Everything is at QoS 1.
    pub async fn run(&self, target: &Arc<Target>) -> Result<(Value, u64), Error> {
        let all = u64::from(self.sessions) * self.messages;
        let each = || stream::iter(0..self.sessions);
        // This also removes what an earlier run has left.
        each().map(|number| self.leave(target, number)).buffer_unordered(100).try_collect::<()>().await?;
        let bar = bar(2 * all, "{wide_bar} {pos} of {len} messages are queued, and received, {elapsed}");
        let began = Instant::now();
        let publishing = each().map(|number| self.publish(target, number, began, &bar));
        publishing.buffer_unordered(self.sessions as usize).try_collect::<()>().await?;
        let queued = began.elapsed();
        let returned = Instant::now();
        let taking = each().map(|number| self.take(target, number, began, &bar));
        let mut taking = taking.buffer_unordered(self.sessions as usize);
        let mut seen = Seen::default();
        while let Some(one) = taking.try_next().await? {
            seen.merge(one);
        }
        let taken = returned.elapsed();
        bar.finish_and_clear();
        let lost = all - seen.received;
        let wrong = seen.disordered;
        let figures = json!({
            "messages": all, "queued_per_second": rate(all, queued), "queued_s": seconds(queued),
            "taken_per_second": rate(seen.received, taken), "taken_s": seconds(taken),
            "lost": lost, "again_or_disordered": wrong,
        });
        Ok((figures, lost + wrong))
    }

    fn name(number: u32) -> String {
        format!("away-{number}")
    }

    fn topic(target: &Target, number: u32) -> String {
        format!("{}/queue/{number}", target.prefix)
    }

    /// Leaves a new session with a subscription, and no client connected.
    async fn leave(&self, target: &Target, number: u32) -> Result<(), Error> {
        Client::connect(target, &Self::name(number), true).await?.disconnect().await?;
        let mut client = Client::connect(target, &Self::name(number), false).await?;
        client.subscribe(&Self::topic(target, number), QoS::AtLeastOnce).await?;
        client.disconnect().await
    }

    async fn publish(
        &self,
        target: &Target,
        number: u32,
        began: Instant,
        bar: &indicatif::ProgressBar,
    ) -> Result<(), Error> {
        let client = Client::connect(target, &format!("pub-{number}"), true).await?;
        let topic = ByteString::from(Self::topic(target, number));
        let qos = QoS::AtLeastOnce;
        let size = self.size.max(LEAST);
        let source =
            Source { number, topic, qos, rate: 0, most: self.messages, inflight: self.inflight.into(), size, began };
        // No time limit here: each acknowledgement has its own.
        bar.inc(source.publish(client, began + FOR_EVER, None).await?);
        Ok(())
    }

    /// Receives all messages that wait, then ends the session.
    async fn take(
        &self,
        target: &Target,
        number: u32,
        began: Instant,
        bar: &indicatif::ProgressBar,
    ) -> Result<Seen, Error> {
        let mut client = Client::connect(target, &Self::name(number), false).await?;
        let mut seen = Seen::default();
        loop {
            let before = seen.received;
            take(&mut client, &mut seen, began).await?;
            bar.inc(seen.received - before);
            if seen.received >= self.messages {
                break;
            }
            match timeout(target.patience, client.fill()).await {
                Ok(filled) => filled?,
                // What has not arrived by now is lost.
                Err(_) => break,
            }
        }
        client.disconnect().await?;
        Client::connect(target, &Self::name(number), true).await?.disconnect().await?;
        Ok(seen)
    }
}
