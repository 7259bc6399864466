//! The errors of `rollcall bench`.

use std::io;
use std::time::Duration;

use rollcall_x509::pem::PemError;

/// Why a benchmark failed.
#[derive(Debug, thiserror::Error)]
pub enum BenchError {
    #[error("{address} is unreachable: {cause}; is a broker listening there (--to)?")]
    Unreachable { address: String, cause: io::Error },
    #[error("{address} refuses {client_id}: {reason}; check the credentials and the broker's limits")]
    Refused { address: String, client_id: String, reason: String },
    #[error("{client_id} was disconnected: {cause}")]
    Disconnected { client_id: String, cause: io::Error },
    #[error("{client_id} timed out after {timeout:?} waiting for {expected} (--timeout)")]
    Timeout { client_id: String, expected: &'static str, timeout: Duration },
    #[error("a subscription of {client_id} was refused; check the broker's permissions and limits")]
    SubscriptionRefused { client_id: String },
    #[error("cannot read the CPU time of process {pid} (--broker-pid): {cause}")]
    CpuTime { pid: u32, cause: io::Error },
    #[error("cannot set a timer: {0}")]
    Timer(io::Error),
    #[error("--ca: {0}")]
    InvalidCa(#[from] PemError),
    #[error("cannot start the runtime: {0}")]
    Runtime(io::Error),
    #[error("{0} messages were lost, repeated or out of order")]
    DeliveryErrors(u64),
}
