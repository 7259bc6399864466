//! The commands for access control: policies, block rules, and registered clients with their groups and permissions.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Args, Subcommand};
use rollcall_access::client::ClientState;
use rollcall_api::access::{AccessCheckResult, DenialView, IdentitySource};
use rollcall_api::cluster::ClusterStatusView;
use rollcall_api::projections::{
    AccessSettingsSummary, BlockRuleSummary, ClientGroupSummary, DryRunSummary, ListenerSummary,
    PermissionBindingSummary, PolicySummary, RegisteredClientSummary, TopicSpaceSummary,
};
use rollcall_util::clock::wall_ms;
use rollcall_util::percent;
use serde::Serialize;
use serde::de::DeserializeOwned;
use serde_json::Value;

use super::choices::policy_actions;
use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use super::input::{read_entry, strip_read_only_fields};
use super::sessions::KickArgs;
use super::status::CLUSTER_PATH;
use crate::terminal::{
    Column, columns, format_count, format_labeled, format_time, format_value, parse_duration_arg, print_items,
};

#[derive(Debug, Subcommand)]
pub(super) enum PolicyCommand {
    /// List all policies by name
    List,
    /// Show a policy
    Show { name: String },
    /// Create or replace a policy
    Set {
        name: String,
        /// Read the policy from a JSON file, as printed by `show --json`, instead of from the other options. Use `-`
        /// for standard input
        #[arg(long, value_name = "FILE", conflicts_with = "PolicyArgs")]
        from: Option<PathBuf>,
        #[command(flatten)]
        policy: Box<PolicyArgs>,
    },
    /// Remove a policy
    Remove { name: String },
}

/// The options that define a policy. They serialize to the request body, and omitted ones restrict nothing.
#[derive(Debug, Args, Serialize)]
pub(super) struct PolicyArgs {
    /// Whether to allow or to deny
    #[arg(long, value_parser = ["allow", "deny"], required_unless_present = "from")]
    effect: Option<String>,
    /// Which actions the policy applies to. `publish` and `subscribe` work too
    #[arg(long = "action", value_delimiter = ',', value_parser = policy_actions(), required_unless_present = "from")]
    actions: Vec<String>,
    /// A topic filter that the policy applies to. ${Username} expands to the name that the client has proved, and
    /// ${ClientId} to the id that it has chosen. Can be repeated
    #[arg(long = "resource", visible_alias = "topic", value_name = "FILTER")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    resources: Vec<String>,
    /// Policies with lower numbers are checked first
    #[arg(long, value_name = "NUMBER")]
    #[serde(skip_serializing_if = "Option::is_none")]
    priority: Option<u32>,
    /// Only for users with this name; * and ? are wildcards
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    /// Only for clients that have chosen this id; * and ? are wildcards
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    /// Treat * and ? in --username and --client-id as ordinary characters
    #[arg(long)]
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    literal: bool,
    /// Only for clients that have not authenticated a username, or with `false`, only for those that have
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    anonymous: Option<bool>,
    /// How a subscription's filter must match a resource: equal it exactly, or lie within it
    #[arg(long = "match", value_name = "HOW", value_parser = ["exact", "within"])]
    #[serde(rename = "match", skip_serializing_if = "Option::is_none")]
    matching: Option<String>,
    /// Only for clients with this address, or in this network
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    ip: Option<String>,
    /// Only for clients of this listener. Can be repeated
    #[arg(long = "listener", value_name = "NAME")]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    listeners: Vec<String>,
    /// Only for messages at these QoS levels
    #[arg(long, value_delimiter = ',')]
    #[serde(skip_serializing_if = "Vec::is_empty")]
    qos: Vec<u8>,
    /// Only for retained messages, or with `false`, only for others
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    #[serde(skip_serializing_if = "Option::is_none")]
    retain: Option<bool>,
}

#[derive(Debug, Subcommand)]
pub(super) enum AccessCommand {
    /// Show whether anonymous clients are allowed, and what happens when no rule matches
    Settings,
    /// Check whether a client may do something, and show the deciding rule
    Check {
        client_id: String,
        #[arg(value_parser = policy_actions())]
        action: String,
        /// The topic to publish to, or the topic filter to subscribe to
        topic: Option<String>,
        #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
        qos: u8,
        /// Check for a message with the retain flag
        #[arg(long)]
        retain: bool,
        /// The client's username. By default that of its session
        #[arg(long)]
        username: Option<String>,
        /// The client's IP address. By default that of its session
        #[arg(long)]
        ip: Option<String>,
        /// The listener that the client connects to. By default that of its session
        #[arg(long, value_name = "NAME")]
        listener: Option<String>,
    },
}

#[derive(Debug, Subcommand)]
pub(super) enum BlockRuleCommand {
    /// List all block rules by name
    List,
    /// Show a block rule
    Show { name: String },
    /// Create or replace a block rule. Matching clients are disconnected and cannot reconnect
    Set {
        name: String,
        #[command(flatten)]
        blocked: BlockTargetArgs,
        /// How long the rule applies, such as 2h. By default forever
        #[arg(long, visible_alias = "duration", value_name = "DURATION", value_parser = parse_duration_arg)]
        lasts: Option<Duration>,
    },
    /// Remove a block rule
    Remove { name: String },
}

/// What a block rule matches. Exactly one option is required.
#[derive(Debug, Args, Serialize)]
#[group(required = true, multiple = false)]
pub(super) struct BlockTargetArgs {
    /// Block clients while they use this id; * and ? are wildcards
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    client_id: Option<String>,
    /// Block users with this name; * and ? are wildcards
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<String>,
    /// Block an address, a network such as 10.0.0.0/8, or a pattern such as 10.0.*
    #[arg(long)]
    #[serde(skip_serializing_if = "Option::is_none")]
    ip: Option<String>,
}

#[derive(Serialize)]
struct BlockRuleRequest<'a> {
    #[serde(flatten)]
    blocked: &'a BlockTargetArgs,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<u64>,
}

#[derive(Debug, Subcommand)]
pub(super) enum EntryCommand {
    /// List all entries by name
    List,
    /// Show an entry
    Show { name: String },
    /// Create or replace an entry
    Set {
        name: String,
        /// A JSON file, as printed by `show --json`. Use `-` for standard input
        #[arg(long, value_name = "FILE", default_value = "-")]
        from: PathBuf,
    },
    /// Remove an entry
    Remove { name: String },
}

#[derive(Debug, Subcommand)]
pub(super) enum ClientCommand {
    #[command(flatten)]
    Entries(EntryCommand),
    /// Allow a disabled client to connect again
    Enable { name: String },
    /// Disconnect a client, and reject its future connections
    Disable { name: String },
    /// Disconnect clients, registered or not
    Kick(KickArgs),
    /// Manage client groups, which select clients by their attributes
    Groups {
        #[command(subcommand)]
        command: EntryCommand,
    },
    /// Manage topic spaces: sets of topics for which groups can be granted permissions
    Spaces {
        #[command(subcommand)]
        command: EntryCommand,
    },
    /// Manage permission bindings: which group may publish or subscribe in which topic space
    Bindings {
        #[command(subcommand)]
        command: EntryCommand,
    },
}

impl AdminClient<'_> {
    pub(super) fn run_access(&self, command: &AccessCommand) -> Result<(), CtlError> {
        let AccessCommand::Check { client_id, action, topic, qos, retain, username, ip, listener } = command else {
            return self.show("access/settings", print_access_settings);
        };
        let client_id = &self.full_name(client_id);
        let is_filter = action.starts_with("sub");
        let topic =
            topic.as_deref().map(|topic| if is_filter { self.full_subscription(topic) } else { self.full_name(topic) });
        let query_tail = query_suffix(&[
            ("topic", topic.as_deref()),
            ("username", username.as_deref()),
            ("ip", ip.as_deref()),
            ("listener", listener.as_deref()),
        ]);
        let query =
            format!("clientid={}&action={action}&qos={qos}&retain={retain}{query_tail}", percent::encode(client_id));
        self.show(&format!("access/check?{query}"), |check: AccessCheckResult| {
            let decision = if check.allowed { "allowed" } else { "denied" };
            println!("{decision} by {}", format_value(&check.decided_by));
            println!("{}", describe_identity(&check));
            if let Some(finding) = &check.database {
                println!("database: {finding}");
            }
            if let Some(denial) = check.last_denial.as_ref().map(describe_denial) {
                println!("last denial: {denial}");
            }
        })
    }

    pub(super) fn run_policies(&self, command: &PolicyCommand) -> Result<(), CtlError> {
        let columns = columns!(PolicySummary: name, priority, effect, actions, resources, username, client_id, ip, qos, retain, tenant);
        match command {
            PolicyCommand::List => self.print_list_with_tenants("policies", &columns, |policy| policy.tenant.is_some()),
            PolicyCommand::Show { name } => self.show_entry("policies", name),
            PolicyCommand::Set { name, from: Some(file), .. } => self.set_rule("policies", name, &read_entry(file)?),
            PolicyCommand::Set { name, from: None, policy } => self.set_rule("policies", name, policy),
            PolicyCommand::Remove { name } => self.remove_entry("policies", name),
        }
    }

    pub(super) fn run_block_rules(&self, command: &BlockRuleCommand) -> Result<(), CtlError> {
        match command {
            BlockRuleCommand::List => self.print_list_with_tenants(
                "block-rules",
                &columns!(BlockRuleSummary: name, client_id, username, ip, expires_at, tenant),
                |rule| rule.tenant.is_some(),
            ),
            BlockRuleCommand::Show { name } => self.show_entry("block-rules", name),
            BlockRuleCommand::Set { name, blocked, lasts } => {
                let expires_at = lasts.map(|lasts| wall_ms() + lasts.as_millis() as u64);
                self.set_rule("block-rules", name, &BlockRuleRequest { blocked, expires_at })
            }
            BlockRuleCommand::Remove { name } => self.remove_entry("block-rules", name),
        }
    }

    pub(super) fn run_clients(&self, command: &ClientCommand) -> Result<(), CtlError> {
        match command {
            ClientCommand::Entries(command) => {
                let columns = columns!(RegisteredClientSummary: name, state, attributes, certificate);
                let result = self.run_entry_command("clients", &columns, command);
                match (command, result) {
                    (EntryCommand::List, Ok(())) => {
                        self.print_sessions_hint();
                        Ok(())
                    }
                    (EntryCommand::Show { .. }, Err(CtlError::Refused { status: 404, detail })) => {
                        let hint = "`rollcall ctl session CLIENT_ID` shows a connected client, registered or not";
                        Err(CtlError::Refused { status: 404, detail: format!("{detail}\n{hint}") })
                    }
                    (_, result) => result,
                }
            }
            ClientCommand::Kick(args) => self.kick_clients(args),
            ClientCommand::Enable { name } => self.set_client_state(name, ClientState::Enabled),
            ClientCommand::Disable { name } => self.set_client_state(name, ClientState::Disabled),
            ClientCommand::Groups { command } => {
                self.run_entry_command("client-groups", &columns!(ClientGroupSummary: name, query), command)
            }
            ClientCommand::Spaces { command } => {
                self.run_entry_command("topic-spaces", &columns!(TopicSpaceSummary: name, templates), command)
            }
            ClientCommand::Bindings { command } => self.run_entry_command(
                "permission-bindings",
                &columns!(PermissionBindingSummary: name, client_group, topic_space, permission),
                command,
            ),
        }
    }

    /// Points to `sessions` on standard error, because people expect `clients list` to list connected clients.
    fn print_sessions_hint(&self) {
        if self.json {
            return;
        }
        let cluster = self.get_as::<ClusterStatusView>(CLUSTER_PATH);
        let online = cluster.map(|cluster| format!(" ({} online)", cluster.connections)).unwrap_or_default();
        eprintln!("this lists only registered clients; `rollcall ctl sessions` lists connected clients{online}");
    }

    /// Prints which clients would be disconnected by setting an entry, or by removing it if `entry` is `None`.
    pub(super) fn dry_run_entry(&self, section: &str, name: &str, entry: Option<&Value>) -> Result<(), CtlError> {
        const DRY_RUN_SECTIONS: [&str; 7] =
            ["users", "policies", "block-rules", "clients", "client-groups", "topic-spaces", "permission-bindings"];
        if !DRY_RUN_SECTIONS.contains(&section) {
            return Err(CtlError::DryRunUnsupported);
        }
        // Any change to a user has the same effect, and passwords must not appear in URLs.
        let entry = entry.filter(|_| section != "users").map(Value::to_string);
        let query_tail = query_suffix(&[("name", Some(name)), ("entry", entry.as_deref())]);
        self.show(&format!("access/dry-run?section={section}{query_tail}"), |result: DryRunSummary| {
            let approximately = if result.estimated { "about " } else { "" };
            println!(
                "this would disconnect {approximately}{}; nothing was changed",
                format_count(result.count, "client")
            );
            if result.uncertain != 0 {
                println!(
                    "{approximately}{} more may be disconnected: their tokens or certificates decide it",
                    result.uncertain
                );
            }
            if !result.examples.is_empty() {
                println!("for example {}", format_value(&result.examples));
            }
        })
    }

    fn run_entry_command<T: DeserializeOwned>(
        &self,
        section: &str,
        columns: &[Column<T>],
        command: &EntryCommand,
    ) -> Result<(), CtlError> {
        match command {
            EntryCommand::List => self.print_list(section, "", columns),
            EntryCommand::Show { name } => self.show_entry(section, name),
            EntryCommand::Set { name, from } => self.set_entry(section, name, &read_entry(from)?),
            EntryCommand::Remove { name } => self.remove_entry(section, name),
        }
    }

    fn set_client_state(&self, name: &str, state: ClientState) -> Result<(), CtlError> {
        let mut client = strip_read_only_fields(self.get(&format!("clients/{}", percent::encode(name)))?);
        self.update(&mut client, |client: &mut RegisteredClientSummary| client.state = state.into())?;
        self.set_entry("clients", name, &client)
    }
}

/// Describes the client that an access check has assumed.
fn describe_identity(check: &AccessCheckResult) -> String {
    let user = match &check.username {
        None => "anonymous".to_owned(),
        Some(name) if !check.authenticated => {
            format!("anonymous with the unproved username {}", format_value(name))
        }
        Some(name) => format!("the user {}", format_value(name)),
    };
    let address = check.ip.map(|ip| format!(" from {ip}")).unwrap_or_default();
    let source = match check.identity_from.known() {
        Some(IdentitySource::Session) => " (defaults from its session)",
        Some(IdentitySource::LastConnection) => " (defaults from its last connection)",
        Some(IdentitySource::LastRefusal) => " (defaults from its last refused connection)",
        Some(IdentitySource::None) => " (no connection with this client id is on record)",
        None => "",
    };
    let listener = format_value(&check.listener);
    let guess = if check.listener_guessed { "; the listener is a guess, so give --listener" } else { "" };
    format!(
        "checked as {user}{address} on the listener {listener}{source}{guess}\n\
         not considered: what a token, a certificate or an authorization server says"
    )
}

pub(crate) fn describe_denial(denial: &DenialView) -> String {
    let DenialView { action, topic, decided_by, at } = denial;
    format!(
        "{} {}, by {}, at {}",
        format_value(action),
        format_value(topic),
        format_value(decided_by),
        format_time(*at)
    )
}

fn print_access_settings(settings: AccessSettingsSummary) {
    let anonymous = if settings.anonymous { "allowed" } else { "refused" };
    let fields = [("Anonymous clients", anonymous.to_owned()), ("If no rule matches", format_value(&settings.default))];
    print!("{}", format_labeled(&fields));
    print_items(
        &settings.listeners,
        &columns!(ListenerSummary: name, r#type, bind, anonymous, default, authentication),
    );
}
