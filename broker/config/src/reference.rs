//! The table of keys for people: the configuration in force as TOML, and the reference as Markdown.

use std::fmt::{self, Write};

use super::{
    limits::limits_reference,
    resolve::{EffectiveConfig, ResolvedSetting},
    table::{KeySpec, SECTIONS, keys},
    value_type::ValueType,
};

/// The configuration in force as TOML, each value with its origin. The program can read it again. Only the alternate
/// form (`{:#}`) contains secrets.
impl fmt::Display for EffectiveConfig {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut last = "";
        for (section, _) in SECTIONS {
            let of_section =
                |setting: &ResolvedSetting| setting.key.name.rsplit_once('.').is_some_and(|(of, _)| of == section);
            let found = self.settings.iter().filter(|(_, setting)| of_section(setting));
            for (name, setting) in found {
                let Some((table, leaf)) = name.rsplit_once('.') else { continue };
                if table != last {
                    writeln!(f, "{}[{table}]", if last.is_empty() { "" } else { "\n" })?;
                    last = table;
                }
                let is_left_out = setting.is_secret() && setting.value.is_some() && !f.alternate();
                let shown = if is_left_out { left_out(leaf) } else { shown(leaf, setting) };
                writeln!(f, "{shown:<44} # {}", setting.origin)?;
            }
        }
        Ok(())
    }
}

fn shown(leaf: &str, setting: &ResolvedSetting) -> String {
    match (&setting.value, setting.key.value_type) {
        (Some(value), _) => format!("{leaf} = {value}"),
        (None, kind) => format!("{leaf} = \"{}\"", kind.unset_literal().unwrap_or_default()),
    }
}

fn left_out(leaf: &str) -> String {
    format!("# {leaf} is set, and secret: see --secrets")
}

/// `docs/configuration.md`.
pub fn markdown_reference() -> String {
    let mut out = String::from(INTRODUCTION);
    for (section, about) in SECTIONS {
        let within = |key: &&KeySpec| key.name.rsplit_once('.').is_some_and(|(table, _)| table == section);
        // Writing to a String cannot fail.
        let _ =
            write!(out, "\n## `{section}`\n\n{about}\n\n| key | type | default | change | |\n|---|---|---|---|---|\n");
        for key in keys().filter(within) {
            let default = match (key.value_type, key.default) {
                (ValueType::Addresses, "") => "`[]`".to_owned(),
                (_, "") => "not set".to_owned(),
                (_, default) => format!("`{default}`"),
            };
            let about = format!("{} Allowed: {}.", key.description, key.value_type.describe_allowed());
            let kind = key.value_type.name();
            let change = key.reload_behavior.as_str();
            let _ = writeln!(out, "| `{}` | {kind} | {default} | {change} | {} |", key.name, about.replace('|', "\\|"));
        }
    }
    out + &limits_reference()
}

const INTRODUCTION: &str = "# Configuration

Generated from the table of keys in the program (`UPDATE=1 cargo test -p rollcall` writes it anew).

You can set a key in three places. A later one takes precedence over an earlier one, and each of them over the default:

1. in the TOML file that `rollcall serve --config FILE` names: `[cluster]`, `lease = \"7s\"`;
2. in the environment: `ROLLCALL__CLUSTER__LEASE=7s`;
3. on the command line: `--set cluster.lease=7s`.

If a key does not exist, a value is not allowed or values contradict each other, the program does not start. It names the key,
what is allowed, and the right key or value that is most similar. `rollcall config` prints all values that are in force, and where
each of them comes from.

The column *change* says when a running node uses a changed value: after its next *restart*; after a *reload* (SIGHUP, or
`rollcall ctl reload`), where values about connections are used for new connections; or never, because it is only changed *over
HTTP*. A reload first checks the whole configuration: if one value is wrong, nothing changes.

Durations are written as a whole number with `ms`, `s`, `m`, `h` or `d`, sizes as a whole number with `B`, `KiB`, `MiB` or `GiB`.
";
