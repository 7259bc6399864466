//! The `presence groups` commands.

use std::path::PathBuf;

use clap::{Args, Subcommand};
use rollcall_api::presence::PresenceGroupView;
use rollcall_util::percent;
use serde::Serialize;
use serde_json::{Value, json};

use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;
use crate::ctl::input::{read_entry, validate_duration};
use crate::terminal::columns;

const SECTION: &str = "presence-groups";

#[derive(Debug, Subcommand)]
pub(super) enum PresenceGroupCommand {
    /// List all groups, with the numbers of their online and offline clients
    List,
    /// Show a group
    Show { name: String },
    /// Create or replace a group. Its definition also applies to the past
    Set {
        name: String,
        /// Read the group from a JSON file, as printed by `show --json`, instead of from the other options. Use `-` for
        /// standard input
        #[arg(long, value_name = "FILE", conflicts_with = "PresenceGroupArgs")]
        from: Option<PathBuf>,
        #[command(flatten)]
        group: PresenceGroupArgs,
    },
    /// Remove a group. The history of its clients is kept
    Remove { name: String },
}

/// The options that define a presence group.
#[derive(Debug, Args, Serialize)]
pub(super) struct PresenceGroupArgs {
    /// Clients whose id matches this pattern, with * and ?, such as 'north-*'
    #[arg(long, value_name = "PATTERN", required_unless_present_any = ["from", "username", "client_group"])]
    client_id: Option<String>,
    /// Clients whose username matches this pattern. With --client-id, both must match
    #[arg(long, value_name = "PATTERN")]
    username: Option<String>,
    /// The members of this group of registered clients, or all registered clients with '$all'
    #[arg(long, value_name = "NAME", conflicts_with_all = ["client_id", "username"])]
    client_group: Option<String>,
    /// Publish client.offline when a member has been disconnected for this long, such as 5m
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    grace: Option<String>,
    /// Refuse connections of members beyond this number, across the cluster
    #[arg(long, value_name = "NUMBER")]
    max_connections: Option<u64>,
    /// Slow each member down to this many messages a second, also if it is already connected
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u64).range(1..))]
    publish_rate: Option<u64>,
}

impl AdminClient<'_> {
    pub(super) fn run_presence_groups(&self, command: &PresenceGroupCommand) -> Result<(), CtlError> {
        match command {
            PresenceGroupCommand::List => {
                let columns = columns!(PresenceGroupView:
                    name, online, offline, client_id, username, client_group, grace, max_connections, publish_rate
                );
                self.print_list(SECTION, "", &columns)
            }
            PresenceGroupCommand::Show { name } => self.show_entry(SECTION, name),
            PresenceGroupCommand::Set { name, from, group } => {
                let mut entry = from.as_deref().map_or_else(|| Ok(json!(group)), read_entry)?;
                if let Value::Object(fields) = &mut entry {
                    fields.retain(|name, value| !value.is_null() && name != "online" && name != "offline");
                }
                // Unlike for other entries, the response does not say whether the group is new.
                self.send_json("PUT", &format!("{SECTION}/{}", percent::encode(name)), &entry)?;
                self.print_confirmation(name, "was saved");
                Ok(())
            }
            PresenceGroupCommand::Remove { name } => self.remove_entry(SECTION, name),
        }
    }
}
