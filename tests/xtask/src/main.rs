//! Runs the lints and the test suites that need more than Rust.
//!
//! A suite (`suites/`) is a list of steps (`step.rs`). The scheduler (`scheduler.rs`) installs (`install.rs`) and
//! compiles (`cargo.rs`) what the selected steps need, and starts each step as soon as it can.

mod cargo;
mod cli;
mod context;
mod error;
mod install;
mod process;
mod report;
mod scheduler;
mod step;
mod suites;
mod workspace;

use std::process::ExitCode;

use crate::cli::{CliAction, XtaskOptions};
use crate::error::Error;
use crate::workspace::Workspace;

fn main() -> ExitCode {
    match run() {
        Ok(()) => ExitCode::SUCCESS,
        Err(error @ Error::Usage(_)) => {
            eprintln!("error: {error}\nSee `cargo xtask --help`.");
            ExitCode::from(2)
        }
        Err(error) => {
            eprintln!("error: {error}");
            ExitCode::FAILURE
        }
    }
}

fn run() -> Result<(), Error> {
    let options = XtaskOptions::parse(std::env::args().skip(1))?;
    match options.action {
        CliAction::Help => print!("{}", cli::help()),
        CliAction::List => {
            for selected in suites::select(&options)? {
                println!("{}", selected.name);
            }
        }
        CliAction::Run => {
            let steps = suites::select(&options)?;
            scheduler::run(&Workspace::locate()?, &options, &steps)?;
        }
    }
    Ok(())
}
