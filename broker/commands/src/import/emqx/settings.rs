//! Applies the tables of `decisions` to each listener, each zone and the top level, in the order of their precedence.

use std::collections::{BTreeMap, BTreeSet};

use super::convert::ConvertedValue;
use super::decision::{Converter, Decision, DecisionAction, Switch};
use super::decisions::{IGNORED_IN_ZONE_DECISIONS, LISTENER_DECISIONS, NODE_DECISIONS, ZONE_DECISIONS};
use super::listeners::ImportedListener;
use super::section::HoconSection;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{MorePermissive, Skipped, Unchanged};

/// The start of a key that each listener has.
const ANY_LISTENER: &str = "listeners.*.";
/// Why a top-level setting has no effect in EMQX.
pub const OVERRIDDEN_REASON: &str = "the zone of every listener overrides it";

/// The listeners to which the settings of a section apply.
struct SettingScope<'a> {
    listeners: Vec<&'a str>,
    /// Whether the section applies to all clients, so that it can set the keys that listeners share.
    is_global: bool,
    level: SettingLevel<'a>,
}

/// Where a section stands in EMQX's configuration, with the sections that it inherits from or that override it.
enum SettingLevel<'a> {
    Listener,
    Zone {
        top_level: &'a HoconSection,
    },
    /// `zones` has the zone of each listener.
    Top {
        zones: Vec<HoconSection>,
    },
}

struct SettingsTranslator<'a> {
    plan: &'a mut ImportPlan,
    /// Rollcall's keys that have their final value, each with the EMQX setting that has decided it.
    decided_by: BTreeMap<String, String>,
}

/// Translates or reports everything that is left in `config` and in the options of `listeners`.
pub fn translate(mut config: HoconSection, listeners: &[ImportedListener], plan: &mut ImportPlan) {
    let mut translator = SettingsTranslator { plan, decided_by: BTreeMap::new() };
    for listener in listeners {
        let scope =
            SettingScope { listeners: vec![listener.name.as_str()], is_global: false, level: SettingLevel::Listener };
        translator.translate_section(listener.options.clone(), &[LISTENER_DECISIONS], &scope);
    }
    let zones = listeners.iter().map(|listener| config.peek_section(&format!("zones.{}", listener.zone))).collect();
    for (name, zone) in config.take_object("zones").into_children() {
        let members = listeners.iter().filter(|listener| listener.zone == name);
        let members: Vec<_> = members.map(|listener| listener.name.as_str()).collect();
        if !members.is_empty() {
            let level = SettingLevel::Zone { top_level: &config };
            let scope = SettingScope { is_global: members.len() == listeners.len(), listeners: members, level };
            translator.translate_section(zone, &[ZONE_DECISIONS, IGNORED_IN_ZONE_DECISIONS], &scope);
        } else if !zone.is_empty() {
            let subject = format!("{zone}: {}", zone.summarize_names());
            translator.plan.note(
                MorePermissive,
                subject,
                "no imported listener is in this zone, so none has its limits",
            );
        }
    }
    let all = listeners.iter().map(|listener| listener.name.as_str()).collect();
    let scope = SettingScope { listeners: all, is_global: true, level: SettingLevel::Top { zones } };
    translator.translate_section(config, &[ZONE_DECISIONS, NODE_DECISIONS], &scope);
}

impl SettingsTranslator<'_> {
    fn translate_section(&mut self, mut section: HoconSection, tables: &[&[Decision]], scope: &SettingScope<'_>) {
        self.remove_replaced_multiplier(&mut section);
        let mut neutral = BTreeSet::new();
        let mut reported = BTreeSet::new();
        let mut tuning = Vec::new();
        for decision in tables.iter().copied().flatten() {
            for path in decision.paths().into_iter().filter(|path| section.contains(path)) {
                let setting = section.peek_section(&path);
                // A mapped setting has its own rules of precedence, in `map`.
                if matches!(decision.action, DecisionAction::Report { .. }) && scope.level.is_overridden(&path) {
                    self.plan.note(Skipped, setting, OVERRIDDEN_REASON);
                    reported.insert(path);
                    continue;
                }
                let is_switched_off = decision.switch.is_some_and(|switch| !scope.level.is_on(switch, &section, &path));
                if is_switched_off || setting.as_text().is_some_and(|value| decision.is_neutral(value)) {
                    self.keep_default(&setting, decision.action, scope);
                    neutral.insert(path);
                    continue;
                }
                match decision.action {
                    DecisionAction::Map { key, convert } => self.map(&setting, key, convert, scope),
                    DecisionAction::Report { outcome, effect } => self.plan.note(outcome, setting.describe(), effect),
                    DecisionAction::Tuning => tuning.push(path.clone()),
                }
                reported.insert(path);
            }
        }
        let unchanged: Vec<_> = neutral.difference(&reported).map(String::as_str).collect();
        if !unchanged.is_empty() {
            self.plan.note(
                Unchanged,
                section.path("…"),
                format!("Rollcall behaves the same for {}", unchanged.join(", ")),
            );
        }
        if !tuning.is_empty() {
            self.plan.note(Skipped, section.path("…"), format!("these only tune EMQX: {}", tuning.join(", ")));
        }
        for path in neutral.union(&reported) {
            section.take_section(path);
        }
        for (subject, names) in section.into_remaining() {
            self.plan.note(MorePermissive, subject, format!("unknown to the import, so any limit is lost: {names}"));
        }
    }

    /// EMQX prefers the older `keepalive_backoff` while `keepalive_multiplier` has its default.
    fn remove_replaced_multiplier(&mut self, section: &mut HoconSection) {
        const MULTIPLIER_KEY: &str = "mqtt.keepalive_multiplier";
        const BACKOFF_KEY: &str = "mqtt.keepalive_backoff";
        if section.peek(MULTIPLIER_KEY).is_some_and(|value| value.parse::<f64>() == Ok(1.5))
            && section.contains(BACKOFF_KEY)
        {
            self.plan.note(Unchanged, section.take_section(MULTIPLIER_KEY), format!("{BACKOFF_KEY} takes precedence"));
        }
    }

    /// Keeps settings of lower precedence from changing a key for which `setting` asks for the default.
    fn keep_default(&mut self, setting: &HoconSection, action: DecisionAction, scope: &SettingScope<'_>) {
        let DecisionAction::Map { key, .. } = action else { return };
        // The rates of a zone and of a node apply together, so `infinity` in one place does not lift the other.
        if key.starts_with("node.") {
            return;
        }
        for target in scope.target_keys(key) {
            self.decided_by.entry(target).or_insert_with(|| setting.to_string());
        }
    }

    fn map(&mut self, setting: &HoconSection, key: &str, convert: Converter, scope: &SettingScope<'_>) {
        let Some(converted) = setting.as_text().and_then(convert) else {
            return self.plan.note(
                MorePermissive,
                setting,
                format!("its value cannot be read, so it does not set {key}"),
            );
        };
        if let Some(rate) = key.strip_prefix("node.").filter(|_| !scope.is_global) {
            return self.map_zone_rate(setting, rate, converted, scope);
        }
        let targets = scope.target_keys(key);
        if targets.is_empty() {
            let reason = if scope.is_global { "no listener is imported" } else { "it cannot differ between listeners" };
            return self.plan.note(MorePermissive, setting, format!("it does not set {key}, because {reason}"));
        }
        let (decided, open): (Vec<_>, Vec<_>) =
            targets.into_iter().partition(|target| self.decided_by.contains_key(target));
        if open.is_empty() {
            // Which of two rates EMQX enforces depends on its version, so the other one may have been in effect.
            let outcome = if key.ends_with("_rate") { MorePermissive } else { Skipped };
            return self.plan.note(outcome, setting, format!("{} takes precedence", self.decided_by[&decided[0]]));
        }
        if scope.is_global && decided.is_empty() {
            self.set(setting, key, &converted);
        } else {
            open.iter().for_each(|target| self.set(setting, target, &converted));
        }
        self.decided_by.extend(open.into_iter().map(|target| (target, setting.to_string())));
    }

    /// Gives the rate that the clients of a zone share to each of its listeners, unless that has one of its own.
    fn map_zone_rate(
        &mut self,
        setting: &HoconSection,
        rate: &str,
        mut converted: ConvertedValue,
        scope: &SettingScope<'_>,
    ) {
        if scope.listeners.len() > 1 {
            converted = converted.with_difference(MorePermissive, "for each listener, not for the zone as a whole");
        }
        for target in scope.target_keys(&format!("{ANY_LISTENER}{rate}")) {
            if self.plan.settings.contains_key(&target) {
                self.plan.note(MorePermissive, setting, format!("only the listener's own {target} applies"));
            } else {
                self.set(setting, &target, &converted);
            }
        }
    }

    fn set(&mut self, setting: &HoconSection, key: &str, converted: &ConvertedValue) {
        let difference = converted.differences.join("; ");
        if !self.plan.set_with_outcome(setting, key, converted.value.clone(), converted.outcome, &difference) {
            self.plan.note(
                MorePermissive,
                setting,
                format!("its value is not valid for {key}, which keeps its default"),
            );
        }
    }
}

impl SettingLevel<'_> {
    /// Returns whether the setting at `path` applies to no listener, because each one's zone has its own.
    fn is_overridden(&self, path: &str) -> bool {
        match self {
            SettingLevel::Listener | SettingLevel::Zone { .. } => false,
            SettingLevel::Top { zones } => {
                let is_zone_setting = ZONE_DECISIONS.iter().flat_map(Decision::paths).any(|known| known == path);
                is_zone_setting && !zones.is_empty() && zones.iter().all(|zone| zone.contains(path))
            }
        }
    }

    /// Returns whether `switch` is on for any listener to which the setting at `path` in `section` applies.
    fn is_on(&self, switch: Switch, section: &HoconSection, path: &str) -> bool {
        match self {
            SettingLevel::Listener => switch.is_on([section]),
            SettingLevel::Zone { top_level } => switch.is_on([section, *top_level]),
            SettingLevel::Top { zones } if zones.is_empty() => switch.is_on([section]),
            SettingLevel::Top { zones } => {
                zones.iter().any(|zone| !zone.contains(path) && switch.is_on([zone, section]))
            }
        }
    }
}

impl SettingScope<'_> {
    /// Returns the keys that stand for `key` in this scope. There are none if other listeners share it.
    fn target_keys(&self, key: &str) -> Vec<String> {
        match key.strip_prefix(ANY_LISTENER) {
            Some(leaf) => self.listeners.iter().map(|name| format!("listeners.{name}.{leaf}")).collect(),
            None if self.is_global => vec![key.to_owned()],
            None => Vec::new(),
        }
    }
}
