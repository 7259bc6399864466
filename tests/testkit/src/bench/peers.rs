//! Starts rumqttd or RMQTT for the broker comparison. Each is one process, built from `tests/peers`.

use std::path::{Path, PathBuf};

use super::BenchBroker;
use crate::external::command;
use crate::ports;

impl BenchBroker {
    /// Returns the path that the program `name` from `tests/peers` has once it is built.
    pub fn peer_program(name: &str) -> PathBuf {
        Path::new(env!("CARGO_MANIFEST_DIR")).join("../peers/target/release").join(name)
    }

    /// Starts the program `name` from `tests/peers`, with at most `in_flight` unacknowledged messages per client.
    pub async fn peer(name: &str, in_flight: u16) -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let port = ports::reserve_consecutive(1);
        let program = Self::peer_program(name);
        let command = command(&program.display().to_string(), &[&port.to_string(), &in_flight.to_string()]);
        Self::start_third_party(name.to_owned(), port, vec![command], dir).await
    }
}
