//! The value types of configuration keys: validation, and descriptions for error messages and the reference.

use std::{net::SocketAddr, time::Duration};

use rollcall_outbound::{SecretUrl, web};
use rollcall_util::addresses::AddressMatcher;
use toml::Value;

use super::{
    keep_alive::KeepAliveGrace,
    units::{KIB, TIB, format_duration, format_size, parse_duration, parse_size},
};

/// A value before validation. Values from a file have a TOML type; those from the environment or `--set` are always
/// text.
#[derive(Clone, Debug, PartialEq)]
pub enum RawValue {
    Text(String),
    Integer(i64),
    Bool(bool),
    List(Vec<RawValue>),
    /// The source text of a value whose type no key has, such as a float or a date.
    Other(String),
}

/// The type of a key's value, with its allowed range.
#[derive(Clone, Copy, Debug)]
pub enum ValueType {
    /// 1 to 64 of `a-z A-Z 0-9 . _ -`.
    Name,
    /// A name, or empty for not set.
    OptionalName,
    Path,
    /// Text that is never printed; empty means not set.
    Secret,
    /// A secret for another system, which may have spaces and any letters.
    Password,
    /// An IP address and a port to listen on.
    Bind,
    /// An IP address and a port to listen on, or empty for not set.
    OptionalBind,
    /// `host:port`, the host a name or an IP address; empty means not set.
    OptionalAddress,
    /// A list of `host:port`.
    Addresses,
    Bool,
    /// A boolean, or empty for not set.
    OptionalBool,
    Integer {
        min: u64,
        max: u64,
    },
    /// A whole number within a range, or `"auto"`.
    AutoInteger {
        min: u64,
        max: u64,
    },
    /// A whole number, or `"unlimited"`.
    Limit {
        min: u64,
    },
    /// A size with a range in bytes, or `"unlimited"`.
    SizeLimit {
        min: u64,
        max: u64,
    },
    /// A duration with a range in milliseconds.
    Duration {
        min: u64,
        max: u64,
    },
    /// A duration with a range in milliseconds, or `"unlimited"`.
    DurationLimit {
        min: u64,
        max: u64,
    },
    /// A duration with a range in milliseconds, or `"never"`.
    DurationOrNever {
        min: u64,
        max: u64,
    },
    /// A non-empty list of durations, each with a range in milliseconds.
    Durations {
        min: u64,
        max: u64,
    },
    /// A size with a range in bytes.
    Size {
        min: u64,
        max: u64,
    },
    /// A size with a range in bytes, or `"auto"`.
    AutoSize {
        min: u64,
        max: u64,
    },
    /// One of these words.
    Choice(&'static [&'static str]),
    /// A list of some of these words. Their order matters.
    Choices(&'static [&'static str]),
    /// Printable text; empty means not set.
    OptionalText,
    /// Printable text with line breaks and tabs; empty means not set.
    OptionalLines,
    /// A list of printable texts.
    Texts,
    /// An HTTP or HTTPS URL; empty means not set.
    OptionalUrl,
    /// A file system path; empty means not set.
    OptionalPath,
    /// The path of a URL, or `*` for any.
    UrlPath,
    /// A list of IP addresses and networks.
    Networks,
    /// A [`KeepAliveGrace`].
    Grace,
}

/// The type of keys that limit connects or publishes per second: a number, or `unlimited`.
pub(super) const COUNT_RATE: ValueType = ValueType::Limit { min: 1 };
/// The type of keys that limit bytes per second: a size, or `unlimited`.
pub(super) const BYTE_RATE: ValueType = ValueType::SizeLimit { min: KIB, max: TIB };

/// Returns the type of a key that takes an integer in this inclusive range.
pub(super) const fn integer(min: u64, max: u64) -> ValueType {
    ValueType::Integer { min, max }
}

/// Returns the type of a key that takes a duration in this inclusive range.
pub(super) const fn duration(min_ms: u64, max_ms: u64) -> ValueType {
    ValueType::Duration { min: min_ms, max: max_ms }
}

/// Returns the type of a key that takes a size in this inclusive range.
pub(super) const fn size(min_bytes: u64, max_bytes: u64) -> ValueType {
    ValueType::Size { min: min_bytes, max: max_bytes }
}

/// Returns the type of a key that takes one of `words`.
pub(super) const fn choice(words: &'static [&'static str]) -> ValueType {
    ValueType::Choice(words)
}

/// Shown in place of a secret.
pub const REDACTED: &str = "<redacted>";

/// A value has the wrong type for its key, or is out of range.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct InvalidValue;

impl ValueType {
    /// Validates a value, and returns it as typed TOML, or `None` if it means "not set".
    ///
    /// # Errors
    /// Fails if the value has the wrong type, or is out of range.
    pub fn validate(self, raw: &RawValue) -> Result<Option<Value>, InvalidValue> {
        let text = raw.as_text();
        match self {
            ValueType::Name => string_if(text, is_valid_name),
            ValueType::OptionalName => optional_string_if(text, is_valid_name),
            ValueType::Path => string_if(text, |t| !t.is_empty() && !t.contains('\0')),
            // Earlier versions of `rollcall config` printed `REDACTED` in place of secrets. Copied into a file, it
            // would be a publicly known token.
            ValueType::Secret => optional_string_if(text, |t| t != REDACTED && t.bytes().all(|b| b.is_ascii_graphic())),
            ValueType::Password => optional_string_if(text, |t| t != REDACTED && !t.contains(char::is_control)),
            ValueType::Bind => string_if(text, |t| t.parse::<SocketAddr>().is_ok()),
            ValueType::OptionalBind => optional_string_if(text, |t| t.parse::<SocketAddr>().is_ok()),
            ValueType::OptionalAddress => optional_string_if(text, is_host_and_port),
            ValueType::Addresses => validate_list(raw, is_host_and_port).map(Some),
            ValueType::OptionalBool if text == Some("") => Ok(None),
            ValueType::Bool | ValueType::OptionalBool => match (raw, text) {
                (RawValue::Bool(value), _) => Ok(Some(Value::Boolean(*value))),
                (_, Some("true")) => Ok(Some(Value::Boolean(true))),
                (_, Some("false")) => Ok(Some(Value::Boolean(false))),
                _ => Err(InvalidValue),
            },
            ValueType::AutoInteger { .. } | ValueType::AutoSize { .. } if text == Some("auto") => Ok(None),
            ValueType::Integer { min, max } | ValueType::AutoInteger { min, max } => {
                validate_integer(raw, min, max).map(Some)
            }
            ValueType::Limit { .. } | ValueType::SizeLimit { .. } | ValueType::DurationLimit { .. }
                if text == Some("unlimited") =>
            {
                Ok(None)
            }
            ValueType::Limit { min } => validate_integer(raw, min, i64::MAX.unsigned_abs()).map(Some),
            ValueType::DurationOrNever { .. } if text == Some("never") => Ok(None),
            ValueType::Duration { min, max }
            | ValueType::DurationLimit { min, max }
            | ValueType::DurationOrNever { min, max } => string_if(text, |t| is_duration_in_range(t, min, max)),
            ValueType::Durations { min, max } => {
                let durations = validate_list(raw, |t| is_duration_in_range(t, min, max))?;
                if durations.as_array().is_some_and(Vec::is_empty) { Err(InvalidValue) } else { Ok(Some(durations)) }
            }
            ValueType::Size { min, max } | ValueType::AutoSize { min, max } | ValueType::SizeLimit { min, max } => {
                string_if(text, |t| parse_size(t).is_some_and(|s| (min..=max).contains(&s)))
            }
            ValueType::Choice(words) => string_if(text, |t| words.contains(&t)),
            ValueType::Choices(words) => validate_list(raw, |t| words.contains(&t)).map(Some),
            ValueType::OptionalText => optional_string_if(text, |t| !t.chars().any(char::is_control)),
            ValueType::OptionalLines => {
                optional_string_if(text, |t| t.chars().all(|c| !c.is_control() || c.is_ascii_whitespace()))
            }
            ValueType::Texts => validate_list(raw, |t| !t.is_empty() && !t.chars().any(char::is_control)).map(Some),
            ValueType::OptionalUrl => optional_string_if(text, web::is_url),
            ValueType::OptionalPath => optional_string_if(text, |t| !t.contains('\0')),
            ValueType::UrlPath => {
                string_if(text, |t| t == "*" || t.starts_with('/') && t.bytes().all(is_url_path_byte))
            }
            ValueType::Networks => validate_list(raw, is_network).map(Some),
            ValueType::Grace => string_if(text, |t| t.parse::<KeepAliveGrace>().is_ok()),
        }
    }

    /// Converts a validated value to the form from which serde reads its typed field: a size becomes its number of
    /// bytes, and a duration the serialized form of [`Duration`].
    pub(super) fn to_serde_value(self, value: &Value) -> Value {
        let converted = match (self, value) {
            (
                ValueType::Size { .. } | ValueType::AutoSize { .. } | ValueType::SizeLimit { .. },
                Value::String(text),
            ) => parse_size(text).and_then(|bytes| Value::try_from(bytes).ok()),
            (
                ValueType::Duration { .. }
                | ValueType::DurationLimit { .. }
                | ValueType::DurationOrNever { .. }
                | ValueType::Durations { .. },
                Value::String(text),
            ) => parse_duration(text).and_then(|duration| Value::try_from(duration).ok()),
            (_, Value::Array(items)) => {
                Some(Value::Array(items.iter().map(|item| self.to_serde_value(item)).collect()))
            }
            (_, _) => None,
        };
        converted.unwrap_or_else(|| value.clone())
    }

    /// Returns whether values of this type must never be displayed.
    pub(super) fn is_secret(self) -> bool {
        matches!(self, ValueType::Secret | ValueType::Password)
    }

    /// Returns `text` with its credentials hidden, if it is a URL that has any. Some text keys also accept URLs.
    pub(super) fn redacted_url(self, text: &str) -> Option<String> {
        let is_url =
            matches!(self, ValueType::OptionalUrl) || (matches!(self, ValueType::OptionalText) && text.contains("://"));
        let url = SecretUrl::from(text);
        (is_url && url.has_secrets()).then(|| url.to_string())
    }

    /// Describes the allowed values, for error messages and the JSON Schema.
    pub fn describe_allowed(self) -> String {
        match self {
            ValueType::Name => "1 to 64 of the characters a-z A-Z 0-9 . _ -".into(),
            ValueType::OptionalName => "1 to 64 of the characters a-z A-Z 0-9 . _ -; empty: not set".into(),
            ValueType::Path => "a path".into(),
            ValueType::Secret => format!("printable ASCII without spaces, but not {REDACTED}; empty: not set"),
            ValueType::Password => format!("printable text, but not {REDACTED}; empty: not set"),
            ValueType::Bind => "an IP address and a port, as 127.0.0.1:1883 or [::]:1883".into(),
            ValueType::OptionalBind => "an IP address and a port, as 127.0.0.1:8443; empty: not set".into(),
            ValueType::OptionalAddress => "host:port; empty: not set".into(),
            ValueType::Addresses => "a list of host:port (text: separated by commas)".into(),
            ValueType::Bool => "true or false".into(),
            ValueType::OptionalBool => "true or false; empty: not set".into(),
            ValueType::Integer { min, max } => format!("a whole number from {min} to {max}"),
            ValueType::AutoInteger { min, max } => format!("a whole number from {min} to {max}, or \"auto\""),
            ValueType::Limit { min } => format!("a whole number from {min}, or \"unlimited\""),
            ValueType::Duration { min, max } => format!(
                "a duration from {} to {} (units: ms, s, m, h, d)",
                format_duration(Duration::from_millis(min)),
                format_duration(Duration::from_millis(max))
            ),
            ValueType::DurationLimit { min, .. } => format!(
                "a duration from {} (units: ms, s, m, h, d), or \"unlimited\"",
                format_duration(Duration::from_millis(min))
            ),
            ValueType::DurationOrNever { min, max } => {
                format!("{}, or \"never\"", duration(min, max).describe_allowed())
            }
            ValueType::Durations { min, max } => format!(
                "a list of durations from {} to {} (units: ms, s, m, h, d; text: separated by commas)",
                format_duration(Duration::from_millis(min)),
                format_duration(Duration::from_millis(max))
            ),
            ValueType::Size { min, max } => {
                format!("a size from {} to {} (units: B, KiB, MiB, GiB)", format_size(min), format_size(max))
            }
            ValueType::SizeLimit { min, .. } => {
                format!("a size from {} (units: B, KiB, MiB, GiB), or \"unlimited\"", format_size(min))
            }
            ValueType::AutoSize { min, max } => format!("{}, or \"auto\"", size(min, max).describe_allowed()),
            ValueType::Choice(words) => words.join(" or "),
            ValueType::Choices(words) => format!("a list of {} (text: separated by commas)", words.join(", ")),
            ValueType::OptionalText => "printable text; empty: not set".into(),
            ValueType::OptionalLines => "printable text on one or more lines; empty: not set".into(),
            ValueType::Texts => "a list of printable texts (text: separated by commas)".into(),
            ValueType::OptionalUrl => "a URL that begins with https:// or http://; empty: not set".into(),
            ValueType::OptionalPath => "a path; empty: not set".into(),
            ValueType::UrlPath => "the path of a URL, as /mqtt, or * for any".into(),
            ValueType::Networks => {
                "a list of IP addresses, networks and patterns, as 10.0.0.0/8 or 10.0.* (text: separated by commas)"
                    .into()
            }
            ValueType::Grace => "a factor from 1x to 10x as \"1.5x\", or an addition as \"+5s\"".into(),
        }
    }

    /// Summarizes the allowed values in a few words, for the Markdown reference, whose introduction defines the terms.
    pub(super) fn summarize_allowed(self) -> String {
        let format_ms = |ms| format_duration(Duration::from_millis(ms));
        let quoted = |words: &[&str]| format!("`{}`", words.join("`, `"));
        match self {
            ValueType::Name | ValueType::OptionalName => "name".into(),
            ValueType::Path | ValueType::OptionalPath => "path".into(),
            ValueType::Secret => "secret".into(),
            ValueType::Password => "password".into(),
            ValueType::Bind | ValueType::OptionalBind => "IP:port".into(),
            ValueType::OptionalAddress => "host:port".into(),
            ValueType::Addresses => "list of host:port".into(),
            ValueType::Bool | ValueType::OptionalBool => "boolean".into(),
            ValueType::Integer { min, max } => format!("{min}–{max}"),
            ValueType::AutoInteger { min, max } => format!("{min}–{max}, `auto`"),
            ValueType::Limit { min } => format!("≥{min}, `unlimited`"),
            ValueType::Duration { min, max } => format!("{}–{}", format_ms(min), format_ms(max)),
            ValueType::DurationLimit { min, .. } => format!("≥{}, `unlimited`", format_ms(min)),
            ValueType::DurationOrNever { min, max } => format!("{}–{}, `never`", format_ms(min), format_ms(max)),
            ValueType::Durations { min, max } => format!("list of {}–{}", format_ms(min), format_ms(max)),
            ValueType::Size { min, max } => format!("{}–{}", format_size(min), format_size(max)),
            ValueType::SizeLimit { min, .. } => format!("≥{}, `unlimited`", format_size(min)),
            ValueType::AutoSize { min, max } => format!("{}–{}, `auto`", format_size(min), format_size(max)),
            ValueType::Choice(words) => quoted(words),
            ValueType::Choices(words) => format!("list of {}", quoted(words)),
            ValueType::OptionalText | ValueType::OptionalLines => "text".into(),
            ValueType::Texts => "list of text".into(),
            ValueType::OptionalUrl => "URL".into(),
            ValueType::UrlPath => "URL path".into(),
            ValueType::Networks => "list of networks".into(),
            ValueType::Grace => "`1x`–`10x`, or `+` and a duration".into(),
        }
    }

    /// Returns the text that means "not set" for this type, or `None` if a value is required.
    pub fn unset_literal(self) -> Option<&'static str> {
        match self {
            ValueType::Secret
            | ValueType::Password
            | ValueType::OptionalName
            | ValueType::OptionalBool
            | ValueType::OptionalText
            | ValueType::OptionalLines
            | ValueType::OptionalBind
            | ValueType::OptionalAddress
            | ValueType::OptionalUrl
            | ValueType::OptionalPath => Some(""),
            ValueType::AutoInteger { .. } | ValueType::AutoSize { .. } => Some("auto"),
            ValueType::DurationOrNever { .. } => Some("never"),
            ValueType::Limit { .. } | ValueType::SizeLimit { .. } | ValueType::DurationLimit { .. } => {
                Some("unlimited")
            }
            ValueType::Name
            | ValueType::Path
            | ValueType::Bind
            | ValueType::Addresses
            | ValueType::Bool
            | ValueType::Integer { .. }
            | ValueType::Duration { .. }
            | ValueType::Durations { .. }
            | ValueType::Size { .. }
            | ValueType::Choice(_)
            | ValueType::Choices(_)
            | ValueType::UrlPath
            | ValueType::Networks
            | ValueType::Texts
            | ValueType::Grace => None,
        }
    }
}

impl RawValue {
    pub(super) fn as_text(&self) -> Option<&str> {
        match self {
            RawValue::Text(text) => Some(text),
            RawValue::Integer(_) | RawValue::Bool(_) | RawValue::List(_) | RawValue::Other(_) => None,
        }
    }
}

impl std::fmt::Display for RawValue {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            RawValue::Text(text) => write!(f, "\"{text}\""),
            RawValue::Integer(number) => write!(f, "{number}"),
            RawValue::Bool(value) => write!(f, "{value}"),
            RawValue::List(items) => {
                let items: Vec<_> = items.iter().map(ToString::to_string).collect();
                write!(f, "[{}]", items.join(", "))
            }
            RawValue::Other(source) => f.write_str(source),
        }
    }
}

/// Returns `text` as a TOML string if there is one and `allowed` accepts it.
fn string_if(text: Option<&str>, allowed: impl Fn(&str) -> bool) -> Result<Option<Value>, InvalidValue> {
    text.filter(|t| allowed(t)).map(|t| Some(Value::String(t.to_owned()))).ok_or(InvalidValue)
}

/// Like [`string_if`], but empty text means "not set".
fn optional_string_if(text: Option<&str>, allowed: impl Fn(&str) -> bool) -> Result<Option<Value>, InvalidValue> {
    if text == Some("") { Ok(None) } else { string_if(text, allowed) }
}

fn validate_integer(raw: &RawValue, min: u64, max: u64) -> Result<Value, InvalidValue> {
    let number = match raw {
        RawValue::Integer(number) => *number,
        RawValue::Text(text) => text.parse().map_err(|_| InvalidValue)?,
        RawValue::Bool(_) | RawValue::List(_) | RawValue::Other(_) => return Err(InvalidValue),
    };
    let in_range = u64::try_from(number).is_ok_and(|n| (min..=max).contains(&n));
    if in_range { Ok(Value::Integer(number)) } else { Err(InvalidValue) }
}

fn validate_list(raw: &RawValue, is_allowed: impl Fn(&str) -> bool) -> Result<Value, InvalidValue> {
    let items: Vec<&str> = match raw {
        RawValue::Text(text) if text.starts_with('[') && text.ends_with(']') => {
            // Written as in a TOML file. Quotes around items are stripped; escapes and commas inside items are not
            // supported.
            let inner = text.trim_start_matches('[').trim_end_matches(']');
            inner.split(',').map(|item| item.trim().trim_matches('"')).filter(|item| !item.is_empty()).collect()
        }
        RawValue::Text(text) => text.split(',').map(str::trim).filter(|item| !item.is_empty()).collect(),
        RawValue::List(items) => items.iter().map(|i| i.as_text().ok_or(InvalidValue)).collect::<Result<_, _>>()?,
        RawValue::Integer(_) | RawValue::Bool(_) | RawValue::Other(_) => return Err(InvalidValue),
    };
    if !items.iter().all(|item| is_allowed(item)) {
        return Err(InvalidValue);
    }
    Ok(Value::Array(items.into_iter().map(|item| Value::String(item.to_owned())).collect()))
}

fn is_duration_in_range(text: &str, min: u64, max: u64) -> bool {
    parse_duration(text).is_some_and(|d| (u128::from(min)..=u128::from(max)).contains(&d.as_millis()))
}

/// Returns whether `text` consists of 1 to 64 of the characters `a-z A-Z 0-9 . _ -`.
pub fn is_valid_name(text: &str) -> bool {
    (1..=64).contains(&text.len()) && text.bytes().all(|b| b.is_ascii_alphanumeric() || b"._-".contains(&b))
}

fn is_network(text: &str) -> bool {
    AddressMatcher::from(text.to_owned()).validate().is_ok()
}

fn is_url_path_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || b"/-._~!$&'()*+,;=:@%".contains(&byte)
}

fn is_host_and_port(text: &str) -> bool {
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

    fn text(value: &str) -> RawValue {
        RawValue::Text(value.into())
    }

    #[test]
    fn addresses_parse_from_list_comma_separated_text_or_bracketed_text() {
        let from_text = ValueType::Addresses.validate(&text("a.example:7400, 127.0.0.1:7401,[::1]:7402"));
        let from_list = ValueType::Addresses.validate(&RawValue::List(vec![
            text("a.example:7400"),
            text("127.0.0.1:7401"),
            text("[::1]:7402"),
        ]));
        assert_eq!(from_text, from_list);
        assert!(from_text.is_ok());
        let in_text = ValueType::Addresses.validate(&text(r#"["a.example:7400", "127.0.0.1:7401","[::1]:7402"]"#));
        assert_eq!(from_text, in_text);
        assert_eq!(ValueType::Addresses.validate(&text("")), Ok(Some(Value::Array(vec![]))));
        for invalid in ["a", "a:", ":7400", "a:0", "a:99999", "a b:1"] {
            assert_eq!(ValueType::Addresses.validate(&text(invalid)), Err(InvalidValue), "{invalid}");
        }
    }

    #[test]
    fn networks_accept_addresses_with_optional_prefix_length() {
        assert!(ValueType::Networks.validate(&text("10.0.0.0/8, 192.0.2.1,2001:db8::/32")).is_ok());
        assert!(ValueType::Networks.validate(&text("")).is_ok());
        for invalid in ["10.0.0.0/33", "example.org", "10.0.0.0/8;"] {
            assert_eq!(ValueType::Networks.validate(&text(invalid)), Err(InvalidValue), "{invalid}");
        }
    }

    #[test]
    fn ranges_include_both_ends() {
        let kind = ValueType::Integer { min: 1, max: 10 };
        for (value, ok) in [(0, false), (1, true), (10, true), (11, false), (-1, false)] {
            assert_eq!(kind.validate(&RawValue::Integer(value)).is_ok(), ok, "{value}");
            assert_eq!(kind.validate(&text(&value.to_string())).is_ok(), ok, "{value}");
        }
        let kind = ValueType::Duration { min: 100, max: 2_000 };
        for (value, ok) in [("99ms", false), ("100ms", true), ("2s", true), ("2001ms", false), ("2", false)] {
            assert_eq!(kind.validate(&text(value)).is_ok(), ok, "{value}");
        }
    }

    #[test]
    fn unlimited_leaves_a_limit_unset() {
        assert_eq!(ValueType::Limit { min: 0 }.validate(&text("unlimited")), Ok(None));
        assert_eq!(ValueType::Limit { min: 0 }.validate(&RawValue::Integer(0)), Ok(Some(Value::Integer(0))));
        assert_eq!(ValueType::Limit { min: 0 }.validate(&text("none")), Err(InvalidValue));
    }
}
