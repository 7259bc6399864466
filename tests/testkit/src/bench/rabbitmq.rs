//! Starts RabbitMQ for the broker comparison. Each persistent session is a quorum queue, which is a Raft group of its
//! own.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use tokio::net::TcpStream;
use tokio::process::Command;

use super::broker::{display_name, loopback_addresses};
use super::{BenchBroker, PeerDirectory};
use crate::client::HANG_TIMEOUT;
use crate::external::command;
use crate::ports;
use crate::wait::until;

/// The script behind Debian's `rabbitmq-server`, which would switch to another user.
const DEBIAN_PROGRAM: &str = "/usr/lib/rabbitmq/bin/rabbitmq-server";
const DEBIAN_ERLANG_DIR: &str = "/usr/bin";

impl BenchBroker {
    pub fn has_debian_rabbitmq() -> bool {
        Path::new(DEBIAN_PROGRAM).is_file()
    }

    /// Starts RabbitMQ from `peers`, or else Debian's, with at most `in_flight` unacknowledged messages per subscriber.
    pub async fn rabbitmq(peers: Option<&PeerDirectory>, nodes: u16, in_flight: u16) -> Self {
        let program = peers.map_or(DEBIAN_PROGRAM.into(), PeerDirectory::rabbitmq_program);
        let erlang_dir = peers.map_or(DEBIAN_ERLANG_DIR.into(), PeerDirectory::erlang_dir);
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        write_erlang_cookie(dir.path());
        let mqtt = ports::reserve_consecutive(nodes);
        let amqp = ports::reserve_consecutive(nodes);
        let distribution = ports::reserve_consecutive(nodes);
        // Start Erlang's port mapper here, because a node would start its own and leave it running.
        let mapper = ports::reserve_consecutive(1).to_string();
        let epmd = erlang_dir.join("epmd").display().to_string();
        let helper = command(&epmd, &["-port", &mapper, "-address", "127.0.0.1"]).spawn();
        let helper = helper.unwrap_or_else(|error| panic!("epmd does not start ({error}): is erlang-base installed?"));
        let start = |index| {
            let node_dir = dir.path().join(format!("node-{index}"));
            std::fs::create_dir(&node_dir).expect("failed to create the node's directory");
            let text = configuration(nodes, mqtt + index, in_flight);
            std::fs::write(node_dir.join("rabbitmq.conf"), text).expect("failed to write the configuration");
            let mut command = node_command(&program, dir.path(), &node_dir, index, &mapper);
            command.env("PATH", format!("{}:/usr/bin:/bin", erlang_dir.display()));
            command.env("RABBITMQ_NODE_PORT", (amqp + index).to_string());
            command.env("RABBITMQ_DIST_PORT", (distribution + index).to_string());
            command
        };
        let commands = (0..nodes).map(start).collect();
        let mut broker = Self::start_third_party(display_name("rabbitmq", nodes), mqtt, commands, dir).await;
        broker.native_addresses = loopback_addresses(amqp, nodes);
        broker.keep_helper_process(helper);
        // RabbitMQ opens its AMQP port after the MQTT one.
        for &address in &broker.native_addresses {
            until("RabbitMQ accepts AMQP connections", HANG_TIMEOUT, || async move {
                TcpStream::connect(address).await.map(drop).map_err(|error| error.to_string())
            })
            .await;
        }
        broker
    }
}

fn node_command(program: &Path, dir: &Path, node_dir: &Path, index: u16, mapper: &str) -> Command {
    let mut command = command(&program.display().to_string(), &[]);
    command
        .env("HOME", dir)
        .env("RABBITMQ_NODENAME", format!("bench-{index}@localhost"))
        .env("RABBITMQ_CONFIG_FILE", node_dir.join("rabbitmq.conf"))
        .env("RABBITMQ_ENABLED_PLUGINS", "rabbitmq_mqtt")
        .env("RABBITMQ_ENABLED_PLUGINS_FILE", node_dir.join("enabled_plugins"))
        .env("RABBITMQ_MNESIA_BASE", node_dir)
        .env("RABBITMQ_LOG_BASE", node_dir)
        .env("RABBITMQ_PID_FILE", node_dir.join("pid"))
        .env("ERL_EPMD_PORT", mapper)
        // By default, AMQP, the port mapper and Erlang distribution listen on all interfaces.
        .env("RABBITMQ_NODE_IP_ADDRESS", "127.0.0.1")
        .env("ERL_EPMD_ADDRESS", "127.0.0.1")
        .env("ERL_AFLAGS", "-kernel inet_dist_use_interface {127,0,0,1}")
        // This makes the script `exec` the broker, so that killing the process kills the broker.
        .env("RUNNING_UNDER_SYSTEMD", "true");
    command
}

fn configuration(nodes: u16, mqtt: u16, in_flight: u16) -> String {
    let mut text = format!(
        "mqtt.listeners.tcp.1 = 127.0.0.1:{mqtt}\nmqtt.allow_anonymous = true\nmqtt.prefetch = {in_flight}\n\
         mqtt.durable_queue_type = quorum\nlog.file.level = error\n"
    );
    if nodes > 1 {
        text += "cluster_formation.peer_discovery_backend = classic_config\n";
        for peer in 0..nodes {
            text += &format!("cluster_formation.classic_config.nodes.{} = bench-{peer}@localhost\n", peer + 1);
        }
    }
    text
}

/// Writes the shared secret of the Erlang nodes. Erlang requires that only its owner can read it.
fn write_erlang_cookie(dir: &Path) {
    let file = dir.join(".erlang.cookie");
    let secret: u128 = rand::random();
    std::fs::write(&file, format!("{secret:032x}")).expect("failed to write the Erlang cookie");
    std::fs::set_permissions(&file, std::fs::Permissions::from_mode(0o400))
        .expect("failed to restrict the Erlang cookie");
}
