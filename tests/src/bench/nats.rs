//! Starts NATS for the broker comparison. Its MQTT sessions and messages are stored in JetStream files.

use super::BenchBroker;
use super::broker::display_name;
use crate::external::command;
use crate::ports;

impl BenchBroker {
    /// Starts NATS with at most `in_flight` unacknowledged messages per subscription. By default, each stream is
    /// replicated on up to three nodes.
    pub async fn nats(nodes: u16, in_flight: u16) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let mqtt = ports::reserve_consecutive(nodes);
        let client = ports::reserve_consecutive(nodes);
        let route = ports::reserve_consecutive(nodes);
        let routes: Vec<String> = (0..nodes).map(|index| format!("nats://127.0.0.1:{}", route + index)).collect();
        let start = |index| {
            let store = dir.path().join(format!("node-{index}"));
            let mut text = format!(
                "server_name: node-{index}\nlisten: 127.0.0.1:{}\njetstream {{ store_dir: {:?} }}\n\
                 mqtt {{ listen: \"127.0.0.1:{}\", max_ack_pending: {in_flight} }}\n",
                client + index,
                store.display().to_string(),
                mqtt + index,
            );
            if nodes > 1 {
                let listen = route + index;
                let routes = routes.join(", ");
                text += &format!("cluster {{ name: bench, listen: \"127.0.0.1:{listen}\", routes: [{routes}] }}\n");
            }
            let file = dir.path().join(format!("node-{index}.conf"));
            std::fs::write(&file, text).expect("failed to write the configuration");
            command("nats-server", &["-c", &file.display().to_string()])
        };
        let commands = (0..nodes).map(start).collect();
        Self::start_third_party(display_name("nats", nodes), mqtt, commands, dir).await
    }
}
