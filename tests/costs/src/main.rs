//! The `rollcall` program with an allocator that counts.
//!
//! For each line on standard input, it prints the bytes that are allocated now, and their peak since the previous line.

use std::process::ExitCode;

use peak_alloc::PeakAlloc;

#[global_allocator]
static ALLOCATOR: PeakAlloc = PeakAlloc;

fn main() -> ExitCode {
    std::thread::spawn(|| {
        for _ in std::io::stdin().lines().map_while(Result::ok) {
            println!("{} {}", ALLOCATOR.current_usage(), ALLOCATOR.peak_usage());
            ALLOCATOR.reset_peak_usage();
        }
    });
    rollcall::cli::run()
}
