//! The value of `listeners.NAME.keep_alive_grace`, which turns a client's keep alive into an idle timeout.

use std::{str::FromStr, time::Duration};

use serde::Deserialize;

use super::units::parse_duration;

/// How far a client may exceed its keep alive before it is disconnected.
///
/// `"1.5x"` is MQTT's rule [MQTT-3.1.2-22], and `"+5s"` is that of some device clouds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Deserialize)]
#[serde(try_from = "String")]
pub enum KeepAliveGrace {
    /// Multiplies the keep alive. The factor is in thousandths: 1,500 for `"1.5x"`.
    Factor(u32),
    /// Adds a fixed time to the keep alive.
    Plus(Duration),
}

/// Holds text that cannot be parsed as a [`KeepAliveGrace`].
#[derive(Debug, thiserror::Error)]
#[error("`{0}` is neither a factor from 1x to 10x as \"1.5x\" nor an addition as \"+5s\"")]
pub struct ParseGraceError(String);

impl KeepAliveGrace {
    /// Returns how long a client with this keep alive may be idle.
    pub fn idle_timeout(self, keep_alive: Duration) -> Duration {
        match self {
            KeepAliveGrace::Factor(thousandths) => keep_alive.saturating_mul(thousandths) / 1_000,
            KeepAliveGrace::Plus(addition) => keep_alive.saturating_add(addition),
        }
    }
}

impl FromStr for KeepAliveGrace {
    type Err = ParseGraceError;

    fn from_str(text: &str) -> Result<Self, ParseGraceError> {
        let invalid = || ParseGraceError(text.to_owned());
        if let Some(addition) = text.strip_prefix('+') {
            return parse_duration(addition).map(KeepAliveGrace::Plus).ok_or_else(invalid);
        }
        let factor: f64 = text.strip_suffix('x').and_then(|f| f.parse().ok()).ok_or_else(invalid)?;
        if !(1.0..=10.0).contains(&factor) {
            return Err(invalid());
        }
        // The check above makes sure that this fits.
        Ok(KeepAliveGrace::Factor((factor * 1_000.0).round() as u32))
    }
}

impl TryFrom<String> for KeepAliveGrace {
    type Error = ParseGraceError;

    fn try_from(text: String) -> Result<Self, ParseGraceError> {
        text.parse()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn factor_multiplies_and_offset_extends_keep_alive() {
        let minute = Duration::from_secs(60);
        let factor: KeepAliveGrace = "1.5x".parse().unwrap();
        assert_eq!(factor.idle_timeout(minute), Duration::from_secs(90));
        let plus: KeepAliveGrace = "+5s".parse().unwrap();
        assert_eq!(plus.idle_timeout(minute), Duration::from_secs(65));
    }

    #[test]
    fn invalid_or_out_of_range_grace_is_rejected() {
        for invalid in ["0.9x", "11x", "NaNx", "1.5", "x", "-5s", "+5", ""] {
            assert!(invalid.parse::<KeepAliveGrace>().is_err(), "{invalid}");
        }
    }
}
