//! `rollcall ctl`: queries and controls a running cluster through the HTTP API of one of its nodes.
//!
//! This file defines the command line. The modules implement the commands, as methods of [`AdminClient`].

mod access;
mod bridges;
mod certificates;
mod choices;
mod client;
mod delayed;
mod devices;
mod diagnostics;
mod document;
mod error;
mod events;
mod help;
mod input;
mod messages;
mod nodes;
mod ota;
mod presence;
mod problems;
mod publish;
mod rankings;
mod receipts;
mod reload;
mod retained;
mod sessions;
mod shards;
mod shared_groups;
mod sinks;
mod stats;
mod status;
mod subscriptions;
mod tenant_scope;
mod tenants;
mod time_arg;
#[cfg(feature = "tui")]
pub mod top;
mod upgrade;
mod users;

use std::io::Write as _;
use std::time::Duration;

use clap::{Args, Subcommand};
use rollcall_api::projections::ChangeSummary;
use serde_json::Value;

use crate::terminal::{format_value, parse_duration_arg};

pub use client::{AdminClient, ConnectArgs, parse_url};
pub use error::{ArgumentError, CtlError};
pub use help::group_commands_in_help;

/// The arguments of `rollcall ctl`.
#[derive(Debug, Args)]
pub struct CtlOptions {
    #[command(flatten)]
    access: ConnectArgs,
    /// Print JSON instead of tables
    #[arg(long, global = true)]
    json: bool,
    /// Repeat the command every 2 s, or at the given interval (--watch=500ms). Only for read-only commands
    #[arg(long, global = true, value_name = "DURATION", num_args = 0..=1, require_equals = true, default_missing_value = "2s", value_parser = parse_duration_arg)]
    watch: Option<Duration>,
    /// Show which clients the change would disconnect, without making it. For users, policies, block rules and
    /// registered clients
    #[arg(long, global = true)]
    dry_run: bool,
    /// Work inside this tenant: list only what is its own, and give client ids and topics as its clients see them
    #[arg(long, global = true, value_name = "NAME", value_parser = tenant_scope::parse_tenant_arg)]
    tenant: Option<String>,
    #[command(subcommand)]
    command: CtlCommand,
}

#[derive(Debug, Subcommand)]
enum CtlCommand {
    /// Show the cluster's health, totals and Raft groups
    Status,
    /// Find the clients and topics with the most traffic or drops
    Top(rankings::RankingArgs),
    /// List the nodes and their status
    Nodes {
        #[command(subcommand)]
        command: Option<nodes::NodeCommand>,
    },
    /// List clients that are online or have a session
    Sessions(sessions::SessionsArgs),
    /// Show a client: its queue, drops, subscriptions and events
    Session(sessions::SessionArgs),
    /// List subscriptions, or find who would get a message
    Subscriptions(subscriptions::SubscriptionsArgs),
    /// List clients that lag, are throttled or reach nobody
    Problems,
    /// Show who was online when, why a client left, and uptime
    Presence(presence::PresenceArgs),
    /// Disconnect clients
    Kick(sessions::KickArgs),
    /// Record a client's MQTT packets, one JSON object per line
    Packets {
        client_id: String,
        /// How long to record, such as 60s
        #[arg(long = "for", visible_alias = "duration", value_name = "DURATION", default_value = "5m", value_parser = parse_duration_arg)]
        time: Duration,
    },
    /// Move a node's clients to other nodes, then stop it
    Drain(nodes::DrainArgs),
    /// Move clients until every node is within 5 % of the mean
    Rebalance {
        /// Do not wait until the clients have moved
        #[arg(long)]
        no_wait: bool,
    },
    /// Show a node's log or configuration, or remove the node
    Node {
        #[command(subcommand)]
        command: Option<nodes::NodeCommand>,
    },
    /// List or follow lifecycle events, as JSON if output is piped
    Events(events::EventsArgs),
    /// Show who changed what, newest first
    Audit {
        /// Only entries whose user, address, node or description contains this text
        #[arg(long)]
        search: Option<String>,
        /// How many of the newest entries to show
        #[arg(long, value_name = "NUMBER", default_value_t = 50, value_parser = clap::value_parser!(u16).range(1..=1000))]
        last: u16,
    },
    /// List the disconnect reasons, with causes and remedies
    Reasons,
    /// Show each node's clients, message rates, CPU and memory
    Activity,
    /// Show what needs attention, and fail unless the node is ready
    Health,
    /// Show the outcome of a change whose request timed out
    Change {
        /// The number of the change, from the error message
        number: u32,
    },
    /// Print the node's metrics in the Prometheus text format
    Metrics {
        /// Only metrics whose names begin with this
        #[arg(default_value = "")]
        prefix: String,
    },
    /// Print the OpenAPI document of the HTTP API
    Openapi,
    /// Publish a message to a topic, or to a single client
    Publish(publish::PublishArgs),
    /// Stream messages from all nodes as they are published
    Messages(messages::WatchMessagesArgs),
    /// List or clear retained messages
    Retained {
        #[command(subcommand)]
        command: retained::RetainedCommand,
    },
    /// List or cancel messages that wait for their delay
    Delayed(delayed::DelayedArgs),
    /// Manage the groups of shared subscriptions and their queues
    SharedGroups {
        #[command(subcommand)]
        command: Option<shared_groups::SharedGroupCommand>,
    },
    /// Show or set the topics whose messages have receipts
    Receipts {
        #[command(subcommand)]
        command: Option<receipts::ReceiptCommand>,
    },
    /// Manage users and their passwords
    Users {
        #[command(subcommand)]
        command: users::UserCommand,
    },
    /// List tenants with their use, and set their quotas
    Tenants {
        #[command(subcommand)]
        command: Option<tenants::TenantCommand>,
    },
    /// Show the access settings, or check a client's permissions
    Access {
        #[command(subcommand)]
        command: access::AccessCommand,
    },
    /// Manage policies for connecting, publishing and subscribing
    Policies {
        #[command(subcommand)]
        command: access::PolicyCommand,
    },
    /// Manage block rules, which override all policies
    BlockRules {
        #[command(subcommand)]
        command: access::BlockRuleCommand,
    },
    /// Manage registered clients. For connected ones, see `sessions`
    Clients {
        #[command(subcommand)]
        command: access::ClientCommand,
    },
    /// Forward to webhooks, Kafka, PostgreSQL, files or topics
    Sinks {
        #[command(subcommand)]
        command: sinks::SinkCommand,
    },
    /// Manage bridges to other MQTT brokers
    Bridges {
        #[command(subcommand)]
        command: bridges::BridgeCommand,
    },
    /// Manage device certificates
    Certs {
        #[command(subcommand)]
        command: certificates::CertCommand,
    },
    /// Manage products, as on Alibaba Cloud's IoT platform
    Products {
        #[command(subcommand)]
        command: devices::ProductCommand,
    },
    /// Manage the devices of products
    Devices {
        #[command(subcommand)]
        command: devices::DeviceCommand,
    },
    /// Manage firmware and its rollout campaigns
    Ota {
        #[command(subcommand)]
        command: ota::OtaCommand,
    },
    /// Manage the authorities that issue device certificates
    Authorities {
        #[command(subcommand)]
        command: certificates::AuthorityCommand,
    },
    /// List the shards, or change their number and replicas
    Shards {
        #[command(subcommand)]
        command: Option<shards::ShardCommand>,
    },
    /// Show or change the connection limits
    Limits(nodes::LimitsArgs),
    /// Print users, policies, groups, sinks and limits as a document
    Export(document::ExportArgs),
    /// Show what applying a document would change
    ///
    /// Exits with 0 if nothing would change, with 1 if anything would, and with 2 on an error.
    Diff(document::DocumentArgs),
    /// Make the cluster match a document
    Apply(document::ApplyArgs),
    /// Reload a node's configuration without a restart
    Reload {
        /// Reload every node, not only the one that --url reaches
        #[arg(long)]
        all: bool,
    },
    /// Show or finalize an upgrade, which ends the time to roll back
    Upgrade {
        #[command(subcommand)]
        command: Option<upgrade::UpgradeCommand>,
    },
    /// Wait until enough nodes are up and all Raft groups have leaders
    Wait {
        /// The minimum number of nodes that must be up
        #[arg(long, default_value_t = 1)]
        nodes: usize,
        /// The minimum number of replicas that must have caught up in every Raft group. With fewer, losing another disk may
        /// lose data
        #[arg(long, default_value_t = 1)]
        replicas: usize,
        /// How long to wait, such as 60s
        #[arg(long, value_name = "DURATION", default_value = "60s", value_parser = parse_duration_arg)]
        timeout: Duration,
    },
}

/// Runs `rollcall ctl`.
///
/// # Errors
/// If the node cannot be reached or rejects the request, or the command's input is invalid.
pub fn run(options: CtlOptions) -> Result<(), CtlError> {
    let json = options.json;
    let dry_run = options.dry_run;
    let tenant = options.tenant.as_deref();
    tenant.map_or(Ok(()), |tenant| tenant_scope::check_command(&options.command, tenant))?;
    let node =
        AdminClient { json, dry_run, tenant, read_only: options.watch.is_some(), ..AdminClient::new(&options.access) };
    let Some(interval) = options.watch else { return node.execute(&options.command) };
    loop {
        if !options.json {
            // Move the cursor to the top left, and clear the screen.
            print!("\x1b[H\x1b[2J");
            // Flush because there is no line break. If this fails, the command's own output fails too.
            let _ = std::io::stdout().flush();
        }
        match node.execute(&options.command) {
            // Keep watching: the node may be restarting, or the client may be about to connect.
            Err(error @ (CtlError::Unreachable { .. } | CtlError::NoSession { .. })) => eprintln!("{error}"),
            other => other?,
        }
        std::thread::sleep(interval);
    }
}

impl CtlCommand {
    /// Returns whether its output is outdated on a node without a majority.
    fn shows_replicated_state(&self) -> bool {
        matches!(
            self,
            CtlCommand::Nodes { .. }
                | CtlCommand::Node { command: None | Some(nodes::NodeCommand::List) }
                | CtlCommand::Sessions(_)
                | CtlCommand::Session(_)
                | CtlCommand::Subscriptions(_)
                | CtlCommand::Problems
                | CtlCommand::Top(_)
                | CtlCommand::Presence(_)
                | CtlCommand::SharedGroups { .. }
                | CtlCommand::Receipts { .. }
                | CtlCommand::Shards { .. }
                | CtlCommand::Sinks { .. }
                | CtlCommand::Bridges { .. }
                | CtlCommand::Activity
                | CtlCommand::Tenants { .. }
        )
    }
}

impl AdminClient<'_> {
    fn execute(&self, command: &CtlCommand) -> Result<(), CtlError> {
        let node = self;
        if command.shows_replicated_state() {
            node.warn_if_no_majority();
        }
        match command {
            CtlCommand::Status => node.show_status(),
            CtlCommand::Top(args) => node.run_rankings(args),
            CtlCommand::Nodes { command } | CtlCommand::Node { command } => node.run_nodes(command.as_ref()),
            CtlCommand::Sessions(args) => node.run_sessions(args),
            CtlCommand::Session(args) => node.run_session(args),
            CtlCommand::Subscriptions(args) => node.list_subscriptions(args),
            CtlCommand::Problems => node.list_client_problems(),
            CtlCommand::Presence(args) => node.run_presence(args),
            CtlCommand::Kick(args) => node.kick_clients(args),
            CtlCommand::Packets { client_id, time } => node.record_packets(&node.full_name(client_id), *time),
            CtlCommand::Events(args) => node.run_events(args),
            CtlCommand::Audit { search, last } => node.show_audit(search.as_deref(), *last),
            CtlCommand::Reasons => node.show_reason_reference(),
            CtlCommand::Activity => node.show_activity(),
            CtlCommand::Health => node.show_health(),
            CtlCommand::Change { number } => node.show(&format!("changes/{number}"), |change: ChangeSummary| {
                println!("{}", format_value(&change.detail))
            }),
            CtlCommand::Metrics { prefix } => node.show_metrics(prefix),
            CtlCommand::Openapi => node.show("openapi.json", |document: Value| println!("{document:#}")),
            CtlCommand::Publish(publication) => node.publish(publication),
            CtlCommand::Messages(args) => node.stream_messages(args),
            CtlCommand::Retained { command } => node.run_retained(command),
            CtlCommand::Delayed(args) => node.run_delayed(args),
            CtlCommand::SharedGroups { command } => node.run_shared_groups(command.as_ref()),
            CtlCommand::Receipts { command } => node.run_receipts(command.as_ref()),
            CtlCommand::Users { command } => node.run_users(command),
            CtlCommand::Tenants { command } => node.run_tenants(command.as_ref()),
            CtlCommand::Access { command } => node.run_access(command),
            CtlCommand::Policies { command } => node.run_policies(command),
            CtlCommand::BlockRules { command } => node.run_block_rules(command),
            CtlCommand::Clients { command } => node.run_clients(command),
            CtlCommand::Sinks { command } => node.run_sinks(command),
            CtlCommand::Bridges { command } => node.run_bridges(command),
            CtlCommand::Products { command } => node.run_products(command),
            CtlCommand::Devices { command } => node.run_devices(command),
            CtlCommand::Ota { command } => node.run_ota(command),
            CtlCommand::Certs { command } => node.run_certs(command),
            CtlCommand::Authorities { command } => node.run_authorities(command),
            CtlCommand::Shards { command } => node.run_shards(command.as_ref()),
            CtlCommand::Limits(change) => node.run_limits(change),
            CtlCommand::Export(args) => node.export_document(args),
            CtlCommand::Diff(args) => node.diff_document(args),
            CtlCommand::Apply(args) => node.apply_document(args),
            CtlCommand::Reload { all } => node.reload(*all),
            CtlCommand::Rebalance { no_wait } => node.rebalance(!no_wait),
            CtlCommand::Upgrade { command } => node.run_upgrade(command.as_ref()),
            CtlCommand::Drain(args) => node.drain_node(args),
            CtlCommand::Wait { nodes, replicas, timeout } => node.wait_until_ready(*nodes, *replicas, *timeout),
        }
    }
}
