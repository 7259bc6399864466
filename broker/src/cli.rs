//! The command line of `rollcall`: parses the arguments and runs the subcommand.
//!
//! The subcommands that start no node are in `rollcall-commands`, except for `backup` and `kube`.

mod backup;
mod dev;
mod kube;
mod recover;
mod reports;
mod restore;
mod serve;
mod syntax;

use std::{ffi::OsString, fmt::Display, fs, path::PathBuf, process::ExitCode, sync::LazyLock};

use clap::error::ErrorKind;
use clap::{Args, Command, CommandFactory as _, FromArgMatches as _, Parser, Subcommand};
use clap_complete::Shell;
use rollcall_commands::ctl::CtlError;
use rollcall_config::{ConfigSources, EffectiveConfig, json_schema};
use rollcall_telemetry::LogFormat;

use crate::server::ServerOptions;

const ABOUT: &str = "A clustered MQTT broker that always knows who is connected.";

/// The output of `--version`. Only this crate knows Git's commit, so that a new one does not rebuild the others.
static VERSION_AND_COMMIT: LazyLock<String> = LazyLock::new(|| {
    let version = rollcall_config::version();
    match option_env!("ROLLCALL_GIT_COMMIT") {
        Some(commit) if version == env!("CARGO_PKG_VERSION") => format!("{version} ({commit})"),
        Some(_) | None => version.to_owned(),
    }
});

#[derive(Debug, Parser)]
#[command(name = "rollcall", version = VERSION_AND_COMMIT.as_str(), about = ABOUT, long_about = None, arg_required_else_help = true)]
struct Cli {
    #[command(subcommand)]
    command: CliCommand,
}

#[derive(Debug, Subcommand)]
enum CliCommand {
    /// Run one node
    Serve(ServeOptions),
    /// Run a cluster on this machine, one process per node
    Dev(dev::DevOptions),
    /// Print the effective configuration and where each value comes from
    Config(ConfigCommandOptions),
    /// Inspect or control a running cluster
    Ctl(Box<rollcall_commands::ctl::CtlOptions>),
    /// Watch the cluster live: its totals, nodes, top clients and topics, and the latest events
    #[cfg(feature = "tui")]
    Top(rollcall_commands::ctl::top::TopOptions),
    /// Generate load on an MQTT broker, and measure throughput and latency at the clients
    Bench(rollcall_commands::bench::BenchArgs),
    /// Write a backup of the whole cluster to a file, to object storage or to standard output
    Backup(backup::BackupOptions),
    /// Create a cluster from a backup, in the empty data directories of one or several nodes
    Restore(RestoreCommandOptions),
    /// Rebuild the cluster from the disks that are left, if those of a majority are permanently lost
    Recover(RecoverCommandOptions),
    /// Import the configuration, users, rules and messages of Mosquitto or EMQX
    Import(rollcall_commands::import::ImportOptions),
    /// Create TLS certificates: your own authority, and certificates for nodes, listeners and clients
    Certs(rollcall_commands::certs::CertsOptions),
    /// Create Secrets, or remove nodes before a scale-down, in Kubernetes. The Helm chart runs this
    Kube(kube::KubeOptions),
    /// Print shell completions for this program. To use them: `source <(rollcall completions bash)`
    Completions { shell: Shell },
    /// Write manual pages for all commands to a directory
    Man { folder: PathBuf },
}

#[derive(Debug, Args)]
struct RestoreCommandOptions {
    #[command(flatten)]
    options: restore::RestoreOptions,
    #[command(flatten)]
    configuration: ConfigArgs,
}

#[derive(Debug, Args)]
struct ConfigCommandOptions {
    #[command(flatten)]
    configuration: ConfigArgs,
    /// Print a JSON Schema for configuration files instead, for editors and other programs
    #[arg(long)]
    schema: bool,
    /// Also print secrets, which are left out by default
    #[arg(long, conflicts_with = "schema")]
    secrets: bool,
}

#[derive(Debug, Args)]
struct RecoverCommandOptions {
    #[command(flatten)]
    configuration: ConfigArgs,
    #[command(flatten)]
    options: recover::RecoverOptions,
}

#[derive(Debug, Args)]
struct ServeOptions {
    #[command(flatten)]
    configuration: ConfigArgs,
    /// The log format. The default is `human` on a terminal, and `json` otherwise
    #[arg(long, value_enum, value_name = "FORMAT")]
    log: Option<LogFormat>,
    /// Stop when standard input ends, which happens when the parent process ends
    #[arg(long, hide = true)]
    exit_with_parent: bool,
}

/// The arguments that supply configuration, in addition to the environment.
#[derive(Debug, Args)]
struct ConfigArgs {
    /// The configuration file, in TOML
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Set a configuration key. Can be repeated
    #[arg(long, value_name = "KEY=VALUE")]
    set: Vec<String>,
}

impl ConfigArgs {
    fn load(self) -> Result<EffectiveConfig, rollcall_config::ConfigErrors> {
        EffectiveConfig::load(&self.sources())
    }

    fn sources(self) -> ConfigSources {
        ConfigSources::from_process(self.config, self.set)
    }
}

/// Returns the definition of the whole command line.
fn command() -> Command {
    syntax::apply(Cli::command()).mut_subcommands(structure_help)
}

/// Lists the options that all subcommands of `command` share under their own heading, and groups those of `ctl`.
fn structure_help(mut command: Command) -> Command {
    if command.has_subcommands() {
        command = command.mut_args(|arg| if arg.is_global_set() { arg.help_heading("Global options") } else { arg });
    }
    if command.get_name() == "ctl" { rollcall_commands::ctl::group_commands_in_help(command) } else { command }
}

/// Parses a command line, whose first word is the program. If a subcommand is missing, `list` is the default.
fn parse(words: &[OsString]) -> Result<Cli, clap::Error> {
    let matches = command().try_get_matches_from(words).or_else(|error| match error.kind() {
        ErrorKind::MissingSubcommand | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => {
            command().try_get_matches_from(words.iter().cloned().chain(["list".into()])).map_err(|_| error)
        }
        _ => Err(error),
    })?;
    Cli::from_arg_matches(&matches)
}

/// Parses a command line, whose first word is the program, and returns clap's error message if it is invalid.
///
/// Tests use it to check the commands in the documentation, so missing required arguments are not an error.
pub fn usage_error(words: &[String]) -> Option<String> {
    let error = parse(&words.iter().map(OsString::from).collect::<Vec<_>>()).err()?;
    let help = [ErrorKind::DisplayHelp, ErrorKind::DisplayVersion, ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand];
    let is_acceptable = help.contains(&error.kind()) || error.kind() == ErrorKind::MissingRequiredArgument;
    (!is_acceptable).then(|| error.to_string())
}

/// Installs a panic hook, so that `rollcall … | head` exits successfully when `head` closes the pipe.
fn exit_quietly_on_broken_pipe() {
    let default = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        let message = panic.payload().downcast_ref::<String>();
        if message.is_some_and(|message| message.starts_with("failed printing to stdout: Broken pipe")) {
            std::process::exit(0);
        }
        default(panic);
    }));
}

/// Runs the command in the process's arguments.
pub fn run() -> ExitCode {
    exit_quietly_on_broken_pipe();
    let cli = parse(&std::env::args_os().collect::<Vec<_>>()).unwrap_or_else(|error| error.exit());
    match cli.command {
        CliCommand::Serve(ServeOptions { configuration, log, exit_with_parent }) => {
            let sources = configuration.sources();
            match EffectiveConfig::load(&sources) {
                Ok(effective) => {
                    let options =
                        ServerOptions { sources, static_files: crate::web::FILES, ..ServerOptions::default() };
                    serve::run(effective, options, log, exit_with_parent)
                }
                Err(errors) => report_invalid_config(&errors),
            }
        }
        CliCommand::Dev(options) => exit_code(dev::run(options)),
        CliCommand::Config(ConfigCommandOptions { schema: true, .. }) => {
            println!("{:#}", json_schema());
            ExitCode::SUCCESS
        }
        CliCommand::Config(ConfigCommandOptions { configuration, secrets, .. }) => match configuration.load() {
            Ok(effective) => {
                if secrets {
                    print!("{effective:#}")
                } else {
                    print!("{effective}")
                }
                ExitCode::SUCCESS
            }
            Err(errors) => report_invalid_config(&errors),
        },
        CliCommand::Ctl(options) => ctl_exit_code(rollcall_commands::ctl::run(*options)),
        #[cfg(feature = "tui")]
        CliCommand::Top(options) => exit_code(rollcall_commands::ctl::top::run(&options)),
        CliCommand::Bench(options) => exit_code(rollcall_commands::bench::run(options)),
        CliCommand::Import(options) => exit_code(rollcall_commands::import::run(options)),
        CliCommand::Certs(options) => exit_code(rollcall_commands::certs::run(&options)),
        CliCommand::Kube(options) => exit_code(kube::run(&options)),
        CliCommand::Completions { shell } => {
            // Use `print!`, because only its broken-pipe panic is turned into a quiet exit.
            let mut script = Vec::new();
            clap_complete::generate(shell, &mut command(), "rollcall", &mut script);
            print!("{}", String::from_utf8_lossy(&script));
            ExitCode::SUCCESS
        }
        CliCommand::Man { folder } => {
            let written = fs::create_dir_all(&folder).and_then(|()| clap_mangen::generate_to(command(), &folder));
            exit_code(written)
        }
        CliCommand::Backup(options) => exit_code(backup::run(&options)),
        CliCommand::Restore(options) => run_restore(options),
        CliCommand::Recover(RecoverCommandOptions { configuration, options }) => match configuration.load() {
            Ok(effective) => exit_code(recover::run(&effective, &options)),
            Err(errors) => report_invalid_config(&errors),
        },
    }
}

fn run_restore(RestoreCommandOptions { configuration, options }: RestoreCommandOptions) -> ExitCode {
    // A check with a given configuration must not pass without it, because the restore would refuse that configuration.
    let is_optional = options.runs_anywhere() && configuration.config.is_none() && configuration.set.is_empty();
    match configuration.load() {
        Ok(effective) => exit_code(restore::run(&effective.config, &options)),
        Err(_) if is_optional => exit_code(restore::run_anywhere(None, &options)),
        Err(errors) => report_invalid_config(&errors),
    }
}

/// `EX_CONFIG` of `sysexits.h`, which lets a supervisor distinguish an invalid configuration from a crash.
const EXIT_CONFIG: u8 = 78;

/// Prints the configuration errors, and returns [`EXIT_CONFIG`].
fn report_invalid_config(errors: &impl Display) -> ExitCode {
    eprintln!("rollcall: the configuration is refused\n{errors}");
    ExitCode::from(EXIT_CONFIG)
}

/// Prints the error, if any, and returns the matching exit code.
fn exit_code<E: std::error::Error>(result: Result<(), E>) -> ExitCode {
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("rollcall: {error}");
            ExitCode::FAILURE
        }
    }
}

fn ctl_exit_code(result: Result<(), CtlError>) -> ExitCode {
    match result {
        Err(error) if error.is_usage_error() => clap::Error::raw(ErrorKind::InvalidValue, format!("{error}\n")).exit(),
        Err(CtlError::Differs) => ExitCode::FAILURE,
        Err(CtlError::DiffFailed(error)) => {
            eprintln!("rollcall: {error}");
            ExitCode::from(2)
        }
        result => exit_code(result),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_command_line_is_well_formed() {
        command().debug_assert();
    }
}
