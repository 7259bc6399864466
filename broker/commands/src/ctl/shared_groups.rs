//! The `shared-groups` commands, which show and manage the groups of shared subscriptions.

use clap::{Args, Subcommand};
use rollcall_util::percent;
use serde::Serialize;
use serde_json::{Value, json};

use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;
use crate::ctl::input::validate_duration;
use crate::terminal::{format_count_were, print_json_table, print_scalar_fields};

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
    /// Show the oldest messages in a group's queue
    Messages {
        #[command(flatten)]
        group: SharedGroupSelector,
        /// How many messages to show
        #[arg(long, value_name = "NUMBER", default_value_t = 20)]
        limit: u32,
    },
    /// List dead letters: messages whose delivery was abandoned
    DeadLetters(SharedGroupSelector),
    /// Queue dead letters again
    Retry(DeadLetterSelector),
    /// Delete dead letters
    Discard(DeadLetterSelector),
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

/// The arguments that identify a group's dead letters.
#[derive(Debug, Args)]
pub(super) struct DeadLetterSelector {
    #[command(flatten)]
    group: SharedGroupSelector,
    /// Only the dead letter with this seq
    #[arg(long)]
    seq: Option<u64>,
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
    /// Whether a full queue drops a message or refuses the publisher
    #[arg(long, value_parser = ["drop_oldest", "drop_newest", "reject"])]
    overflow: Option<String>,
    /// Redeliver a message that a member has not acknowledged for this long, such as 30s
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    ack_timeout: Option<String>,
    /// Make a message a dead letter after this many failed deliveries
    #[arg(long, value_name = "NUMBER")]
    max_deliveries: Option<u32>,
    /// Wait this long after a message's first failed delivery, such as 1s. The delay doubles with each
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    #[serde(skip_serializing_if = "Option::is_none")]
    retry_backoff: Option<String>,
    /// How many dead letters the group keeps
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    max_dead_letters: Option<u64>,
    /// What a PUBACK with an error code does to its message
    #[arg(long, value_parser = ["remove", "retry", "dead_letter"])]
    #[serde(skip_serializing_if = "Option::is_none")]
    on_error_ack: Option<String>,
}

fn group_path(name: &str) -> String {
    format!("{SHARED_GROUPS_PATH}/{}", percent::encode(name))
}

impl SharedGroupSelector {
    /// Returns the group's path followed by `suffix`. Its query has the filter and `parameter`.
    fn path_and_query(&self, suffix: &str, parameter: Option<String>) -> String {
        let query = self.filter_parameter().into_iter().chain(parameter).collect::<Vec<_>>().join("&");
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{}{suffix}{separator}{query}", group_path(&self.name))
    }

    fn filter_parameter(&self) -> Option<String> {
        self.filter.as_deref().map(|filter| format!("filter={}", percent::encode(filter)))
    }
}

impl AdminClient<'_> {
    pub(super) fn run_shared_groups(&self, command: Option<&SharedGroupCommand>) -> Result<(), CtlError> {
        match command.unwrap_or(&SharedGroupCommand::List) {
            SharedGroupCommand::List => {
                let columns = [
                    "name",
                    "filter",
                    "declared",
                    "strategy",
                    "members",
                    "online",
                    "queued",
                    "oldest_age_seconds",
                    "dead_letters",
                ];
                self.print_list(SHARED_GROUPS_PATH, "", &columns)
            }
            SharedGroupCommand::Show(group) => self.show(&group.path_and_query("", None), print_shared_group),
            SharedGroupCommand::Set { name, declaration } => {
                self.send_json("PUT", &group_path(name), &json!(declaration))?;
                self.print_confirmation(name, "was saved");
                Ok(())
            }
            SharedGroupCommand::Messages { group, limit } => {
                let page =
                    self.request_json("GET", &group.path_and_query("/messages", Some(format!("limit={limit}"))))?;
                let columns = ["seq", "queued_at", "message.clientid", "message.topic", "message.payload"];
                self.print(&page["items"], |items| print_json_table(items, &columns));
                Ok(())
            }
            SharedGroupCommand::DeadLetters(group) => {
                let columns = ["seq", "reason", "delivery_count", "given_up_at", "message.topic", "message.payload"];
                let query = group.filter_parameter().map(|filter| format!("&{filter}")).unwrap_or_default();
                self.print_list(&format!("{}/dead-letters", group_path(&group.name)), &query, &columns)
            }
            SharedGroupCommand::Retry(letters) => {
                self.change_group_dead_letters("POST", "/retry", letters, "queued again")
            }
            SharedGroupCommand::Discard(letters) => self.change_group_dead_letters("DELETE", "", letters, "deleted"),
            SharedGroupCommand::Purge(group) => {
                let result = self.request_json("POST", &group.path_and_query("/purge", None))?;
                self.print(&result, |result| {
                    println!("{} deleted", format_count_were(result["purged"].as_u64().unwrap_or_default(), "message"))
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

    fn change_group_dead_letters(
        &self,
        method: &str,
        path_suffix: &str,
        letters: &DeadLetterSelector,
        action: &str,
    ) -> Result<(), CtlError> {
        let seq = letters.seq.map(|seq| format!("seq={seq}"));
        let result =
            self.request_json(method, &letters.group.path_and_query(&format!("/dead-letters{path_suffix}"), seq))?;
        self.print(&result, |result| {
            println!("dead letters {action}: {}; remaining: {}", result["messages"], result["remaining"])
        });
        Ok(())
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
