//! The `shared-groups` commands, which show and manage the groups of shared subscriptions.

use clap::{Args, Subcommand};
use rollcall_api::paging::List;
use rollcall_api::projections::{GroupDeadLetterSummary, RawSharedGroup, SharedGroupSummary};
use rollcall_api::shared_groups::{
    GroupDeadLetterChange, GroupMessageView, QueueSizeLimit, SharedGroupDeclaration, SharedGroupMemberView,
    SharedGroupPurgeResult,
};
use rollcall_state::shared_group::{ErrorAckAction, QueueOverflow, ShareStrategy};
use rollcall_util::percent;
use serde_json::{Value, json};

use crate::ctl::choices::api_enum;
use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;
use crate::ctl::input::validate_duration;
use crate::terminal::{TextTable, columns, format_count_were, print_items, print_scalar_fields};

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
#[derive(Debug, Args)]
pub(super) struct SharedGroupArgs {
    /// The topic filter, such as 'fleet/+/telemetry'. Members subscribe to $share/NAME/FILTER
    #[arg(long)]
    filter: String,
    /// How messages are distributed: in turn, or in order for each publisher or each topic
    #[arg(long, value_parser = api_enum::<ShareStrategy>(&["round_robin", "client", "topic"]))]
    strategy: Option<ShareStrategy>,
    /// How many messages the queue holds
    #[arg(long, value_name = "NUMBER")]
    max_messages: Option<u64>,
    /// How many bytes the queue holds, such as 512MiB
    #[arg(long, value_name = "SIZE")]
    max_bytes: Option<String>,
    /// Whether a full queue drops a message or refuses the publisher
    #[arg(long, value_parser = api_enum::<QueueOverflow>(&["drop_oldest", "drop_newest", "reject"]))]
    overflow: Option<QueueOverflow>,
    /// Redeliver a message that a member has not acknowledged for this long, such as 30s
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    ack_timeout: Option<String>,
    /// Make a message a dead letter after this many failed deliveries
    #[arg(long, value_name = "NUMBER")]
    max_deliveries: Option<u32>,
    /// Wait this long after a message's first failed delivery, such as 1s. The delay doubles with each
    #[arg(long, value_name = "DURATION", value_parser = validate_duration)]
    retry_backoff: Option<String>,
    /// How many dead letters the group keeps
    #[arg(long, value_name = "NUMBER")]
    max_dead_letters: Option<u64>,
    /// What a PUBACK with an error code does to its message
    #[arg(long, value_parser = api_enum::<ErrorAckAction>(&["remove", "retry", "dead_letter"]))]
    on_error_ack: Option<ErrorAckAction>,
}

impl SharedGroupArgs {
    fn to_declaration(&self, tenant: Option<&str>) -> SharedGroupDeclaration {
        SharedGroupDeclaration {
            filter: self.filter.clone(),
            tenant: tenant.map(str::to_owned),
            strategy: self.strategy,
            max_messages: self.max_messages,
            max_bytes: self.max_bytes.clone().map(QueueSizeLimit::Text),
            overflow: self.overflow,
            ack_timeout: self.ack_timeout.clone(),
            max_deliveries: self.max_deliveries,
            retry_backoff: self.retry_backoff.clone(),
            max_dead_letters: self.max_dead_letters,
            on_error_ack: self.on_error_ack,
        }
    }
}

impl AdminClient<'_> {
    fn group_path(&self, name: &str) -> String {
        format!("{SHARED_GROUPS_PATH}/{}", percent::encode(&self.full_group_name(name)))
    }

    /// Returns the group's path followed by `suffix`. Its query has the filter and `parameter`.
    fn group_path_and_query(&self, group: &SharedGroupSelector, suffix: &str, parameter: Option<String>) -> String {
        let query = self.filter_parameter(group).into_iter().chain(parameter).collect::<Vec<_>>().join("&");
        let separator = if query.is_empty() { "" } else { "?" };
        format!("{}{suffix}{separator}{query}", self.group_path(&group.name))
    }

    fn filter_parameter(&self, group: &SharedGroupSelector) -> Option<String> {
        group.filter.as_deref().map(|filter| format!("filter={}", percent::encode(&self.full_name(filter))))
    }

    fn list_shared_groups(&self) -> Result<(), CtlError> {
        let mut groups = Vec::new();
        self.visit_items(SHARED_GROUPS_PATH, "", |group| {
            let is_listed = self.owns_group(group["name"].as_str().unwrap_or_default());
            if is_listed { self.print(group, |group| groups.push(group)) } else { Ok(()) }
        })?;
        let columns = columns!(SharedGroupSummary:
            name, filter, declared, strategy, members, online, queued, oldest_age_seconds, dead_letters
        );
        self.print_table(&TextTable::from_items(&groups, &columns));
        Ok(())
    }

    pub(super) fn run_shared_groups(&self, command: Option<&SharedGroupCommand>) -> Result<(), CtlError> {
        match command.unwrap_or(&SharedGroupCommand::List) {
            SharedGroupCommand::List => self.list_shared_groups(),
            SharedGroupCommand::Show(group) => self.show_shared_group(group),
            SharedGroupCommand::Set { name, declaration } => {
                self.send_json("PUT", &self.group_path(name), &declaration.to_declaration(self.tenant))?;
                self.print_confirmation(name, "was saved");
                Ok(())
            }
            SharedGroupCommand::Messages { group, limit } => {
                let page: List<Value> =
                    self.get_as(&self.group_path_and_query(group, "/messages", Some(format!("limit={limit}"))))?;
                let columns = columns!(GroupMessageView:
                    seq,
                    queued_at,
                    clientid = |queued| queued.message.as_ref().map(|message| &message.clientid),
                    topic = |queued| queued.message.as_ref().map(|message| &message.topic),
                    payload = |queued| queued.message.as_ref().map(|message| &message.payload),
                );
                self.print(&page.items.into(), |items: Vec<_>| print_items(&items, &columns))
            }
            SharedGroupCommand::DeadLetters(group) => {
                let columns = columns!(GroupDeadLetterSummary:
                    seq,
                    reason,
                    delivery_count,
                    given_up_at,
                    topic = |letter| letter.message.as_ref().map(|message| &message.topic),
                    payload = |letter| letter.message.as_ref().map(|message| &message.payload),
                );
                let query = self.filter_parameter(group).map(|filter| format!("&{filter}")).unwrap_or_default();
                self.print_list(&format!("{}/dead-letters", self.group_path(&group.name)), &query, &columns)
            }
            SharedGroupCommand::Retry(letters) => {
                self.change_group_dead_letters("POST", "/retry", letters, "queued again")
            }
            SharedGroupCommand::Discard(letters) => self.change_group_dead_letters("DELETE", "", letters, "deleted"),
            SharedGroupCommand::Purge(group) => {
                let result = self.request_json("POST", &self.group_path_and_query(group, "/purge", None))?;
                self.print(&result, |SharedGroupPurgeResult { purged }| {
                    println!("{} deleted", format_count_were(purged, "message"))
                })
            }
            SharedGroupCommand::Delete { name } => {
                self.send("DELETE", &self.group_path(name), "application/json")?;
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
        let result = self.request_json(
            method,
            &self.group_path_and_query(&letters.group, &format!("/dead-letters{path_suffix}"), seq),
        )?;
        self.print(&result, |GroupDeadLetterChange { messages, remaining }| {
            println!("dead letters {action}: {messages}; remaining: {}", json!(remaining))
        })
    }

    fn show_shared_group(&self, selector: &SharedGroupSelector) -> Result<(), CtlError> {
        let response = self.get(&self.group_path_and_query(selector, "", None))?;
        let group: SharedGroupSummary = self.parse(&response)?;
        self.print(&response, |RawSharedGroup { effective, .. }| {
            print_scalar_fields(&effective.into());
            if group.members != 0 {
                print_items(&group.sessions, &columns!(SharedGroupMemberView: clientid, online, persistent, qos, node));
            }
        })
    }
}
