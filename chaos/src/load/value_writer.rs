//! Publishes retained values for one client id, and records until when each of them may take effect (P11).

use std::time::Duration;

use tokio::time::timeout;

use crate::history::{RetainedValue, RunTime};
use crate::load::LoadContext;
use crate::load::recorded::RecordedConnection;
use crate::mqtt::link::ConnectionError;

/// How long to wait for a PUBACK before the client tries another node.
const PUBACK_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Writes retained values to one topic, and records them in the history.
pub struct ValueWriter {
    context: LoadContext,
    topic: String,
    /// Values that may still take effect: unacknowledged publishes, and the wills of earlier connections.
    unsettled: Vec<RetainedValue>,
}

impl ValueWriter {
    pub fn new(context: &LoadContext, topic: String) -> Self {
        Self { context: context.clone(), topic, unsettled: Vec::new() }
    }

    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// Publishes `text` with RETAIN at QoS 1.
    ///
    /// # Errors
    /// Fails if the message is not acknowledged in time.
    pub async fn publish(&mut self, connection: &mut RecordedConnection, text: &str) -> Result<(), ConnectionError> {
        let sent_at = self.context.recorder.now();
        let result = timeout(PUBACK_TIMEOUT, connection.publish(&self.topic, text, true)).await;
        let result = result.unwrap_or(Err(ConnectionError::Timeout { expected: "a PUBACK", timeout: PUBACK_TIMEOUT }));
        if result.is_ok() {
            let value =
                RetainedValue { settled_at: Some(self.context.recorder.now()), ..self.new_value(text, sent_at) };
            self.context.recorder.update(|history| history.values.push(value));
        } else {
            self.unsettled.push(self.new_value(text, sent_at));
        }
        result
    }

    /// Records the will of an ended connection, which may be published any time after `last_alive_at`.
    pub fn record_will(&mut self, will: &str, last_alive_at: RunTime) {
        self.unsettled.push(self.new_value(will, last_alive_at));
    }

    /// Marks all unsettled values as settled, because none of them may take effect after the client's next CONNACK.
    pub fn settle_on_connack(&mut self, granted_at: RunTime) {
        let settled = self.unsettled.drain(..).map(|value| RetainedValue { settled_at: Some(granted_at), ..value });
        self.context.recorder.update(|history| history.values.extend(settled));
    }

    fn new_value(&self, text: &str, sent_at: RunTime) -> RetainedValue {
        RetainedValue { topic: self.topic.clone(), text: text.to_owned(), sent_at, settled_at: None }
    }
}

impl Drop for ValueWriter {
    fn drop(&mut self) {
        let unsettled = std::mem::take(&mut self.unsettled);
        self.context.recorder.update(|history| history.values.extend(unsettled));
    }
}
