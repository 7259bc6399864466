//! Runs the lints and the test suites that need more than Rust.
//!
//! A suite (`suites/`) is a list of steps (`step.rs`). `ci` selects them by the changed files (`tiers.rs`). The scheduler
//! (`scheduler.rs`) installs (`install.rs`) and compiles (`cargo.rs`) what the selected steps need, and starts each step
//! as soon as it can.

mod cargo;
mod cli;
mod containers;
mod context;
mod error;
mod install;
mod process;
mod report;
mod scheduler;
mod step;
mod suites;
mod tiers;
mod workspace;

use std::process::ExitCode;

use crate::cli::XtaskOptions;
use crate::error::Error;
use crate::tiers::{CiScope, TierTable};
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
    let options = XtaskOptions::from_command_line(suites::SUITES);
    let workspace = Workspace::locate()?;
    let is_ci = options.selectors.iter().any(|selector| selector == suites::CI_SELECTOR);
    let scope = if options.all || !is_ci {
        CiScope::Everything
    } else {
        TierTable::load()?.scope(&workspace.root, options.base.as_deref())
    };
    let selection = suites::select(&options, &scope)?;
    let result = if options.list {
        selection.steps.iter().for_each(|selected| println!("{}", selected.name));
        Ok(())
    } else {
        scheduler::run(&workspace, &options, &selection.steps)
    };
    if is_ci {
        report::print_scope(&scope);
    }
    report::print_skipped(&selection.skipped);
    result
}
