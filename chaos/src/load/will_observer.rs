//! A subscriber with a clean session that is pinned to one node and records every will that it receives, for P7.

use tokio::sync::watch;

use crate::history::LiveWillWatch;
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::load::value_observer::{PING_INTERVAL, reconnect_until_stopped};
use crate::mqtt::link::ConnectionError;
use crate::mqtt::wire::MqttVersion;

/// Observes the wills on `node`, and reconnects after errors, until `stop` becomes `true`.
pub async fn run(context: LoadContext, node: usize, stop: watch::Receiver<bool>) {
    reconnect_until_stopped(stop, || observe(&context, node)).await;
}

async fn observe(context: &LoadContext, node: usize) -> Result<(), ConnectionError> {
    let connect = clean_connect(format!("will-observer-{node}"), MqttVersion::V5);
    let mut connection = RecordedConnection::open(context, node, &connect).await?;
    connection.subscribe("wills/#", 1).await?;
    let watch =
        LiveWillWatch { node, subscribed_at: context.recorder.now(), was_interrupted: false, tokens: Vec::new() };
    let mut index = 0;
    context.recorder.update(|history| {
        index = history.live_will_watches.len();
        history.live_will_watches.push(watch);
    });
    let result = record_wills(context, &mut connection, index).await;
    context.recorder.update(|history| history.live_will_watches[index].was_interrupted = true);
    result
}

async fn record_wills(
    context: &LoadContext,
    connection: &mut RecordedConnection,
    watch_index: usize,
) -> Result<(), ConnectionError> {
    loop {
        let token = connection.find_message(PING_INTERVAL, |will| Some(String::from_utf8_lossy(&will.payload).into()));
        match token.await? {
            Some(token) => context.recorder.update(|history| history.live_will_watches[watch_index].tokens.push(token)),
            None => connection.ping().await?,
        }
    }
}
