//! The `bridges` commands. A bridge is a sink of the type `bridge`, so these are shortcuts for the `sinks` commands.

use clap::Subcommand;
use rollcall_api::projections::SinkSummary;
use rollcall_sinks::definition::SinkKind;
use rollcall_util::percent;

use crate::ctl::client::AdminClient;
use crate::ctl::error::CtlError;
use crate::ctl::sinks::{SinkArgs, SinkCommand, progress_columns, sink_status};
use crate::terminal::{TextTable, columns, format_value};

#[derive(Debug, Subcommand)]
pub(super) enum BridgeCommand {
    /// List all bridges by name, with their status
    List,
    /// Show a bridge
    Show { name: String },
    /// Create or replace a bridge. For other settings, use `sinks set NAME --from FILE`
    Set {
        name: String,
        /// The other broker: mqtt://HOST:PORT, or mqtts:// for TLS
        #[arg(long, value_name = "URL")]
        remote: String,
        /// What to bridge: a filter, a direction (in, out or both) and a QoS, such as 'sensors/# out 1'. Can be repeated
        #[arg(long, required = true)]
        topics: Vec<String>,
        /// The username at the other broker
        #[arg(long)]
        username: Option<String>,
        /// Prompt for the password, or read it from standard input
        #[arg(long)]
        password: bool,
    },
    /// Remove a bridge, with its queued messages and dead letters
    Remove { name: String },
    /// Send one test message over a bridge, and report whether it was delivered
    Test { name: String },
    /// Pause a bridge. Its messages are kept until it is resumed
    Pause { name: String },
    /// Resume a paused bridge
    Resume { name: String },
}

impl AdminClient<'_> {
    pub(super) fn run_bridges(&self, command: &BridgeCommand) -> Result<(), CtlError> {
        let sink_command = match command {
            BridgeCommand::List => return self.list_bridges(),
            BridgeCommand::Set { name, remote, topics, username, password } => {
                let name = self.check_bridge_name(name)?;
                let bridge = SinkArgs::bridge(remote.clone(), topics.clone(), username.clone(), *password);
                return self.set_sink(&name, &bridge.to_entry(&name)?);
            }
            BridgeCommand::Show { name } => SinkCommand::Show { name: self.check_bridge_name(name)? },
            BridgeCommand::Remove { name } => SinkCommand::Remove { name: self.check_bridge_name(name)? },
            BridgeCommand::Test { name } => {
                SinkCommand::Test { name: self.check_bridge_name(name)?, topic: None, payload: None }
            }
            BridgeCommand::Pause { name } => SinkCommand::Pause { name: self.check_bridge_name(name)? },
            BridgeCommand::Resume { name } => SinkCommand::Resume { name: self.check_bridge_name(name)? },
        };
        self.run_sinks(&sink_command)
    }

    fn list_bridges(&self) -> Result<(), CtlError> {
        let mut bridges = Vec::new();
        self.visit_items("sinks", "", |json| {
            let sink: SinkSummary = self.parse(json)?;
            if sink.r#type == SinkKind::Bridge {
                self.print_json_or(json, || bridges.push(sink));
            }
            Ok(())
        })?;
        let mut columns = Vec::from(columns!(SinkSummary: name, status = |sink| sink_status(sink), url, topics));
        columns.extend(progress_columns());
        let table = TextTable::from_items(&bridges, &columns);
        self.print_table_or_hint(&table, "no bridges yet; `rollcall ctl bridges set --help` shows how to add one");
        Ok(())
    }

    /// Returns `name`, unless it is the name of another type of sink, which these commands must not touch.
    fn check_bridge_name(&self, name: &str) -> Result<String, CtlError> {
        match self.get_as::<SinkSummary>(&format!("sinks/{}", percent::encode(name))) {
            Ok(sink) if sink.r#type != SinkKind::Bridge => {
                Err(CtlError::NotABridge { name: name.to_owned(), sink_type: format_value(&sink.r#type) })
            }
            Ok(_) | Err(CtlError::Refused { status: 404, .. }) => Ok(name.to_owned()),
            Err(error) => Err(error),
        }
    }
}
