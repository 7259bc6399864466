//! The types of configuration keys, and which values they allow.

use std::{net::SocketAddr, time::Duration};

use rollcall_outbound::{SecretUrl, web};
use rollcall_util::addresses::Addresses;
use toml::Value;

use super::{
    grace::KeepAliveGrace,
    units::{format_duration, format_size, parse_duration, parse_size},
};

/// A value before it is checked. In a file it has a type; from the environment or `--set` it is always text.
#[derive(Clone, Debug, PartialEq)]
pub enum Raw {
    Text(String),
    Integer(i64),
    Bool(bool),
    List(Vec<Raw>),
    /// The source text of a type that no key has: a float or a date.
    Other(String),
}

/// The type of a key, with its range.
#[derive(Clone, Copy, Debug)]
pub enum Kind {
    /// 1 to 64 of `a-z A-Z 0-9 . _ -`.
    Name,
    /// The same, or empty, which means not set.
    OptionalName,
    Path,
    /// Text that is never printed; empty means not set.
    Secret,
    /// A secret for another system, which may have spaces and any letters.
    Password,
    /// An IP address and a port to listen on.
    Bind,
    /// The same, or empty, which means not set.
    OptionalBind,
    /// `host:port`, the host a name or an IP address; empty means not set.
    OptionalAddress,
    /// A list of `host:port`.
    Addresses,
    Bool,
    /// The same, or empty, which means not set.
    OptionalBool,
    Integer {
        min: u64,
        max: u64,
    },
    /// A whole number, or `"unlimited"`.
    Limit {
        min: u64,
    },
    /// A size, or `"unlimited"`.
    SizeLimit {
        min: u64,
        max: u64,
    },
    /// In milliseconds.
    Duration {
        min: u64,
        max: u64,
    },
    /// A duration, or `"unlimited"`.
    DurationLimit {
        min: u64,
        max: u64,
    },
    /// A list of durations, in milliseconds.
    Durations {
        min: u64,
        max: u64,
    },
    /// In bytes.
    Size {
        min: u64,
        max: u64,
    },
    Choice(&'static [&'static str]),
    /// A list of some of these words. Their order matters.
    Choices(&'static [&'static str]),
    /// Printable text; empty means not set.
    OptionalText,
    /// A list of printable texts.
    Texts,
    /// Empty means not set.
    OptionalUrl,
    /// A file; empty means not set.
    OptionalPath,
    /// The path of a URL, or `*` for any.
    UrlPath,
    /// A list of IP addresses and networks.
    Networks,
    Grace,
}

/// Shown in place of a secret.
pub const REDACTED: &str = "<redacted>";

/// The key does not allow this value.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct Refused;

impl Kind {
    /// The value in its canonical form; `None` if it means that the key is not set.
    ///
    /// # Errors
    /// If the value has the wrong type, or is out of range.
    pub fn check(self, raw: &Raw) -> Result<Option<Value>, Refused> {
        let text = raw.as_text();
        match self {
            Kind::Name => string_if(text, is_name),
            Kind::OptionalName => optional(text, is_name),
            Kind::Path => string_if(text, |t| !t.is_empty() && !t.contains('\0')),
            // Earlier versions of `rollcall config` printed this in place of secrets. Copied into a file, it would be a
            // token that everybody knows.
            Kind::Secret => optional(text, |t| t != REDACTED && t.bytes().all(|b| b.is_ascii_graphic())),
            Kind::Password => optional(text, |t| t != REDACTED && !t.contains(char::is_control)),
            Kind::Bind => string_if(text, |t| t.parse::<SocketAddr>().is_ok()),
            Kind::OptionalBind => optional(text, |t| t.parse::<SocketAddr>().is_ok()),
            Kind::OptionalAddress => optional(text, is_address),
            Kind::Addresses => list(raw, is_address).map(Some),
            Kind::OptionalBool if text == Some("") => Ok(None),
            Kind::Bool | Kind::OptionalBool => match (raw, text) {
                (Raw::Bool(value), _) => Ok(Some(Value::Boolean(*value))),
                (_, Some("true")) => Ok(Some(Value::Boolean(true))),
                (_, Some("false")) => Ok(Some(Value::Boolean(false))),
                _ => Err(Refused),
            },
            Kind::Integer { min, max } => integer(raw, min, max).map(Some),
            Kind::Limit { .. } | Kind::SizeLimit { .. } | Kind::DurationLimit { .. } if text == Some("unlimited") => {
                Ok(None)
            }
            Kind::Limit { min } => integer(raw, min, i64::MAX.unsigned_abs()).map(Some),
            Kind::Duration { min, max } | Kind::DurationLimit { min, max } => {
                string_if(text, |t| is_duration(t, min, max))
            }
            Kind::Durations { min, max } => {
                let several = list(raw, |t| is_duration(t, min, max))?;
                if several.as_array().is_some_and(Vec::is_empty) { Err(Refused) } else { Ok(Some(several)) }
            }
            Kind::Size { min, max } | Kind::SizeLimit { min, max } => {
                string_if(text, |t| parse_size(t).is_some_and(|s| (min..=max).contains(&s)))
            }
            Kind::Choice(words) => string_if(text, |t| words.contains(&t)),
            Kind::Choices(words) => list(raw, |t| words.contains(&t)).map(Some),
            Kind::OptionalText => optional(text, |t| !t.chars().any(char::is_control)),
            Kind::Texts => list(raw, |t| !t.is_empty() && !t.chars().any(char::is_control)).map(Some),
            Kind::OptionalUrl => optional(text, web::is_url),
            Kind::OptionalPath => optional(text, |t| !t.contains('\0')),
            Kind::UrlPath => string_if(text, |t| t == "*" || t.starts_with('/') && t.bytes().all(is_url_path)),
            Kind::Networks => list(raw, is_network).map(Some),
            Kind::Grace => string_if(text, |t| t.parse::<KeepAliveGrace>().is_ok()),
        }
    }

    /// The text as it may be shown, if it is a URL with secrets. Some keys for text take URLs, too.
    pub(super) fn redacted_url(self, text: &str) -> Option<String> {
        let is_url = matches!(self, Kind::OptionalUrl) || (matches!(self, Kind::OptionalText) && text.contains("://"));
        let url = SecretUrl::from(text);
        (is_url && url.has_secrets()).then(|| url.to_string())
    }

    /// The allowed values, for error messages and the reference.
    pub fn allowed(self) -> String {
        match self {
            Kind::Name => "1 to 64 of the characters a-z A-Z 0-9 . _ -".into(),
            Kind::OptionalName => "1 to 64 of the characters a-z A-Z 0-9 . _ -; empty: not set".into(),
            Kind::Path => "a path".into(),
            Kind::Secret => format!("printable ASCII without spaces, but not {REDACTED}; empty: not set"),
            Kind::Password => format!("printable text, but not {REDACTED}; empty: not set"),
            Kind::Bind => "an IP address and a port, as 127.0.0.1:1883 or [::]:1883".into(),
            Kind::OptionalBind => "an IP address and a port, as 127.0.0.1:8443; empty: not set".into(),
            Kind::OptionalAddress => "host:port; empty: not set".into(),
            Kind::Addresses => "a list of host:port (text: separated by commas)".into(),
            Kind::Bool => "true or false".into(),
            Kind::OptionalBool => "true or false; empty: not set".into(),
            Kind::Integer { min, max } => format!("a whole number from {min} to {max}"),
            Kind::Limit { min } => format!("a whole number from {min}, or \"unlimited\""),
            Kind::Duration { min, max } => format!(
                "a duration from {} to {} (units: ms, s, m, h, d)",
                format_duration(Duration::from_millis(min)),
                format_duration(Duration::from_millis(max))
            ),
            Kind::DurationLimit { min, .. } => format!(
                "a duration from {} (units: ms, s, m, h, d), or \"unlimited\"",
                format_duration(Duration::from_millis(min))
            ),
            Kind::Durations { min, max } => format!(
                "a list of durations from {} to {} (units: ms, s, m, h, d; text: separated by commas)",
                format_duration(Duration::from_millis(min)),
                format_duration(Duration::from_millis(max))
            ),
            Kind::Size { min, max } => {
                format!("a size from {} to {} (units: B, KiB, MiB, GiB)", format_size(min), format_size(max))
            }
            Kind::SizeLimit { min, .. } => {
                format!("a size from {} (units: B, KiB, MiB, GiB), or \"unlimited\"", format_size(min))
            }
            Kind::Choice(words) => words.join(" or "),
            Kind::Choices(words) => format!("a list of {} (text: separated by commas)", words.join(", ")),
            Kind::OptionalText => "printable text; empty: not set".into(),
            Kind::Texts => "a list of printable texts (text: separated by commas)".into(),
            Kind::OptionalUrl => "a URL that begins with https:// or http://; empty: not set".into(),
            Kind::OptionalPath => "a path; empty: not set".into(),
            Kind::UrlPath => "the path of a URL, as /mqtt, or * for any".into(),
            Kind::Networks => {
                "a list of IP addresses, networks and patterns, as 10.0.0.0/8 or 10.0.* (text: separated by commas)"
                    .into()
            }
            Kind::Grace => "a factor from 1x to 10x as \"1.5x\", or an addition as \"+5s\"".into(),
        }
    }

    /// One word for the reference table.
    pub fn name(self) -> &'static str {
        match self {
            Kind::Name
            | Kind::OptionalName
            | Kind::OptionalText
            | Kind::Path
            | Kind::OptionalPath
            | Kind::OptionalUrl
            | Kind::UrlPath => "text",
            Kind::Networks => "networks",
            Kind::Texts => "texts",
            Kind::Secret | Kind::Password => "secret",
            Kind::Bind | Kind::OptionalBind | Kind::OptionalAddress => "address",
            Kind::Addresses => "addresses",
            Kind::Bool | Kind::OptionalBool => "boolean",
            Kind::Integer { .. } | Kind::Limit { .. } => "number",
            Kind::Duration { .. } | Kind::DurationLimit { .. } => "duration",
            Kind::Durations { .. } => "durations",
            Kind::Size { .. } | Kind::SizeLimit { .. } => "size",
            Kind::Choice(_) => "word",
            Kind::Choices(_) => "words",
            Kind::Grace => "grace",
        }
    }

    /// How "not set" is written for this key; `None` for a key that always has a value.
    pub fn unset(self) -> Option<&'static str> {
        match self {
            Kind::Secret
            | Kind::Password
            | Kind::OptionalName
            | Kind::OptionalBool
            | Kind::OptionalText
            | Kind::OptionalBind
            | Kind::OptionalAddress
            | Kind::OptionalUrl
            | Kind::OptionalPath => Some(""),
            Kind::Limit { .. } | Kind::SizeLimit { .. } | Kind::DurationLimit { .. } => Some("unlimited"),
            Kind::Name
            | Kind::Path
            | Kind::Bind
            | Kind::Addresses
            | Kind::Bool
            | Kind::Integer { .. }
            | Kind::Duration { .. }
            | Kind::Durations { .. }
            | Kind::Size { .. }
            | Kind::Choice(_)
            | Kind::Choices(_)
            | Kind::UrlPath
            | Kind::Networks
            | Kind::Texts
            | Kind::Grace => None,
        }
    }
}

impl Raw {
    pub(super) fn as_text(&self) -> Option<&str> {
        match self {
            Raw::Text(text) => Some(text),
            Raw::Integer(_) | Raw::Bool(_) | Raw::List(_) | Raw::Other(_) => None,
        }
    }
}

impl std::fmt::Display for Raw {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Raw::Text(text) => write!(f, "\"{text}\""),
            Raw::Integer(number) => write!(f, "{number}"),
            Raw::Bool(value) => write!(f, "{value}"),
            Raw::List(items) => {
                let items: Vec<_> = items.iter().map(ToString::to_string).collect();
                write!(f, "[{}]", items.join(", "))
            }
            Raw::Other(source) => f.write_str(source),
        }
    }
}

fn string_if(text: Option<&str>, allowed: impl Fn(&str) -> bool) -> Result<Option<Value>, Refused> {
    text.filter(|t| allowed(t)).map(|t| Some(Value::String(t.to_owned()))).ok_or(Refused)
}

fn optional(text: Option<&str>, allowed: impl Fn(&str) -> bool) -> Result<Option<Value>, Refused> {
    if text == Some("") { Ok(None) } else { string_if(text, allowed) }
}

fn integer(raw: &Raw, min: u64, max: u64) -> Result<Value, Refused> {
    let number = match raw {
        Raw::Integer(number) => *number,
        Raw::Text(text) => text.parse().map_err(|_| Refused)?,
        Raw::Bool(_) | Raw::List(_) | Raw::Other(_) => return Err(Refused),
    };
    let in_range = u64::try_from(number).is_ok_and(|n| (min..=max).contains(&n));
    if in_range { Ok(Value::Integer(number)) } else { Err(Refused) }
}

fn list(raw: &Raw, is_allowed: impl Fn(&str) -> bool) -> Result<Value, Refused> {
    let items: Vec<&str> = match raw {
        Raw::Text(text) if text.starts_with('[') && text.ends_with(']') => {
            // Written as in a TOML file. No item contains quotes, so they can simply be removed.
            let inner = text.trim_start_matches('[').trim_end_matches(']');
            inner.split(',').map(|item| item.trim().trim_matches('"')).filter(|item| !item.is_empty()).collect()
        }
        Raw::Text(text) => text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect(),
        Raw::List(items) => items.iter().map(|i| i.as_text().ok_or(Refused)).collect::<Result<_, _>>()?,
        Raw::Integer(_) | Raw::Bool(_) | Raw::Other(_) => return Err(Refused),
    };
    if !items.iter().all(|item| is_allowed(item)) {
        return Err(Refused);
    }
    Ok(Value::Array(items.into_iter().map(|item| Value::String(item.to_owned())).collect()))
}

fn is_duration(text: &str, min: u64, max: u64) -> bool {
    parse_duration(text).is_some_and(|d| (u128::from(min)..=u128::from(max)).contains(&d.as_millis()))
}

pub fn is_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

fn is_network(text: &str) -> bool {
    Addresses::from(text.to_owned()).check().is_ok()
}

fn is_url_path(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/-._~!$&'()*+,;=:@%".contains(&byte)
}

fn is_address(text: &str) -> bool {
    if text.parse::<SocketAddr>().is_ok() {
        return true;
    }
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    let host_is_name =
        (1..=253).contains(&host.len()) && host.bytes().all(|b| b.is_ascii_alphanumeric() || b".-_".contains(&b));
    host_is_name && port.parse::<u16>().is_ok_and(|p| p > 0)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn text(value: &str) -> Raw {
        Raw::Text(value.into())
    }

    #[test]
    fn addresses_come_as_a_list_or_as_text_with_commas_or_as_a_list_in_text() {
        let from_text = Kind::Addresses.check(&text("a.example:7400, 127.0.0.1:7401,[::1]:7402"));
        let from_list =
            Kind::Addresses.check(&Raw::List(vec![text("a.example:7400"), text("127.0.0.1:7401"), text("[::1]:7402")]));
        assert_eq!(from_text, from_list);
        assert!(from_text.is_ok());
        let in_text = Kind::Addresses.check(&text(r#"["a.example:7400", "127.0.0.1:7401","[::1]:7402"]"#));
        assert_eq!(from_text, in_text);
        assert_eq!(Kind::Addresses.check(&text("")), Ok(Some(Value::Array(vec![]))));
        for wrong in ["a", "a:", ":7400", "a:0", "a:99999", "a b:1"] {
            assert_eq!(Kind::Addresses.check(&text(wrong)), Err(Refused), "{wrong}");
        }
    }

    #[test]
    fn networks_are_addresses_alone_or_with_a_length() {
        assert!(Kind::Networks.check(&text("10.0.0.0/8, 192.0.2.1,2001:db8::/32")).is_ok());
        assert!(Kind::Networks.check(&text("")).is_ok());
        for wrong in ["10.0.0.0/33", "example.org", "10.0.0.0/8;"] {
            assert_eq!(Kind::Networks.check(&text(wrong)), Err(Refused), "{wrong}");
        }
    }

    #[test]
    fn ranges_include_both_ends() {
        let kind = Kind::Integer { min: 1, max: 10 };
        for (value, ok) in [(0, false), (1, true), (10, true), (11, false), (-1, false)] {
            assert_eq!(kind.check(&Raw::Integer(value)).is_ok(), ok, "{value}");
            assert_eq!(kind.check(&text(&value.to_string())).is_ok(), ok, "{value}");
        }
        let kind = Kind::Duration { min: 100, max: 2_000 };
        for (value, ok) in [("99ms", false), ("100ms", true), ("2s", true), ("2001ms", false), ("2", false)] {
            assert_eq!(kind.check(&text(value)).is_ok(), ok, "{value}");
        }
    }

    #[test]
    fn unlimited_leaves_a_limit_unset() {
        assert_eq!(Kind::Limit { min: 0 }.check(&text("unlimited")), Ok(None));
        assert_eq!(Kind::Limit { min: 0 }.check(&Raw::Integer(0)), Ok(Some(Value::Integer(0))));
        assert_eq!(Kind::Limit { min: 0 }.check(&text("none")), Err(Refused));
    }
}
