//! Starts NATS for the broker comparison. Its MQTT sessions and messages are stored in JetStream files.

use std::path::Path;

use tokio::process::Command;

use super::BenchBroker;
use super::broker::{display_name, loopback_addresses};
use crate::external::command;
use crate::ports;

impl BenchBroker {
    /// Starts `program` with at most `in_flight` unacknowledged messages per subscription. By default, each stream is
    /// replicated on up to three nodes.
    pub async fn nats(program: &Path, nodes: u16, in_flight: u16) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let mqtt = ports::reserve_consecutive(nodes);
        let client = ports::reserve_consecutive(nodes);
        let mqtt_section =
            |index| format!("mqtt {{ listen: \"127.0.0.1:{}\", max_ack_pending: {in_flight} }}\n", mqtt + index);
        let commands = node_commands(program, dir.path(), nodes, client, mqtt_section);
        let mut broker = Self::start_third_party(display_name("nats", nodes), mqtt, commands, dir).await;
        broker.native_addresses = loopback_addresses(client, nodes);
        broker
    }

    /// Starts `program` with JetStream and without MQTT. It does not wait until the nodes accept clients.
    pub fn nats_without_mqtt(program: &Path, nodes: u16) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let client = ports::reserve_consecutive(nodes);
        let commands = node_commands(program, dir.path(), nodes, client, |_| String::new());
        let mut broker = Self::spawn_third_party(display_name("nats", nodes), commands, dir);
        broker.native_addresses = loopback_addresses(client, nodes);
        broker
    }
}

/// Writes each node's configuration into `dir`, with the text that `extra_section` returns for its index, and returns
/// the commands that start the nodes.
fn node_commands(
    program: &Path,
    dir: &Path,
    nodes: u16,
    first_client_port: u16,
    extra_section: impl Fn(u16) -> String,
) -> Vec<Command> {
    let route = ports::reserve_consecutive(nodes);
    let routes: Vec<String> = (0..nodes).map(|index| format!("nats://127.0.0.1:{}", route + index)).collect();
    let node_command = |index| {
        let store = dir.join(format!("node-{index}"));
        let mut text = format!(
            "server_name: node-{index}\nlisten: 127.0.0.1:{}\njetstream {{ store_dir: {:?} }}\n",
            first_client_port + index,
            store.display().to_string(),
        );
        text += &extra_section(index);
        if nodes > 1 {
            let listen = route + index;
            let routes = routes.join(", ");
            text += &format!("cluster {{ name: bench, listen: \"127.0.0.1:{listen}\", routes: [{routes}] }}\n");
        }
        let file = dir.join(format!("node-{index}.conf"));
        std::fs::write(&file, text).expect("failed to write the configuration");
        command(&program.display().to_string(), &["-c", &file.display().to_string()])
    };
    (0..nodes).map(node_command).collect()
}
