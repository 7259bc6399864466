//! The commands that list the shards, and change their number and replicas.

use std::time::Duration;

use clap::{ArgGroup, Args, Subcommand};
use serde_json::{Value, json};

use super::client::AdminClient;
use super::error::{ArgumentError, CtlError};
use crate::terminal::{TextTable, format_bytes, format_value};

const SHARDS_PATH: &str = "shards";
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long `--wait-for-nodes` waits.
const NODES_TIMEOUT: Duration = Duration::from_secs(600);

#[derive(Debug, Subcommand)]
pub(super) enum ShardCommand {
    /// List the shards with their sizes, rates and nodes. This is the default
    List,
    /// Split shards or change their replicas while the cluster serves, and show the progress
    Set(SetShardsArgs),
}

#[derive(Debug, Args)]
#[command(group = ArgGroup::new("change").required(true).multiple(true))]
pub(super) struct SetShardsArgs {
    /// The number of shards, or auto to follow the number of nodes. Shards cannot be merged again
    #[arg(long, value_name = "NUMBER", group = "change", value_parser = parse_count)]
    count: Option<ShardCount>,
    /// How many nodes store each shard: 1, 3, 5 or 7
    #[arg(long, value_name = "NUMBER", group = "change")]
    replicas: Option<u32>,
    /// First wait up to ten minutes until this many nodes are up
    #[arg(long, value_name = "NUMBER")]
    wait_for_nodes: Option<usize>,
    /// Return once the change has begun
    #[arg(long)]
    no_wait: bool,
}

#[derive(Debug, Clone, Copy)]
enum ShardCount {
    Automatic,
    Fixed(u32),
}

fn parse_count(text: &str) -> Result<ShardCount, ArgumentError> {
    if text == "auto" {
        return Ok(ShardCount::Automatic);
    }
    text.parse().map(ShardCount::Fixed).map_err(|_| ArgumentError::InvalidShardCount)
}

impl AdminClient<'_> {
    pub(super) fn run_shards(&self, command: Option<&ShardCommand>) -> Result<(), CtlError> {
        let shards = match command {
            None | Some(ShardCommand::List) => self.get(SHARDS_PATH)?,
            Some(ShardCommand::Set(args)) => self.change_shards(args)?,
        };
        self.print(&shards, |shards| self.print_shards(shards));
        Ok(())
    }

    fn change_shards(&self, args: &SetShardsArgs) -> Result<Value, CtlError> {
        if let Some(nodes) = args.wait_for_nodes {
            self.wait_until_ready(nodes, 1, NODES_TIMEOUT)?;
        }
        let mut change = json!({ "replicas": args.replicas });
        match args.count {
            Some(ShardCount::Automatic) => change["automatic"] = true.into(),
            Some(ShardCount::Fixed(count)) => change["count"] = count.into(),
            None => {}
        }
        let mut shards = self.read_json(SHARDS_PATH, self.send_json("PUT", SHARDS_PATH, &change)?)?;
        if args.replicas == Some(1) {
            eprintln!("warning: with one replica, a lost disk loses its messages, and a stopped node stops its shards");
        }
        let mut shown = String::new();
        while let Some(progress) = shards["progress"].as_str().filter(|_| !args.no_wait) {
            if progress != shown {
                eprintln!("{}", format_value(&shards["progress"]));
                progress.clone_into(&mut shown);
            }
            std::thread::sleep(POLL_INTERVAL);
            shards = self.get(SHARDS_PATH)?;
        }
        Ok(shards)
    }

    fn print_shards(&self, shards: &Value) {
        let mut table = TextTable::new(&["shard", "share", "size", "messages", "queues", "stored/s", "nodes"]);
        for shard in shards["items"].as_array().into_iter().flatten() {
            let mut row = vec![
                format_value(&shard["name"]),
                format!("{:.1}%", shard["share"].as_f64().unwrap_or_default() * 100.0),
                shard["bytes"].as_u64().map_or_else(|| format_value(&Value::Null), format_bytes),
            ];
            row.extend(["messages", "queues", "messages_per_second", "nodes"].map(|field| format_value(&shard[field])));
            table.push_row(row);
        }
        self.print_table(&table);
        let mode = if shards["automatic"] == true { "auto" } else { "fixed" };
        println!("\ncount: {} ({mode}), replicas: {}", shards["count"], shards["replicas"]);
        if !shards["progress"].is_null() {
            println!("in progress: {}", format_value(&shards["progress"]));
        }
    }
}
