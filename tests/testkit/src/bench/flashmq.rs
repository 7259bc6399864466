//! Starts FlashMQ for the broker comparison. It is one process with a thread per core.

use super::BenchBroker;
use crate::external::command;
use crate::ports;

const FLASHMQ_PROGRAM: &str = "flashmq";

impl BenchBroker {
    /// Starts FlashMQ from the `PATH`, with the largest possible queue per client. Debian does not package it, but
    /// www.flashmq.org does.
    pub async fn flashmq() -> Self {
        let dir = tempfile::tempdir().expect("failed to create temp dir");
        let port = ports::reserve_consecutive(1);
        let file = dir.path().join("flashmq.conf");
        let text = format!(
            "allow_anonymous true\nstorage_dir {}\nlog_level warning\nmax_qos_msg_pending_per_client {}\n\
             max_qos_bytes_pending_per_client {}\nlisten {{\n  protocol mqtt\n  port {port}\n  \
             inet4_bind_address 127.0.0.1\n  inet_protocol ip4\n  tcp_nodelay true\n}}\n",
            dir.path().display(),
            u16::MAX,
            i32::MAX,
        );
        std::fs::write(&file, text).expect("failed to write the configuration");
        let command = command(FLASHMQ_PROGRAM, &["--config-file", &file.display().to_string()]);
        Self::start_third_party(FLASHMQ_PROGRAM.into(), port, vec![command], dir).await
    }
}
