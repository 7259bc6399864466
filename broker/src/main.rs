//! The `rollcall` binary. The command line is implemented in `rollcall-cli`.

use std::process::ExitCode;

// Linking this crate registers the Kafka client.
#[cfg(feature = "kafka")]
use rollcall_kafka as _;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    rollcall_cli::run(rollcall_web::FILES)
}
