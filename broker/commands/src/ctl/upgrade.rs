//! The commands that show and finalize an upgrade.

use clap::Subcommand;
use rollcall_api::cluster::{FinalizeResponse, PendingUpgradeView};
use rollcall_api::projections::RawUpgradeStatus;
use serde_json::json;

use super::client::AdminClient;
use super::error::CtlError;
use super::status::CLUSTER_PATH;
use crate::terminal::{format_time, format_value};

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
        let status: RawUpgradeStatus = self.parse(&response)?;
        self.print(&json!(status), |FinalizeResponse { level, upgrade }| {
            let pending = upgrade.as_ref().map(describe_pending_upgrade);
            println!("feature level {level}: {}", pending.as_deref().unwrap_or("no upgrade is pending"));
        })
    }
}

/// Says what an upgrade waits for.
pub(super) fn describe_pending_upgrade(upgrade: &PendingUpgradeView) -> String {
    let names = |nodes: &[String]| (!nodes.is_empty()).then(|| format_value(nodes));
    let condition = if upgrade.finalized {
        "is finalized, and begins once all nodes respond with this version".to_owned()
    } else if let Some(outdated) = names(&upgrade.outdated_nodes) {
        format!("waits for the upgrade of {outdated}")
    } else if let Some(time) = upgrade.finalizes_at {
        format!("waits until {}, or for `rollcall ctl upgrade finalize`", format_time(time))
    } else {
        "waits for `rollcall ctl upgrade finalize`".to_owned()
    };
    let offline =
        names(&upgrade.offline_nodes).map(|offline| format!("; start or remove {offline}")).unwrap_or_default();
    format!("level {} {condition}{offline}", upgrade.level)
}

#[cfg(test)]
mod tests {
    use rollcall_api::lenient::from_value;

    use super::*;

    #[test]
    fn description_says_what_the_upgrade_waits_for() {
        for (upgrade, expected) in [
            (json!({ "level": 19, "outdated_nodes": ["a", "b"] }), "level 19 waits for the upgrade of a, b"),
            (json!({ "level": 19, "outdated_nodes": [] }), "level 19 waits for `rollcall ctl upgrade finalize`"),
            (json!({ "level": 19, "finalizes_at": 1_800_000_000_000_u64 }), "level 19 waits until 2027-01-1"),
            (json!({ "level": 19, "finalized": true, "offline_nodes": ["a"] }), "this version; start or remove a"),
        ] {
            let description = describe_pending_upgrade(&from_value(&upgrade).unwrap());
            assert!(description.contains(expected), "{description}");
        }
    }
}
