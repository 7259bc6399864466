//! Reads unvalidated values from the configuration file, the environment and `--set`, in rising order of precedence.

use std::{
    collections::BTreeMap,
    fmt,
    path::{Path, PathBuf},
};

use rollcall_util::text;
use toml::{
    Spanned,
    de::{DeTable, DeValue},
};

use super::{error::ConfigError, value_type::RawValue};

/// Where the value of a key was set.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ValueOrigin {
    Default,
    /// A line of the configuration file, counted from 1.
    File {
        path: PathBuf,
        line: usize,
    },
    /// The environment variable with this name.
    Env(String),
    /// A `--set` argument.
    Set,
}

impl fmt::Display for ValueOrigin {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ValueOrigin::Default => f.write_str("default"),
            ValueOrigin::File { path, line } => write!(f, "{}:{line}", path.display()),
            ValueOrigin::Env(variable) => write!(f, "env {variable}"),
            ValueOrigin::Set => f.write_str("--set"),
        }
    }
}

/// The inputs from which a configuration is loaded.
#[derive(Clone, Debug, Default)]
pub struct ConfigSources {
    /// The path of the TOML file.
    pub file: Option<PathBuf>,
    /// Environment variables. Only those that begin with `ROLLCALL__` are used.
    pub env: BTreeMap<String, String>,
    /// `key=value` assignments. Later ones take precedence.
    pub set: Vec<String>,
}

/// A value that a source assigns to a key, before either is validated.
#[derive(Debug)]
pub struct Assignment {
    pub key: String,
    pub raw: RawValue,
    pub origin: ValueOrigin,
}

/// The prefix of the environment variables that set configuration keys.
pub const ENV_PREFIX: &str = "ROLLCALL__";

impl ConfigSources {
    /// Combines a command line's file and `--set` arguments with the environment of this process.
    pub fn from_process(file: Option<PathBuf>, set: Vec<String>) -> Self {
        // A value that is not UTF-8 is never valid. It is converted anyway, so that the error names the key.
        let env = std::env::vars_os()
            .map(|(name, value)| (name.to_string_lossy().into_owned(), value.to_string_lossy().into_owned()))
            .filter(|(name, _)| name.starts_with(ENV_PREFIX))
            .collect();
        Self { file, env, set }
    }

    /// Returns all assignments in rising order of precedence, and appends syntax and I/O errors to `errors`.
    pub fn read(&self, errors: &mut Vec<ConfigError>) -> Vec<Assignment> {
        let mut assignments = Vec::new();
        if let Some(path) = &self.file {
            match text::read(path) {
                Ok(text) => parse_toml_file(path, &text, &mut assignments, errors),
                Err(cause) => errors.push(ConfigError::ReadFile { path: path.clone(), cause }),
            }
        }
        for (variable, value) in &self.env {
            if let Some(key) = key_from_env_var(variable) {
                assignments.push(Assignment {
                    key,
                    raw: RawValue::Text(value.clone()),
                    origin: ValueOrigin::Env(variable.clone()),
                });
            }
        }
        for assignment in &self.set {
            match assignment.split_once('=') {
                Some((key, value)) => assignments.push(Assignment {
                    key: key.trim().to_owned(),
                    raw: RawValue::Text(value.to_owned()),
                    origin: ValueOrigin::Set,
                }),
                None => errors.push(ConfigError::SetWithoutValue(assignment.clone())),
            }
        }
        assignments
    }
}

/// Returns the key that an environment variable sets: `cluster.lease` for `ROLLCALL__CLUSTER__LEASE`.
pub fn key_from_env_var(variable: &str) -> Option<String> {
    Some(variable.strip_prefix(ENV_PREFIX)?.to_ascii_lowercase().replace("__", "."))
}

fn parse_toml_file(path: &Path, text: &str, assignments: &mut Vec<Assignment>, errors: &mut Vec<ConfigError>) {
    match DeTable::parse(text) {
        Ok(table) => TomlFlattener { path, text, assignments }.flatten("", table.get_ref()),
        Err(cause) => errors.push(ConfigError::InvalidToml { path: path.to_owned(), cause: Box::new(cause) }),
    }
}

/// Turns nested TOML tables into assignments with dotted keys and line numbers.
struct TomlFlattener<'a> {
    path: &'a Path,
    text: &'a str,
    assignments: &'a mut Vec<Assignment>,
}

impl TomlFlattener<'_> {
    fn flatten(&mut self, prefix: &str, table: &DeTable<'_>) {
        for (name, value) in table {
            let key =
                if prefix.is_empty() { name.get_ref().to_string() } else { format!("{prefix}.{}", name.get_ref()) };
            if let DeValue::Table(inner) = value.get_ref() {
                self.flatten(&key, inner);
            } else {
                let line = self.text[..name.span().start].bytes().filter(|b| *b == b'\n').count() + 1;
                let raw = self.raw_value(value);
                self.assignments.push(Assignment {
                    key,
                    raw,
                    origin: ValueOrigin::File { path: self.path.to_owned(), line },
                });
            }
        }
    }

    fn raw_value(&self, value: &Spanned<DeValue<'_>>) -> RawValue {
        match value.get_ref() {
            DeValue::String(text) => RawValue::Text(text.to_string()),
            DeValue::Boolean(value) => RawValue::Bool(*value),
            DeValue::Array(items) => RawValue::List(items.iter().map(|item| self.raw_value(item)).collect()),
            DeValue::Integer(number) => match i64::from_str_radix(number.as_str(), number.radix()) {
                Ok(number) => RawValue::Integer(number),
                Err(_) => self.unsupported_value(value),
            },
            DeValue::Float(_) | DeValue::Datetime(_) | DeValue::Table(_) => self.unsupported_value(value),
        }
    }

    fn unsupported_value(&self, value: &Spanned<DeValue<'_>>) -> RawValue {
        RawValue::Other(self.text[value.span()].to_owned())
    }
}
