//! A subscriber that is pinned to one node and records every value that it receives, for P11.

use std::time::Duration;

use tokio::sync::watch;

use crate::history::ValueArrival;
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::{MqttVersion, PublishPacket};

/// The common prefix of all topics with recorded values.
pub const VALUE_TOPIC_PREFIX: &str = "values/";
/// The observer pings after this long without a message. It is shorter than the keep alive.
pub const PING_INTERVAL: Duration = Duration::from_secs(10);
const RECONNECT_DELAY: Duration = Duration::from_millis(50);

/// Observes all value topics on `node`, and reconnects after errors, until `stop` becomes `true`.
pub async fn run(context: LoadContext, node: usize, stop: watch::Receiver<bool>) {
    reconnect_until_stopped(stop, || observe(&context, node)).await;
}

/// Runs `observe` again after each error, until `stop` becomes `true`.
pub async fn reconnect_until_stopped<F: Future>(mut stop: watch::Receiver<bool>, observe: impl Fn() -> F) {
    let observing = async {
        loop {
            observe().await;
            tokio::time::sleep(RECONNECT_DELAY).await;
        }
    };
    tokio::select! {
        () = observing => {}
        _ = stop.wait_for(|stop| *stop) => {}
    }
}

async fn observe(context: &LoadContext, node: usize) -> Result<(), ConnectionError> {
    let mut connection =
        RecordedConnection::open(context, node, &clean_connect(format!("follower-{node}"), MqttVersion::V5)).await?;
    connection.subscribe(&format!("{VALUE_TOPIC_PREFIX}#"), 1).await?;
    loop {
        match connection.find_message(PING_INTERVAL, |message| Some(to_arrival(context, node, message))).await? {
            Some(arrival) => context.recorder.update(|history| history.arrivals.push(arrival)),
            None => connection.ping().await?,
        }
    }
}

fn to_arrival(context: &LoadContext, node: usize, message: &PublishPacket) -> ValueArrival {
    let topic = message.topic.clone();
    let text = String::from_utf8_lossy(&message.payload).into_owned();
    ValueArrival { node, topic, text, at: context.recorder.now() }
}
