//! The locations of NATS and RabbitMQ in the directory that `tests/peers/install-queues.sh` fills.

use std::io;
use std::path::PathBuf;
use std::str::FromStr;

/// The absolute path of that directory. It is parsed from a command-line option, and must exist.
#[derive(Debug, Clone)]
pub struct PeerDirectory(PathBuf);

impl FromStr for PeerDirectory {
    type Err = io::Error;

    fn from_str(path: &str) -> io::Result<Self> {
        std::fs::canonicalize(path).map(Self)
    }
}

impl PeerDirectory {
    pub fn nats_program(&self) -> PathBuf {
        self.0.join("nats/usr/sbin/nats-server")
    }

    pub(super) fn rabbitmq_program(&self) -> PathBuf {
        self.0.join("rabbitmq/lib/rabbitmq/sbin/rabbitmq-server")
    }

    /// Returns the directory with `erl` and `epmd`.
    pub(super) fn erlang_dir(&self) -> PathBuf {
        self.0.join("rabbitmq/bin")
    }
}
