//! The `rollcall-chaos` command: starts a cluster, injects faults while clients use it, and checks Rollcall's promises.
//!
//! It only uses the cluster's public interfaces: HTTP, signals, and MQTT clients that share no code with the broker. It
//! exits with 0 only if every promise held.

use std::process::ExitCode;

use clap::{Parser, Subcommand};
use rollcall_chaos::{access, failover, flood, mass, noisy_tenant, rolling, run, sinks};

#[derive(Debug, Parser)]
#[command(about = "Breaks a cluster for a while and checks its promises afterwards.")]
struct ChaosCli {
    #[command(subcommand)]
    command: ChaosCommand,
}

#[derive(Debug, Subcommand)]
enum ChaosCommand {
    /// Runs clients while faults are injected, and checks all promises. `--profile` selects the clients and faults.
    Run(run::RunArgs),
    /// Measures how soon clients can reconnect after the leader is killed.
    Failover(failover::FailoverArgs),
    /// Restarts one node after another under thousands of clients, and checks that all are notified and nothing is
    /// lost.
    Rolling(rolling::RollingArgs),
    /// Kills thousands of clients, with and without their node, and checks that each gets one event and no other client
    /// is delayed.
    Mass(mass::MassArgs),
    /// Measures the cost of connects and messages with many users and policies, compared with a cluster that has none.
    Access(access::AccessArgs),
    /// Sends thousands of invalid logins per second from one address, and checks the effect on other clients and on the
    /// event log.
    Flood(flood::FloodArgs),
    /// Lets one tenant flood and fill all that it can, and checks that another is neither refused nor slowed down.
    NoisyTenant(noisy_tenant::NoisyTenantArgs),
    /// Checks that lifecycle events reach a failing webhook while the delivering nodes are killed.
    Sinks(sinks::SinksArgs),
    /// Runs the clients of `mass` in a separate process that can be killed.
    #[command(hide = true)]
    MassClients(mass::clients::MassClientsArgs),
}

#[tokio::main]
async fn main() -> ExitCode {
    let cli = ChaosCli::parse();
    let result = match &cli.command {
        ChaosCommand::Run(arguments) => run::run(arguments).await,
        ChaosCommand::Failover(arguments) => failover::run(arguments).await,
        ChaosCommand::Rolling(arguments) => rolling::run(arguments).await,
        ChaosCommand::Mass(arguments) => mass::run(arguments).await,
        ChaosCommand::Access(arguments) => access::run(arguments).await,
        ChaosCommand::Flood(arguments) => flood::run(arguments).await,
        ChaosCommand::NoisyTenant(arguments) => noisy_tenant::run(arguments).await,
        ChaosCommand::Sinks(arguments) => sinks::run(arguments).await,
        ChaosCommand::MassClients(arguments) => mass::clients::run(arguments).await,
    };
    match result {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("chaos: BROKEN: {error:#}");
            ExitCode::FAILURE
        }
    }
}
