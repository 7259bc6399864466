//! The form of an entry in the tables of `decisions`.

use super::convert::ConvertedValue;
use super::section::HoconSection;
use crate::import::report::ImportOutcome;

/// Converts an EMQX value, or returns `None` if it cannot be read.
pub type Converter = fn(&str) -> Option<ConvertedValue>;

/// What the import does with some of EMQX's settings. Several decisions may name the same setting.
pub struct Decision {
    /// Dotted paths, separated by spaces. `a.{b,c}` stands for `a.b a.c`. A path may name a whole section.
    patterns: &'static str,
    pub action: DecisionAction,
    /// The value with which EMQX behaves as Rollcall does by default, so that the action is not needed.
    neutral_value: Option<&'static str>,
    pub switch: Option<Switch>,
}

/// A flag that leaves a decision's settings without effect in EMQX if it is false.
#[derive(Clone, Copy)]
pub struct Switch {
    path: &'static str,
    is_on_by_default: bool,
}

impl Switch {
    pub const fn on_by_default(path: &'static str) -> Self {
        Self { path, is_on_by_default: true }
    }

    pub const fn off_by_default(path: &'static str) -> Self {
        Self { path, is_on_by_default: false }
    }

    /// Returns the flag from the first of `sections` that has it. An unreadable value counts as on.
    pub fn is_on<'a>(self, sections: impl IntoIterator<Item = &'a HoconSection>) -> bool {
        let section = sections.into_iter().find(|section| section.contains(self.path));
        section.map_or(self.is_on_by_default, |section| section.peek(self.path) != Some("false"))
    }
}

#[derive(Clone, Copy)]
pub enum DecisionAction {
    /// Sets Rollcall's `key`. If several settings map to one key, the first takes precedence.
    Map { key: &'static str, convert: Converter },
    /// Sets nothing, and reports the effect of that.
    Report { outcome: ImportOutcome, effect: &'static str },
    /// Lists the setting among those that only tune EMQX's implementation.
    Tuning,
}

impl Decision {
    const fn new(patterns: &'static str, action: DecisionAction) -> Self {
        Self { patterns, action, neutral_value: None, switch: None }
    }

    pub const fn map(patterns: &'static str, key: &'static str, convert: Converter) -> Self {
        Self::new(patterns, DecisionAction::Map { key, convert })
    }

    /// A limit or a check that is lost.
    pub const fn allows_more(patterns: &'static str, effect: &'static str) -> Self {
        Self::new(patterns, DecisionAction::Report { outcome: ImportOutcome::MorePermissive, effect })
    }

    /// A behaviour that Rollcall has in another form.
    pub const fn differs(patterns: &'static str, effect: &'static str) -> Self {
        Self::new(patterns, DecisionAction::Report { outcome: ImportOutcome::Different, effect })
    }

    /// A feature that is lost, and that restricts no client.
    pub const fn left_out(patterns: &'static str, effect: &'static str) -> Self {
        Self::new(patterns, DecisionAction::Report { outcome: ImportOutcome::Skipped, effect })
    }

    pub const fn tuning(patterns: &'static str) -> Self {
        Self::new(patterns, DecisionAction::Tuning)
    }

    /// Sets the neutral value. `0` also stands for zero with any unit.
    pub const fn unless(mut self, neutral_value: &'static str) -> Self {
        self.neutral_value = Some(neutral_value);
        self
    }

    pub const fn switched_by(mut self, switch: Switch) -> Self {
        self.switch = Some(switch);
        self
    }

    pub fn is_neutral(&self, value: &str) -> bool {
        match self.neutral_value {
            Some("0") => value.trim_end_matches(char::is_alphabetic) == "0",
            neutral_value => neutral_value == Some(value),
        }
    }

    /// Returns the paths of the settings, in the order of their precedence.
    pub fn paths(&self) -> Vec<String> {
        self.patterns.split_whitespace().flat_map(expand_braces).collect()
    }
}

fn expand_braces(pattern: &str) -> Vec<String> {
    let parts = pattern.split_once('{').and_then(|(before, rest)| Some((before, rest.split_once('}')?)));
    let Some((before, (names, after))) = parts else { return vec![pattern.to_owned()] };
    names.split(',').flat_map(|name| expand_braces(&format!("{before}{name}{after}"))).collect()
}
