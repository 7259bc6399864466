//! The `rollcall` binary. The command line is implemented in `rollcall-cli`.

use std::process::ExitCode;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

fn main() -> ExitCode {
    rollcall_cli::run(rollcall_web::FILES)
}
