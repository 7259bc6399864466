//! Chaos: starts a cluster, lets clients work on it while it is hurt, heals it, and checks what Rollcall promises. It
//! speaks to the cluster as anybody would: with MQTT clients that share no code with the broker, by HTTP, by signals.
//! Exits with 0 only if every promise held.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use rollcall_chaos::{access, failover, flood, mass, rolling, run, sinks};

#[derive(Debug, Parser)]
#[command(about = "Breaks a cluster for a while and checks its promises afterwards.")]
struct ChaosCli {
    #[command(subcommand)]
    what: ChaosCommand,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// Runs clients while faults are injected, and checks all promises. `--profile` selects the clients and faults.
    Run(run::RunArgs),
    /// How soon clients are taken in elsewhere when the leader dies, measured many times.
    Failover(failover::FailoverArgs),
    /// Node after node is restarted below thousands of clients: nothing is lost, and all of them are told.
    Rolling(rolling::RollingArgs),
    /// Thousands of clients die, together with their node and without it: every end is told once, and nobody else waits.
    Mass(mass::MassArgs),
    /// What connects and messages cost with many users and policies, beside a cluster that has none.
    Access(access::AccessArgs),
    /// Thousands of bad logins a second from one address: what others feel, and what the log gets.
    Flood(flood::FloodArgs),
    /// Lifecycle events for a webhook that fails in every way, while the nodes that give them die.
    Sinks(sinks::SinksArgs),
    /// The clients of `mass`, as a process of their own that can be killed.
    #[command(hide = true)]
    MassClients(mass::clients::MassClientsArgs),
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = ChaosCli::parse();
    let result = match &cli.what {
        ChaosCommand::Run(arguments) => run::run(arguments).await,
        ChaosCommand::Failover(arguments) => failover::run(arguments).await,
        ChaosCommand::Rolling(arguments) => rolling::run(arguments).await,
        ChaosCommand::Mass(arguments) => mass::run(arguments).await,
        ChaosCommand::Access(arguments) => access::run(arguments).await,
        ChaosCommand::Flood(arguments) => flood::run(arguments).await,
        ChaosCommand::Sinks(arguments) => sinks::run(arguments).await,
        ChaosCommand::MassClients(arguments) => mass::clients::run(arguments).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("chaos: BROKEN: {error}");
            ExitCode::FAILURE
        }
    }
}
