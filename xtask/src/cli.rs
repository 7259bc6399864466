//! Parses the command line of `cargo xtask`.

use clap::{CommandFactory as _, FromArgMatches as _, Parser};

use crate::step::{Suite, SuiteForm};

const ENVIRONMENT_HELP: &str = "\
Environment:
  ROLLCALL_BIN              Test this broker binary instead of building one
  ROLLCALL_TEST_KUBECONFIG  Test the chart in this disposable cluster instead of starting a node

Each step writes its output to target/xtask/logs/. The log of a failed step is printed in full.
";

/// Runs the lints and the test suites that need more than Rust. A suite installs what it needs, with sudo if necessary. If it
/// cannot, it fails.
#[derive(Debug, Parser)]
#[command(bin_name = "cargo xtask")]
pub struct XtaskOptions {
    /// Suites, steps (SUITE/STEP) or `ci`
    #[arg(required = true)]
    pub selectors: Vec<String>,
    /// With `ci`: run every step, whatever has changed
    #[arg(long)]
    pub all: bool,
    /// With `ci`: look for changes since this commit, instead of the upstream branch
    #[arg(long, value_name = "COMMIT")]
    pub base: Option<String>,
    /// Run the long form: full size, speed limits, a release build, one step at a time
    #[arg(long)]
    long: bool,
    /// Run one step at a time, after everything is compiled
    #[arg(long)]
    pub serial: bool,
    /// Print the selected steps without running them
    #[arg(long)]
    pub list: bool,
    /// The release from which `upgrade --long` starts its rolling upgrade
    #[arg(long = "from", value_name = "COMMIT")]
    pub upgrade_from: Option<String>,
    /// Pass these to the program of the selected step, for example a test filter
    #[arg(last = true, value_name = "ARGUMENTS")]
    pub step_arguments: Vec<String>,
}

impl XtaskOptions {
    /// Parses the arguments of this process, or exits with a usage error. `--help` lists `suites`.
    pub fn from_command_line(suites: &[Suite]) -> Self {
        let matches = Self::command().after_help(help(suites)).get_matches();
        Self::from_arg_matches(&matches).unwrap_or_else(|error| error.exit())
    }

    pub fn form(&self) -> SuiteForm {
        if self.long { SuiteForm::Long } else { SuiteForm::Short }
    }
}

fn help(suites: &[Suite]) -> String {
    let mut help = format!("{ENVIRONMENT_HELP}\nSuites:\n");
    for suite in suites {
        help += &format!("  {:<12}{}\n  {:<12}--long: {}\n", suite.name, suite.about, "", suite.about_long);
    }
    help + "  ci          The suites that .ci/tiers.toml selects for the changed files; never benchmarks, mutants or record\n"
}
