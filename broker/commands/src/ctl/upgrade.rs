//! The commands that show and finalize an upgrade.

use clap::Subcommand;
use serde_json::{Value, json};

use super::client::AdminClient;
use super::error::CtlError;
use super::status::CLUSTER_PATH;
use crate::terminal::{format_field, format_value};

#[derive(Debug, Subcommand)]
pub(super) enum UpgradeCommand {
    /// Show what an upgrade waits for, and until when. This is the default
    Status,
    /// Turn on the new version's features and data format now. Afterwards you cannot roll back
    Finalize,
}

impl AdminClient<'_> {
    pub(super) fn run_upgrade(&self, command: Option<&UpgradeCommand>) -> Result<(), CtlError> {
        let response = match command {
            None | Some(UpgradeCommand::Status) => self.get(CLUSTER_PATH)?,
            Some(UpgradeCommand::Finalize) => self.request_json("POST", "upgrade/finalize")?,
        };
        let status = json!({ "level": response["level"], "upgrade": response["upgrade"] });
        self.print(&status, |status| {
            let pending = describe_pending_upgrade(&status["upgrade"]);
            println!("feature level {}: {}", status["level"], pending.as_deref().unwrap_or("no upgrade is pending"));
        });
        Ok(())
    }
}

/// Says what the `upgrade` of the cluster's status waits for, unless it is null.
pub(super) fn describe_pending_upgrade(upgrade: &Value) -> Option<String> {
    let level = upgrade["level"].as_u64()?;
    let names = |field: &str| upgrade[field].get(0).map(|_| format_value(&upgrade[field]));
    let condition = if upgrade["finalized"] == true {
        "is finalized, and begins once all nodes respond with this version".to_owned()
    } else if let Some(outdated) = names("outdated_nodes") {
        format!("waits for the upgrade of {outdated}")
    } else if upgrade["finalizes_at"].is_null() {
        "waits for `rollcall ctl upgrade finalize`".to_owned()
    } else {
        let time = format_field("finalizes_at", &upgrade["finalizes_at"]);
        format!("waits until {time}, or for `rollcall ctl upgrade finalize`")
    };
    let offline = names("offline_nodes").map(|offline| format!("; start or remove {offline}")).unwrap_or_default();
    Some(format!("level {level} {condition}{offline}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn description_says_what_the_upgrade_waits_for() {
        assert_eq!(describe_pending_upgrade(&Value::Null), None);
        for (upgrade, expected) in [
            (json!({ "level": 17, "outdated_nodes": ["a", "b"] }), "level 17 waits for the upgrade of a, b"),
            (json!({ "level": 17, "outdated_nodes": [] }), "level 17 waits for `rollcall ctl upgrade finalize`"),
            (json!({ "level": 17, "finalizes_at": 1_800_000_000_000_u64 }), "level 17 waits until 2027-01-1"),
            (json!({ "level": 17, "finalized": true, "offline_nodes": ["a"] }), "this version; start or remove a"),
        ] {
            let description = describe_pending_upgrade(&upgrade).unwrap();
            assert!(description.contains(expected), "{description}");
        }
    }
}
