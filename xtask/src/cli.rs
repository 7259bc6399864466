//! Parses the command line of `cargo xtask`.

use crate::error::UsageError;
use crate::step::SuiteForm;
use crate::suites::SUITES;

const USAGE: &str = "\
Runs the lints and the test suites that need more than Rust. A suite installs what it needs, with
sudo if necessary. If it cannot, it fails.

Usage: cargo xtask [OPTIONS] <SUITE | SUITE/STEP | ci>... [-- ARGUMENTS]

Options:
  --all          With `ci`: run every suite, whatever has changed
  --base COMMIT  With `ci`: look for changes since this commit, instead of the upstream branch
  --long         Run the long form: full size, speed limits, a release build, one step at a time
  --serial       Run one step at a time, after everything is compiled
  --list         Print the selected steps without running them
  --from COMMIT  The old version for `upgrade --long`
  -h, --help     Print this help
  -- ARGUMENTS   Pass these to the program of the selected step, for example a test filter

Environment:
  ROLLCALL_BIN       Test this broker binary instead of building one
  ROLLCALL_RELEASED  The interfaces and data directories of earlier releases, for `upgrade/released`

Each step writes its output to target/xtask/logs/. The log of a failed step is printed in full.

Suites:
";

#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub enum CliAction {
    #[default]
    Run,
    List,
    Help,
}

/// The parsed command line.
#[derive(Debug, Default)]
pub struct XtaskOptions {
    pub action: CliAction,
    pub form: SuiteForm,
    pub serial: bool,
    /// Whether `ci` runs every suite, whatever has changed.
    pub all: bool,
    /// The commit since which `ci` looks for changes.
    pub base: Option<String>,
    pub upgrade_from: Option<String>,
    /// Suites, steps (`suite/step`) or `ci`.
    pub selectors: Vec<String>,
    /// The arguments after `--`.
    pub step_arguments: Vec<String>,
}

impl XtaskOptions {
    pub fn parse(mut arguments: impl Iterator<Item = String>) -> Result<Self, UsageError> {
        let mut options = Self::default();
        while let Some(argument) = arguments.next() {
            match argument.as_str() {
                "-h" | "--help" => return Ok(Self { action: CliAction::Help, ..options }),
                "--list" => options.action = CliAction::List,
                "--long" => options.form = SuiteForm::Long,
                "--serial" => options.serial = true,
                "--all" => options.all = true,
                "--base" => options.base = Some(arguments.next().ok_or(UsageError::MissingValue("--base"))?),
                "--from" => options.upgrade_from = Some(arguments.next().ok_or(UsageError::MissingValue("--from"))?),
                "--" => options.step_arguments.extend(arguments.by_ref()),
                option if option.starts_with('-') => return Err(UsageError::UnknownOption(argument)),
                _ => options.selectors.push(argument),
            }
        }
        if options.selectors.is_empty() {
            return Err(UsageError::NoSelector);
        }
        Ok(options)
    }
}

pub fn help() -> String {
    let mut help = USAGE.to_owned();
    for suite in SUITES {
        help += &format!("  {:<12}{}\n  {:<12}--long: {}\n", suite.name, suite.about, "", suite.about_long);
    }
    help + "  ci          The suites that .ci/tiers.toml selects for the changed files; never benchmarks\n"
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<XtaskOptions, UsageError> {
        XtaskOptions::parse(line.split_whitespace().map(str::to_owned))
    }

    #[test]
    fn options_after_the_separator_belong_to_the_step() {
        let options = parse("chaos/run -- --long --seed 7").unwrap();
        assert_eq!(options.form, SuiteForm::Short);
        assert_eq!(options.step_arguments, ["--long", "--seed", "7"]);
    }

    #[test]
    fn invalid_command_lines_are_rejected() {
        assert_eq!(parse("--long").unwrap_err(), UsageError::NoSelector);
        assert_eq!(parse("helm --lung").unwrap_err(), UsageError::UnknownOption("--lung".into()));
        assert_eq!(parse("upgrade --from").unwrap_err(), UsageError::MissingValue("--from"));
    }
}
