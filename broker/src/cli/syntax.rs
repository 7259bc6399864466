//! Rules that apply to every command: alternative names of commands, and lenient spelling of values.
//!
//! They are applied to clap's whole command tree, so that a new command follows them without declaring anything.

use std::any::TypeId;

use clap::{Arg, Command};
use rollcall_commands::choice_parser::ChoiceParser;

/// The other names of commands, as the help of `ctl` promises them. An alias is left out where it is the name of a sibling.
const COMMAND_ALIASES: &[(&str, &[&str])] = &[
    ("list", &["ls"]),
    ("show", &["get"]),
    ("set", &["add", "create"]),
    ("add", &["create"]),
    ("remove", &["delete", "rm"]),
    ("delete", &["remove", "rm"]),
    ("authorities", &["authority"]),
    ("bindings", &["binding"]),
    ("block-rules", &["block-rule"]),
    ("bridges", &["bridge"]),
    ("certs", &["cert"]),
    ("clients", &["client"]),
    ("completions", &["completion"]),
    ("dead-letters", &["dead-letter"]),
    ("devices", &["device"]),
    ("events", &["event"]),
    ("groups", &["group"]),
    ("limits", &["limit"]),
    ("log", &["logs"]),
    ("messages", &["message"]),
    ("metrics", &["metric"]),
    ("packets", &["packet"]),
    ("policies", &["policy"]),
    ("products", &["product"]),
    ("reasons", &["reason"]),
    ("shared-groups", &["shared-group"]),
    ("sinks", &["sink"]),
    ("spaces", &["space"]),
    ("subscriptions", &["subscription"]),
    ("topics", &["topic"]),
    ("users", &["user"]),
];

/// Applies the rules to a command and to all commands below it.
pub(crate) fn apply(command: Command) -> Command {
    let names: Vec<String> = command.get_subcommands().map(|sub| sub.get_name().to_owned()).collect();
    command.mut_args(accept_any_spelling).mut_subcommands(|subcommand| {
        let aliases = unused_aliases(subcommand.get_name(), &names);
        apply(subcommand.aliases(aliases))
    })
}

fn unused_aliases(command: &str, used: &[String]) -> Vec<&'static str> {
    let aliases = COMMAND_ALIASES.iter().filter(|(name, _)| *name == command).flat_map(|(_, aliases)| *aliases);
    aliases.copied().filter(|alias| !used.iter().any(|name| name == alias)).collect()
}

/// Makes an argument with a fixed list of values ignore their case, and for strings also their separators.
fn accept_any_spelling(arg: Arg) -> Arg {
    let choices = arg.get_possible_values();
    if choices.is_empty() || !arg.get_action().takes_values() {
        arg
    } else if arg.get_value_parser().type_id() == TypeId::of::<String>() {
        arg.value_parser(ChoiceParser(choices))
    } else {
        arg.ignore_case(true)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the parsed command in its debug format.
    fn parse(line: &str) -> Result<String, clap::Error> {
        let words: Vec<_> = ["rollcall"].into_iter().chain(line.split(' ')).map(Into::into).collect();
        crate::cli::parse(&words).map(|cli| format!("{cli:?}"))
    }

    #[test]
    fn other_spellings_mean_the_same() {
        for (typed, canonical) in [
            ("ctl users", "ctl users list"),
            ("ctl user ls --json", "ctl users list --json"),
            ("ctl users add ann", "ctl users set ann"),
            ("ctl users create ann", "ctl users set ann"),
            ("ctl users get ann", "ctl users show ann"),
            ("ctl users delete ann", "ctl users remove ann"),
            ("ctl users rm list", "ctl users remove list"),
            ("ctl client group rm pumps", "ctl clients groups remove pumps"),
            ("ctl presence groups", "ctl presence groups list"),
            ("ctl shared-group rm workers", "ctl shared-groups delete workers"),
            ("ctl device create p d", "ctl devices add p d"),
            ("ctl node logs node-0 --level WARNING", "ctl node log node-0 --level warn"),
            ("ctl sessions --online", "ctl sessions --online true"),
            ("ctl sessions ls --online --username ann", "ctl sessions list --online=true --username ann"),
            ("ctl presence --online true", "ctl presence --online"),
            ("ctl events --reason TCP-closed", "ctl events --reason tcp_closed"),
            ("ctl event --event client_connected --last 1", "ctl events --event client.connected --last 1"),
            ("ctl subscription --client a", "ctl subscriptions --client-id a"),
            ("ctl top client --by messages-out", "ctl top clients --by messages_out"),
            ("ctl access check a publish t", "ctl access check a pub t"),
            (
                "ctl policy add p --effect Allow --action publish,subscribe --retain --anonymous",
                "ctl policies set p --effect allow --action pub,sub --retain true --anonymous true",
            ),
            (
                "ctl shared-groups add w --filter a --strategy round-robin",
                "ctl shared-groups set w --filter a --strategy round_robin",
            ),
            ("ctl block-rule add b --ip ::1 --duration 1h", "ctl block-rules set b --ip ::1 --lasts 1h"),
            ("ctl ota devices c --state notified", "ctl ota devices c --state told"),
            ("bench publish --shape Fan_In", "bench publish --shape fan-in"),
            ("cert ls --dir a", "certs list --folder a"),
        ] {
            assert_eq!(parse(typed).expect(typed), parse(canonical).expect(canonical), "{typed}");
        }
    }

    #[test]
    fn unknown_value_is_a_usage_error_with_a_suggestion() {
        for (line, suggestion) in [
            ("ctl events --reason takenover", "takeovered"),
            ("ctl presence --reason takenover", "takeovered"),
            ("ctl events --event client.disconected", "client.disconnected"),
            ("ctl top clients --by droped", "dropped"),
            ("ctl top topics --by byts", "bytes"),
            ("ctl policies set p --effect alow --action pub", "allow"),
        ] {
            let error = parse(line).expect_err(line);
            assert_eq!(error.exit_code(), 2, "{line}");
            assert!(error.to_string().contains(&format!("a similar value exists: '{suggestion}'")), "{error}");
        }
    }

    #[test]
    fn every_alias_is_of_an_existing_command() {
        let mut pending = vec![crate::cli::command()];
        let mut names = Vec::new();
        while let Some(command) = pending.pop() {
            names.push(command.get_name().to_owned());
            pending.extend(command.get_subcommands().cloned());
        }
        for (name, _) in COMMAND_ALIASES {
            assert!(names.iter().any(|existing| existing == name), "{name}");
        }
    }
}
