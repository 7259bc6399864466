//! The help of `rollcall ctl`, which lists the commands in the groups of the live page's navigation.

use std::fmt::Write as _;

use clap::Command;
use clap::builder::StyledStr;

const COMMAND_GROUPS: [(&str, &[&str]); 7] = [
    ("Monitor", &["status", "top", "health", "activity", "events", "reasons", "metrics"]),
    ("Clients", &["sessions", "session", "presence", "subscriptions", "problems", "kick", "packets"]),
    ("Messages", &["publish", "messages", "retained", "delayed", "receipts", "shared-groups"]),
    ("Access", &["access", "tenants", "users", "policies", "block-rules", "clients", "certs", "authorities"]),
    ("Integrations", &["sinks", "bridges", "products", "devices", "ota", "openapi"]),
    ("Files", &["export", "diff", "apply"]),
    (
        "Cluster",
        &["nodes", "node", "drain", "rebalance", "shards", "limits", "reload", "upgrade", "wait", "change", "audit"],
    ),
];
const NAME_COLUMN_WIDTH: usize = 15;

const SPELLING_HELP: &str = "\
Singular and plural names both work, and so do list/ls, show/get, set/add/create
and remove/delete/rm. Without a verb, a command such as `users` lists.

Exit codes: 0 for success, 1 if the command failed, 2 for invalid arguments.";

/// Replaces the flat list of commands in the help of `ctl`, because clap cannot group subcommands.
pub fn group_commands_in_help(ctl: Command) -> Command {
    let heading = *ctl.get_styles().get_header();
    let literal = *ctl.get_styles().get_literal();
    let mut template = StyledStr::new();
    // Writing to a string cannot fail.
    let _ = writeln!(template, "{{about-with-newline}}\n{{usage-heading}} {{usage}}\n\n{heading}Commands:{heading:#}");
    for (title, names) in COMMAND_GROUPS {
        let _ = writeln!(template, " {heading}{title}{heading:#}");
        for command in names.iter().filter_map(|name| ctl.find_subcommand(name)) {
            let name = command.get_name();
            let about = command.get_about().map(ToString::to_string).unwrap_or_default();
            let _ = writeln!(template, "  {literal}{name:NAME_COLUMN_WIDTH$}{literal:#}{about}");
        }
        template.push_str("\n");
    }
    let _ = writeln!(template, "  {literal}{:NAME_COLUMN_WIDTH$}{literal:#}Print the help of a command\n", "help");
    let _ = write!(template, "{heading}Global options:{heading:#}\n{{options}}{{after-help}}");
    ctl.help_template(template).after_help(SPELLING_HELP)
}

#[cfg(test)]
mod tests {
    use clap::Args as _;

    use super::*;
    use crate::ctl::CtlOptions;

    #[test]
    fn every_command_is_listed_once_and_fits_80_columns() {
        let mut ctl = group_commands_in_help(CtlOptions::augment_args(Command::new("ctl"))).term_width(80);
        let help = ctl.render_help().to_string();
        for command in ctl.get_subcommands() {
            assert_eq!(help.matches(&format!("\n  {} ", command.get_name())).count(), 1, "{}", command.get_name());
        }
        assert!(help.lines().all(|line| line.chars().count() <= 80), "{help}");
    }
}
