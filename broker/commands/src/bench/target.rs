//! The command-line options that describe the broker under test.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use clap::Args;
use rollcall_x509::pem::{PemError, PemFile};
use rollcall_x509::{ChainVerifier, ServerVerifier};
use rustls::ClientConfig;

use crate::terminal::parse_duration_arg;

/// The broker, and how clients connect to it.
#[derive(Debug, Args)]
pub struct TargetBroker {
    /// The addresses of the broker's nodes. Clients connect to each of them in turn
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',', default_value = "127.0.0.1:1883", global = true)]
    to: Vec<String>,
    /// The username of all clients
    #[arg(long, global = true)]
    pub username: Option<String>,
    /// The password of all clients
    #[arg(long, env = "ROLLCALL_BENCH_PASSWORD", hide_env_values = true, global = true)]
    pub password: Option<String>,
    /// The prefix of all client ids and topics
    #[arg(long, default_value = "bench", global = true)]
    pub prefix: String,
    /// How long to wait for a response
    #[arg(long = "timeout", value_name = "DURATION", default_value = "10s", value_parser = parse_duration_arg, global = true)]
    pub response_timeout: Duration,
    /// Use TLS, and trust the authorities in this PEM file
    #[arg(long, value_name = "FILE", global = true)]
    ca: Option<PathBuf>,
    /// Also report the CPU time of these local processes during the measured phase, in microseconds per message, client
    /// or subscription (Linux only)
    #[arg(long = "broker-pid", value_name = "PID", value_delimiter = ',', global = true)]
    pub broker_pids: Vec<u32>,
    #[arg(skip)]
    pub tls: Option<Arc<ClientConfig>>,
    /// Counts the clients, to give each the next address.
    #[arg(skip)]
    next_address_index: AtomicUsize,
}

impl TargetBroker {
    /// Returns the address for the next client, in round-robin order.
    pub fn next_address(&self) -> &str {
        self.address(self.next_address_index.fetch_add(1, Ordering::Relaxed))
    }

    /// Returns the address for client `index`, in round-robin order.
    pub fn address(&self, index: usize) -> &str {
        &self.to[index % self.to.len()]
    }

    /// Like [`Self::address`], but skips the first node if there are others.
    pub fn address_except_first(&self, index: usize) -> &str {
        self.address(1 + index % (self.to.len() - 1).max(1))
    }

    /// Restarts the round robin, shifted by one, so that the n-th client of the second round uses another node than the
    /// n-th client of the first.
    pub fn start_second_round(&self) {
        self.next_address_index.store(1, Ordering::Relaxed);
    }

    /// Reads the file of `--ca`. Call it before the first client connects.
    pub fn load_ca(&mut self) -> Result<(), PemError> {
        let Some(file) = &self.ca else { return Ok(()) };
        let verifier = ServerVerifier::new(ChainVerifier::new(PemFile::read(file)?.trusted_certificates()?));
        let builder = ClientConfig::builder().dangerous().with_custom_certificate_verifier(Arc::new(verifier));
        self.tls = Some(Arc::new(builder.with_no_client_auth()));
        Ok(())
    }
}
