//! A string type for the tokens, keys and passwords in the configuration.

use serde::Deserialize;

/// A string whose `Debug` output is redacted, so that it cannot end up in a log by accident.
#[derive(Clone, PartialEq, Eq, Deserialize)]
pub struct SecretString(String);

impl std::fmt::Debug for SecretString {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("…")
    }
}

impl std::ops::Deref for SecretString {
    type Target = str;

    fn deref(&self) -> &str {
        &self.0
    }
}

impl From<&str> for SecretString {
    fn from(text: &str) -> Self {
        SecretString(text.to_owned())
    }
}
