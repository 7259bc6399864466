//! The `sessions`, `session`, `kick` and `packets` commands.

mod details;

use std::io::{BufRead as _, BufReader};
use std::time::Duration;

use clap::{Args, Subcommand};
use rollcall_api::paging::List;
use rollcall_api::sessions::{
    BulkActionRequest, BulkActionResponse, BulkClientAction, CancelledMessage, SessionMessageView, SessionView,
};
use rollcall_util::percent;
use serde_json::Value;

use super::client::{AdminClient, query_suffix};
use super::error::CtlError;
use crate::terminal::{TextTable, columns, format_count_were, parse_duration_arg, print_items, print_json};

/// Where to look for a client that has no session.
pub(crate) const PRESENCE_HINT: &str =
    "`rollcall ctl presence --search TEXT` also finds clients that have left or were refused";

#[derive(Debug, Args)]
pub(super) struct SessionsArgs {
    #[command(flatten)]
    filter: SessionFilterArgs,
    #[command(subcommand)]
    command: Option<SessionCommand>,
}

#[derive(Debug, Subcommand)]
enum SessionCommand {
    /// List clients that are online or have a session. This is the default
    List(SessionFilterArgs),
    /// Show a client: its queue, drops, subscriptions and events
    Show { client_id: String },
    /// Show the oldest messages that wait for a client
    Messages {
        client_id: String,
        /// How many messages to show
        #[arg(long, value_name = "NUMBER", default_value_t = 20)]
        limit: u32,
    },
    /// Cancel a message that has not been sent
    Cancel {
        client_id: String,
        /// The id that `sessions messages` shows
        id: String,
    },
    /// Disconnect clients
    Kick(KickArgs),
}

/// The arguments of `session`. It has no subcommands, because they would hide clients with the same name.
#[derive(Debug, Args)]
pub(super) struct SessionArgs {
    /// A client id, even one such as `list`. `session show CLIENT_ID` works too
    client_id: String,
    /// The client id in `session show CLIENT_ID`.
    #[arg(hide = true)]
    client_id_after_verb: Option<String>,
}

#[derive(Debug, Args)]
pub(super) struct KickArgs {
    #[arg(required = true, value_name = "CLIENT_ID")]
    client_ids: Vec<String>,
    /// Also end their sessions
    #[arg(long)]
    purge: bool,
    /// Also add a block rule for each, so that they cannot reconnect
    #[arg(long)]
    block: bool,
}

#[derive(Debug, Default, PartialEq, Args)]
struct SessionFilterArgs {
    /// Only client ids that begin with this
    #[arg(long)]
    prefix: Option<String>,
    /// Only client ids that contain this
    #[arg(long)]
    search: Option<String>,
    /// Only clients whose username contains this
    #[arg(long)]
    username: Option<String>,
    /// Only clients whose address contains this
    #[arg(long)]
    address: Option<String>,
    /// Only clients connected to this node
    #[arg(long)]
    node: Option<String>,
    /// Only clients that are online
    #[arg(long, value_name = "true|false", num_args = 0..=1, default_missing_value = "true", hide_possible_values = true)]
    online: Option<bool>,
    /// Only clients that are offline
    #[arg(long, conflicts_with = "online")]
    offline: bool,
    /// Only clients that have been offline for at least this long
    #[arg(long, value_name = "DURATION", value_parser = parse_duration_arg, conflicts_with = "online")]
    offline_for: Option<Duration>,
}

impl AdminClient<'_> {
    pub(super) fn run_sessions(&self, args: &SessionsArgs) -> Result<(), CtlError> {
        match &args.command {
            None => self.list_sessions(&args.filter),
            Some(_) if args.filter != SessionFilterArgs::default() => {
                Err(CtlError::ArgumentBeforeCommand { example: "sessions list --online" })
            }
            Some(SessionCommand::List(filter)) => self.list_sessions(filter),
            Some(SessionCommand::Show { client_id }) => self.show_session(&self.full_name(client_id)),
            Some(SessionCommand::Messages { client_id, limit }) => {
                self.list_queued_messages(&self.full_name(client_id), *limit)
            }
            Some(SessionCommand::Cancel { client_id, id }) => self.cancel_message(&self.full_name(client_id), id),
            Some(SessionCommand::Kick(args)) => self.kick_clients(args),
        }
    }

    pub(super) fn run_session(&self, args: &SessionArgs) -> Result<(), CtlError> {
        let has_no_session =
            |client_id| matches!(self.get_session(&self.full_name(client_id)), Err(CtlError::NoSession { .. }));
        match (args.client_id.as_str(), &args.client_id_after_verb) {
            ("show" | "get" | "describe", Some(client_id)) => self.show_session(&self.full_name(client_id)),
            (_, Some(_)) => Err(CtlError::TooManyClientIds),
            // A client that is really called `list` takes precedence.
            (verb @ ("list" | "ls"), None) if has_no_session(verb) => self.list_sessions(&SessionFilterArgs::default()),
            (client_id, None) => self.show_session(&self.full_name(client_id)),
        }
    }

    fn list_sessions(&self, args: &SessionFilterArgs) -> Result<(), CtlError> {
        if let Some(node) = &args.node {
            self.check_node_name(node)?;
        }
        let online = args.online.or(args.offline.then_some(false)).map(|online| online.to_string());
        let offline_for = args.offline_for.map(|duration| format!("{}ms", duration.as_millis()));
        let prefix = args.prefix.as_deref().map(|prefix| self.full_name(prefix));
        let query = query_suffix(&[
            ("prefix", prefix.as_deref()),
            ("search", args.search.as_deref()),
            ("username", args.username.as_deref()),
            ("address", args.address.as_deref()),
            ("node", args.node.as_deref()),
            ("online", online.as_deref()),
            ("offline_for", offline_for.as_deref()),
        ]);
        let columns = columns!(SessionView:
            clientid,
            status = |session| online_status(session.online),
            node,
            username,
            peername,
            subscriptions = |session| session.subscription_count,
        );
        let table = TextTable::from_items(&self.collect_items("sessions", &query)?, &columns);
        self.print_table_or_hint(&table, &format!("no sessions found; {PRESENCE_HINT}"));
        Ok(())
    }

    fn list_queued_messages(&self, client_id: &str, limit: u32) -> Result<(), CtlError> {
        let path = format!("sessions/{}/messages?limit={limit}", percent::encode(client_id));
        let page: List<Value> = self.get_as(&path).map_err(explain_missing_session)?;
        let columns = columns!(SessionMessageView:
            id,
            topic,
            clientid = |queued| queued.message.as_ref().map(|message| &message.clientid),
            queued_at,
            expires_at,
            sent,
            payload = |queued| queued.message.as_ref().map(|message| &message.payload),
        );
        self.print(&page.items.into(), |items: Vec<_>| print_items(&items, &columns))?;
        if page.next.is_some() {
            eprintln!("more messages are queued");
        }
        Ok(())
    }

    fn cancel_message(&self, client_id: &str, id: &str) -> Result<(), CtlError> {
        let path = format!("sessions/{}/messages/{}", percent::encode(client_id), percent::encode(id));
        self.print(&self.request_json("DELETE", &path)?, |result: CancelledMessage| {
            let caveat = if result.may_have_been_sent { ", but a failed node may have sent it before" } else { "" };
            println!("the message {id} is cancelled{caveat}");
        })
    }

    pub(super) fn kick_clients(&self, args: &KickArgs) -> Result<(), CtlError> {
        let KickArgs { ref client_ids, purge, block } = *args;
        let client_ids: Vec<String> = client_ids.iter().map(|client_id| self.full_name(client_id)).collect();
        let request = |action| BulkActionRequest { action, clientids: client_ids.clone() };
        if block {
            self.send_json("POST", "sessions", &request(BulkClientAction::Block))?;
        }
        if let [client_id] = client_ids.as_slice() {
            let purge = if purge { "?purge=true" } else { "" };
            let path = format!("sessions/{}{purge}", percent::encode(client_id));
            self.send("DELETE", &path, "application/json").map_err(explain_missing_session)?;
            self.print_confirmation(client_id, "is disconnected");
            return Ok(());
        }
        let action = if purge { BulkClientAction::Forget } else { BulkClientAction::Disconnect };
        self.print(&self.exchange_json("POST", "sessions", &request(action))?, |BulkActionResponse { clients }| {
            println!("{} disconnected", format_count_were(clients as u64, "client"))
        })
    }

    /// Prints a client's packets for the given time.
    pub(super) fn record_packets(&self, client_id: &str, time: Duration) -> Result<(), CtlError> {
        let path = format!("sessions/{}/packets?seconds={}", percent::encode(client_id), time.as_secs().max(1));
        // Request server-sent events, whose keep-alive comments prevent a read timeout while the client is idle.
        let response = self.send("GET", &path, "text/event-stream").map_err(explain_missing_session)?;
        for line in BufReader::new(response.into_body().into_reader()).lines() {
            let line = line.map_err(CtlError::StreamEnded)?;
            line.strip_prefix("data: ").into_iter().for_each(print_json);
        }
        Ok(())
    }
}

/// Converts a 404 into [`CtlError::NoSession`], which says where else to look for the client.
fn explain_missing_session(error: CtlError) -> CtlError {
    let CtlError::Refused { status: 404, detail } = error else { return error };
    CtlError::NoSession { detail }
}

pub(crate) fn online_status(is_online: bool) -> &'static str {
    if is_online { "online" } else { "offline" }
}
