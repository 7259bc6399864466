//! The topics below `$SYS` that Mosquitto and EMQX have. Nothing on them is routed or stored: each node makes the messages
//! for its own subscribers, and only while it has any.

pub mod census;
pub mod cursor;
pub mod emqx;
mod mosquitto;

use std::sync::Arc;

use rollcall_cluster::Cluster;
use rollcall_config::{self as config, Config};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::schema::roster::Event;
use rollcall_proto::topic::overlap;
use tokio::sync::{Notify, watch};
use tokio::time::sleep;

use census::Census;
use mosquitto::Counters;

/// One message for each counter. Empty until they have been collected.
pub type Values = Arc<Vec<Arc<Message>>>;

pub struct SystemTopics {
    settings: config::SystemTopics,
    values: watch::Sender<Values>,
    /// Somebody has begun to watch the values.
    wanted: Notify,
}

impl SystemTopics {
    pub fn start(config: &Config, cluster: Cluster) -> Arc<Self> {
        let values = watch::Sender::new(Values::default());
        let topics = Arc::new(Self { settings: config.system_topics, values, wanted: Notify::new() });
        cluster.supervisor().spawn("system topics", topics.clone().collect(cluster.clone()));
        topics
    }

    /// Whether a filter, without its share group, may match a counter.
    pub fn has_values_for(&self, filter: &str) -> bool {
        (self.settings.mosquitto && overlap(filter, mosquitto::VALUES))
            || (self.settings.emqx && emqx::VALUES.iter().any(|values| overlap(filter, values)))
    }

    /// Whether a filter, without its share group, may match a message about a client.
    pub fn has_events_for(&self, filter: &str) -> bool {
        (self.settings.emqx_connected || self.settings.emqx_disconnected) && overlap(filter, emqx::CLIENTS)
    }

    /// The values are kept up to date until the last receiver is dropped.
    pub fn watch(&self) -> watch::Receiver<Values> {
        let values = self.values.subscribe();
        self.wanted.notify_one();
        values
    }

    /// The message that announces an event, if there is one and its topic is wanted.
    pub fn announce(&self, event: &Event, is_wanted: impl FnOnce(&str) -> bool) -> Option<Arc<Message>> {
        let topic = emqx::topic(event, &self.settings).filter(|topic| is_wanted(topic))?;
        let message = Message::from_server(topic, emqx::render(event), QoS::AtMostOnce);
        // Shared subscriptions choose by the publisher, so one member gets all messages about a client.
        Some(Arc::new(Message { publisher: event.client_id.as_str().into(), ..message }))
    }

    async fn collect(self: Arc<Self>, cluster: Cluster) {
        let mut counters = Counters::default();
        loop {
            while self.values.receiver_count() == 0 {
                // The next subscriber must not get old values.
                self.values.send_replace(Values::default());
                self.wanted.notified().await;
            }
            let census = Census::take(&cluster).await;
            let mut values = if self.settings.mosquitto { counters.values(&census) } else { Vec::new() };
            if self.settings.emqx {
                values.extend(emqx::values(&census));
            }
            let message = |(topic, value): (String, String)| {
                Arc::new(Message { retain: true, ..Message::from_server(topic, value, QoS::AtMostOnce) })
            };
            self.values.send_replace(Arc::new(values.into_iter().map(message).collect()));
            // Also if all subscribers leave: however they come and go, the nodes are asked once in each interval.
            sleep(self.settings.interval).await;
        }
    }
}
