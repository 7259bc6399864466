//! The `shared-groups` commands, which show and manage the groups of shared subscriptions.

use clap::{Args, Subcommand};
use rollcall_terminal::{print_json_table, print_scalar_fields};
use rollcall_util::percent;
use serde::Serialize;
use serde_json::{Value, json};

use crate::client::AdminClient;
use crate::error::CtlError;
use crate::input::validate_duration;

const SHARED_GROUPS_PATH: &str = "shared-groups";

#[derive(Debug, Subcommand)]
pub(super) enum SharedGroupCommand {
    /// List all groups, with their members and backlogs. This is the default
    List,
    /// Show a group, its settings and its members
    Show(SharedGroupSelector),
    /// Declare a group, so that its messages are queued even without members. Options that are left out return to their
    /// defaults
    Set {
        /// NAME in $share/NAME/FILTER
        name: String,
        #[command(flatten)]
        declaration: SharedGroupArgs,
    },
    /// Delete all queued messages of a group
    Purge(SharedGroupSelector),
    /// Remove a group's declaration. Its messages are deleted as soon as it has no members
    Delete {
        /// NAME in $share/NAME/FILTER
        name: String,
    },
}

/// The arguments that identify one group.
#[derive(Debug, Args)]
pub(super) struct SharedGroupSelector {
    /// NAME in $share/NAME/FILTER
    name: String,
    /// The group's topic filter, if several groups have this name
    #[arg(long)]
    filter: Option<String>,
}

/// The options that declare a group.
#[derive(Debug, Args, Serialize)]
pub(super) struct SharedGroupArgs {
    /// The topic filter, such as 'fleet/+/telemetry'. Members subscribe to $share/NAME/FILTER
    #[arg(long)]
    filter: String,
    /// How messages are distributed: in turn, or in order for each publisher or each topic
    #[arg(long, value_parser = ["round_robin", "client", "topic"])]
    strategy: Option<String>,
    /// How many messages the queue holds
    #[arg(long, value_name = "NUMBER")]
    max_messages: Option<u64>,
    /// How many bytes the queue holds, such as 512MiB
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<String>,
    /// Which message a full queue drops
    #[arg(long, value_parser = ["drop_oldest", "drop_newest"])]
    overflow: Option<String>,
    /// Redeliver a message that a member has not acknowledged for this long, such as 30s
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    ack_timeout: Option<String>,
    /// Move a message to $dead-letter/NAME/TOPIC after this many failed deliveries
    #[arg(long, value_name = "NUMBER")]
    max_deliveries: Option<u32>,
}

fn group_path(name: &str) -> String {
    format!("{SHARED_GROUPS_PATH}/{}", percent::encode(name))
}

impl SharedGroupSelector {
    /// Returns the group's path followed by `suffix`, with the filter as its query.
    fn path_and_query(&self, suffix: &str) -> String {
        let query = self.filter.as_deref().map(|filter| format!("?filter={}", percent::encode(filter)));
        format!("{}{suffix}{}", group_path(&self.name), query.unwrap_or_default())
    }
}

impl AdminClient<'_> {
    pub(super) fn run_shared_groups(&self, command: Option<&SharedGroupCommand>) -> Result<(), CtlError> {
        match command.unwrap_or(&SharedGroupCommand::List) {
            SharedGroupCommand::List => {
                let columns =
                    ["name", "filter", "declared", "strategy", "members", "online", "queued", "oldest_age_seconds"];
                self.print_list(SHARED_GROUPS_PATH, "", &columns)
            }
            SharedGroupCommand::Show(group) => self.show(&group.path_and_query(""), print_shared_group),
            SharedGroupCommand::Set { name, declaration } => {
                self.send_json("PUT", &group_path(name), &json!(declaration))?;
                self.print_confirmation(name, "was saved");
                Ok(())
            }
            SharedGroupCommand::Purge(group) => {
                let result = self.request_json("POST", &group.path_and_query("/purge"))?;
                self.print(&result, |result| match result["purged"].as_u64().unwrap_or_default() {
                    1 => println!("1 message was deleted"),
                    count => println!("{count} messages were deleted"),
                });
                Ok(())
            }
            SharedGroupCommand::Delete { name } => {
                self.send("DELETE", &group_path(name), "application/json")?;
                self.print_confirmation(name, "is no longer declared");
                Ok(())
            }
        }
    }
}

fn print_shared_group(group: &Value) {
    // The other fields have the settings that are in effect.
    let fields = group.as_object().into_iter().flatten().filter(|(name, _)| *name != "declaration");
    print_scalar_fields(&fields.map(|(name, value)| (name.clone(), value.clone())).collect());
    if group["members"] != 0 {
        print_json_table(&group["sessions"], &["clientid", "online", "persistent", "qos", "node"]);
    }
}
