//! The `reload` command.

use serde_json::Value;

use super::client::AdminClient;
use super::error::CtlError;
use crate::terminal::format_value;

impl AdminClient<'_> {
    pub(super) fn reload(&self, all: bool) -> Result<(), CtlError> {
        if !all {
            self.print(&self.request_json("POST", "reload")?, print_reload_result);
            return Ok(());
        }
        let response = self.request_json("POST", "reload/all")?;
        let list = |field: &str| response[field].as_array().into_iter().flatten();
        self.print(&response, |_| {
            list("items").for_each(print_reload_result);
            list("missing_nodes").for_each(|node| println!("{} did not respond", format_value(node)));
        });
        let refused = list("items").filter(|item| item["error"].is_string()).map(|item| &item["node"]);
        let failed: Vec<String> = refused.chain(list("missing_nodes")).map(format_value).collect();
        if failed.is_empty() { Ok(()) } else { Err(CtlError::NotReloaded(failed.join(", "))) }
    }
}

/// Prints each key that a reload found changed, and whether the new value is in effect.
fn print_reload_result(changes: &Value) {
    // Earlier versions do not name themselves.
    let node = changes["node"].as_str().unwrap_or("the node");
    if let Some(error) = changes["error"].as_str() {
        return println!("{node} has refused its configuration: {error}");
    }
    println!("reloaded {node}");
    let results = [
        ("applied", "applied"),
        ("needs_restart", "applied after a restart"),
        ("only_seeds", "no effect: this applies only when a cluster is formed; use `rollcall ctl limits` instead"),
    ];
    let mut is_unchanged = true;
    for (list, result) in results {
        for key in changes[list].as_array().into_iter().flatten().filter_map(Value::as_str) {
            println!("{key}: {result}");
            is_unchanged = false;
        }
    }
    if is_unchanged {
        println!("nothing has changed");
    }
}
