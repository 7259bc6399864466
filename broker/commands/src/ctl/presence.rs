//! The `presence` commands: which clients are or were online, why one is offline, and the uptime of clients and groups.
//!
//! This file defines their command line. The modules implement them.

mod groups;
mod history;
mod list;
mod record;

use clap::{Args, Subcommand};

use super::client::AdminClient;
use super::error::CtlError;
use super::time_arg::{TIME_HELP, TimeArg};

#[derive(Debug, Args)]
#[command(after_help = TIME_HELP)]
pub(super) struct PresenceArgs {
    /// Show this client, as `show` does. Without a client id or a command, all clients are listed
    #[arg(conflicts_with = "PresenceListArgs")]
    client_id: Option<String>,
    /// The state at this time instead of now
    #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
    at: Option<TimeArg>,
    #[command(flatten)]
    list: list::PresenceListArgs,
    #[command(subcommand)]
    command: Option<PresenceCommand>,
}

#[derive(Debug, Subcommand)]
enum PresenceCommand {
    /// List clients, including those whose sessions have ended. This is the default
    #[command(after_help = TIME_HELP)]
    List {
        /// The state at this time instead of now
        #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
        at: Option<TimeArg>,
        #[command(flatten)]
        list: list::PresenceListArgs,
    },
    /// Show whether a client is online, and if not, since when and why
    #[command(after_help = TIME_HELP)]
    Show {
        /// A client id, or the name of a registered client or device
        client_id: String,
        /// The state at this time instead of now
        #[arg(long, value_name = "TIME", value_parser = TimeArg::parse)]
        at: Option<TimeArg>,
    },
    /// List a client's connections, and show its uptime
    #[command(after_help = TIME_HELP)]
    History(history::HistoryArgs),
    /// Show a group's uptime, and how many of its clients were online over time
    #[command(after_help = TIME_HELP)]
    Uptime(history::UptimeArgs),
    /// List the times in which the whole cluster served no clients
    #[command(after_help = TIME_HELP)]
    Outages(history::OutagesArgs),
    /// Erase the record and history of an offline client on all nodes, so that it counts in no group
    Retire {
        /// A client id, or the name of a registered client or device
        client_id: String,
    },
    /// Manage presence groups, which select the clients for uptime, metrics, settled events and connection limits
    Groups {
        #[command(subcommand)]
        command: groups::PresenceGroupCommand,
    },
}

impl PresenceArgs {
    /// Returns whether the command is about single clients, and not about groups or the whole fleet.
    pub(super) fn is_about_clients(&self) -> bool {
        !matches!(
            self.command,
            Some(PresenceCommand::Uptime(_) | PresenceCommand::Outages(_) | PresenceCommand::Groups { .. })
        )
    }
}

impl AdminClient<'_> {
    pub(super) fn run_presence(&self, args: &PresenceArgs) -> Result<(), CtlError> {
        let PresenceArgs { client_id, at, list, command } = args;
        let Some(command) = command else {
            return match client_id {
                Some(client_id) => self.show_presence(&self.full_name(client_id), at.as_ref()),
                None => self.list_presence(list, at.as_ref()),
            };
        };
        // clap's `args_conflicts_with_subcommands` would also reject global options, as in `presence --json show ID`.
        if client_id.is_some() || at.is_some() || *list != list::PresenceListArgs::default() {
            return Err(CtlError::ArgumentBeforeCommand { example: "presence show ID --at 14:00" });
        }
        match command {
            PresenceCommand::List { at, list } => self.list_presence(list, at.as_ref()),
            PresenceCommand::Show { client_id, at } => self.show_presence(&self.full_name(client_id), at.as_ref()),
            PresenceCommand::History(args) => self.show_presence_history(args),
            PresenceCommand::Uptime(args) => self.show_group_uptime(args),
            PresenceCommand::Outages(args) => self.list_outages(args),
            PresenceCommand::Retire { client_id } => self.retire_client(&self.full_name(client_id)),
            PresenceCommand::Groups { command } => self.run_presence_groups(command),
        }
    }
}
