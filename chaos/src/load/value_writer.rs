//! What one client id says on a topic that keeps its last value, written down with the time until which it may take effect.

use std::time::Duration;

use tokio::time::timeout;

use crate::history::{RunTime, RetainedValue};
use crate::load::LoadContext;
use crate::load::recorded::RecordedConnection;
use crate::mqtt::link::ConnectionError;

/// How long a device waits for a PUBACK before it tries another node.
const PUBACK_TIMEOUT: Duration = Duration::from_millis(1_500);

pub struct ValueWriter {
    context: LoadContext,
    topic: String,
    /// What nobody has acknowledged, the wills of its connections included.
    unsettled: Vec<RetainedValue>,
}

impl ValueWriter {
    pub fn new(context: &LoadContext, topic: String) -> Self {
        Self { context: context.clone(), topic, unsettled: Vec::new() }
    }

    pub fn topic(&self) -> &str {
        &self.topic
    }

    /// With RETAIN, at QoS 1.
    ///
    /// # Errors
    /// It was not acknowledged, or not soon enough.
    pub async fn publish(&mut self, connection: &mut RecordedConnection, text: &str) -> Result<(), ConnectionError> {
        let sent_at = self.context.recorder.now();
        let result = timeout(PUBACK_TIMEOUT, connection.publish(&self.topic, text, true)).await;
        let result = result.unwrap_or_else(|_| Err(ConnectionError::Closed(format!("no PUBACK within {PUBACK_TIMEOUT:?}"))));
        if result.is_ok() {
            let value = RetainedValue { settled_at: Some(self.context.recorder.now()), ..self.new_value(text, sent_at) };
            self.context.recorder.update(|history| history.values.push(value));
        } else {
            self.unsettled.push(self.new_value(text, sent_at));
        }
        result
    }

    /// A connection that had this will is over, and was there at that time.
    pub fn record_will(&mut self, will: &str, last_alive_at: RunTime) {
        self.unsettled.push(self.new_value(will, last_alive_at));
    }

    /// Its next connection has its CONNACK: nothing that was open may take effect from now on.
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
