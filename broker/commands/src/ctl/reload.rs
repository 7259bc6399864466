//! The `reload` command.

use rollcall_api::nodes::{ClusterReload, NodeReload};

use super::client::AdminClient;
use super::error::CtlError;
use crate::terminal::format_value;

impl AdminClient<'_> {
    pub(super) fn reload(&self, all: bool) -> Result<(), CtlError> {
        if !all {
            return self.print(&self.request_json("POST", "reload")?, |reload| print_reload_result(&reload));
        }
        let response = self.request_json("POST", "reload/all")?;
        let ClusterReload { items, missing_nodes } = self.parse(&response)?;
        self.print_json_or(&response, || {
            items.iter().for_each(print_reload_result);
            missing_nodes.iter().for_each(|node| println!("{} did not respond", format_value(node)));
        });
        let refused = items.iter().filter(|item| item.error.is_some()).map(|item| &item.node);
        let failed: Vec<_> = refused.chain(&missing_nodes).collect();
        if failed.is_empty() { Ok(()) } else { Err(CtlError::NotReloaded(format_value(&failed))) }
    }
}

/// Prints each key that a reload found changed, and whether the new value is in effect.
fn print_reload_result(NodeReload { node, changes, error }: &NodeReload) {
    if let Some(error) = error {
        return println!("{node} has refused its configuration: {error}");
    }
    println!("reloaded {node}");
    let results = [
        (&changes.applied, "applied"),
        (&changes.needs_restart, "applied after a restart"),
        (
            &changes.only_seeds,
            "no effect: this applies only when a cluster is formed; use `rollcall ctl limits` instead",
        ),
    ];
    let mut is_unchanged = true;
    for (keys, result) in results {
        for key in keys {
            println!("{key}: {result}");
            is_unchanged = false;
        }
    }
    if is_unchanged {
        println!("nothing has changed");
    }
}
