//! Reads EMQX's configuration by removing settings from it, so that the unread ones can be reported afterwards.

use std::fmt;
use std::time::Duration;

use rollcall_config::format_duration;
use serde_json::Value;

use super::units::parse_duration_ms;
use crate::import::error::ImportError;
use crate::import::pem::PemText;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{MorePermissive, Skipped};
use crate::import::source::PathResolver;

/// A subtree of EMQX's configuration. It is displayed as its dotted path.
#[derive(Clone)]
pub struct HoconSection {
    path: String,
    value: Value,
}

/// The format of an EMQX value, which determines how it is converted.
#[derive(Clone, Copy)]
pub enum ValueFormat {
    Text,
    Duration,
}

impl ValueFormat {
    /// Converts an EMQX value to our notation.
    fn convert(self, text: &str) -> Option<String> {
        match self {
            ValueFormat::Text => Some(text.to_owned()),
            ValueFormat::Duration => parse_duration_ms(text).map(|ms| format_duration(Duration::from_millis(ms))),
        }
    }
}

impl fmt::Display for HoconSection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)
    }
}

/// Returns whether `value` holds no setting: it is null, an empty list, or an object of only such values.
fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value.as_object().is_some_and(|fields| fields.values().all(is_empty))
        || value.as_array().is_some_and(Vec::is_empty)
}

impl HoconSection {
    pub fn new(value: Value) -> Self {
        Self { path: String::new(), value }
    }

    /// Returns the full dotted path of `key` below this section.
    pub fn path(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{self}.{key}") }
    }

    pub fn is_empty(&self) -> bool {
        is_empty(&self.value)
    }

    pub fn as_text(&self) -> Option<&str> {
        self.value.as_str()
    }

    fn get(&self, key: &str) -> &Value {
        key.split('.').fold(&self.value, |value, name| &value[name])
    }

    /// Returns whether there is a setting at or below the dotted path `key`.
    pub fn contains(&self, key: &str) -> bool {
        !is_empty(self.get(key))
    }

    /// Returns a non-empty string setting without removing it.
    pub fn peek(&self, key: &str) -> Option<&str> {
        self.get(key).as_str().filter(|text| !text.is_empty())
    }

    /// Returns a copy of the subtree at the dotted path `key`, which is empty if there is none.
    pub fn peek_section(&self, key: &str) -> HoconSection {
        HoconSection { path: self.path(key), value: self.get(key).clone() }
    }

    /// Removes and returns the subtree at the dotted path `key`, which is empty if there is none.
    pub fn take_section(&mut self, key: &str) -> HoconSection {
        let value = key.split('.').try_fold(&mut self.value, |value, name| value.get_mut(name)).map(Value::take);
        HoconSection { path: self.path(key), value: value.unwrap_or_default() }
    }

    /// Like [`Self::take_section`], but anything other than an object stays, and so is reported later.
    pub fn take_object(&mut self, key: &str) -> HoconSection {
        if self.get(key).is_object() {
            self.take_section(key)
        } else {
            HoconSection { path: self.path(key), value: Value::Null }
        }
    }

    /// Removes a string setting, and returns it unless it is empty. An object or a list stays, and so is reported later.
    pub fn take_text(&mut self, key: &str) -> Option<String> {
        self.get(key).as_str()?;
        self.take_section(key).as_text().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    /// Removes a setting, and returns it if it is one of `choices`. Any other value is reported.
    pub fn take_choice(&mut self, key: &str, choices: &[&'static str], plan: &mut ImportPlan) -> Option<&'static str> {
        let setting = self.take_section(key);
        let choice = choices.iter().copied().find(|choice| setting.as_text() == Some(choice));
        if choice.is_none() && !setting.is_empty() {
            let result = format!("its value cannot be read, and is ignored: it must be {}", choices.join(" or "));
            plan.note(MorePermissive, setting, result);
        }
        choice
    }

    /// Like [`Self::take_choice`], for a boolean.
    pub fn take_flag(&mut self, key: &str, plan: &mut ImportPlan) -> Option<bool> {
        self.take_choice(key, &["true", "false"], plan).map(|choice| choice == "true")
    }

    /// Removes a setting, and returns whether it equals `wanted`.
    pub fn take_equals(&mut self, key: &str, wanted: &str) -> bool {
        self.take_text(key).as_deref() == Some(wanted)
    }

    /// Splits an object into its fields, or a list into its items, which are named by their position from 1.
    pub fn into_children(mut self) -> Vec<(String, HoconSection)> {
        let children: Vec<(String, Value)> = match self.value.take() {
            Value::Object(fields) => fields.into_iter().collect(),
            Value::Array(items) => (1..).map(|number: usize| number.to_string()).zip(items).collect(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
        };
        children
            .into_iter()
            .map(|(name, value)| (name.clone(), HoconSection { path: self.path(&name), value }))
            .collect()
    }

    /// Removes a setting that holds PEM text or a file name, and loads it. Returns `None` if it is not set, or the file
    /// does not exist here.
    pub fn take_pem(&mut self, key: &str, root: &PathResolver) -> Result<Option<PemText>, ImportError> {
        let Some(text) = self.take_text(key) else { return Ok(None) };
        if text.contains("-----BEGIN") {
            return Ok(Some(PemText::inline(&text)));
        }
        // The directories that EMQX's packages and container image use.
        let mut paths = ["/etc/emqx", "/opt/emqx/etc"].map(|dir| text.replace("${EMQX_ETC_DIR}", dir)).to_vec();
        if !text.starts_with(['/', '$']) {
            paths.extend(["/opt/emqx", "/var/lib/emqx"].map(|dir| format!("{dir}/{text}")));
        }
        let mut paths = paths.iter().map(|path| root.resolve(path));
        paths.find(|path| path.try_exists().unwrap_or(true)).map(|path| PemText::read(&path)).transpose()
    }

    /// Removes the setting `emqx_key`, and sets our `key` to its converted value. A non-empty `difference` is reported.
    pub fn translate_setting(
        &mut self,
        emqx_key: &str,
        key: &str,
        format: ValueFormat,
        difference: &str,
        plan: &mut ImportPlan,
    ) {
        let Some(text) = self.take_text(emqx_key) else { return };
        match format.convert(&text) {
            Some(value) => _ = plan.set_with_difference(self.path(emqx_key), key, value, difference),
            None => {
                let result = format!("its value cannot be read, so the default of {key} applies");
                plan.note(MorePermissive, self.path(emqx_key), result);
            }
        }
    }

    /// Returns whether any setting in this subtree has the value `wanted`.
    pub fn contains_value(&self, wanted: &str) -> bool {
        fn search(value: &Value, wanted: &str) -> bool {
            let mut children = value
                .as_object()
                .into_iter()
                .flat_map(|fields| fields.values())
                .chain(value.as_array().into_iter().flatten());
            *value == wanted || children.any(|child| search(child, wanted))
        }
        search(&self.value, wanted)
    }

    /// Lists the names in this section, down to the second level, for the report.
    pub fn summarize_names(&self) -> String {
        let mut names = Vec::new();
        for (name, value) in self.value.as_object().into_iter().flatten().filter(|(_, value)| !is_empty(value)) {
            match value.as_object().filter(|fields| fields.values().all(Value::is_object)) {
                Some(fields) => names.extend(fields.keys().map(|below| format!("{name}.{below}"))),
                None => names.push(name.clone()),
            }
        }
        if names.is_empty() { "all of it".into() } else { names.join(", ") }
    }

    /// Returns the path for the report, followed by the names in it if this is an object.
    pub fn describe(&self) -> String {
        if self.value.is_object() { format!("{self}: {}", self.summarize_names()) } else { self.to_string() }
    }

    /// Reports the unread settings as skipped, with one row for each object.
    pub fn report_remaining(self, plan: &mut ImportPlan) {
        for (subject, names) in self.into_remaining() {
            plan.note(Skipped, subject, format!("there is no setting for {names}"));
        }
    }

    /// Returns each object that has unread settings, as its subject in the report and a list of their names.
    pub fn into_remaining(self) -> Vec<(String, String)> {
        let subject = self.path("…");
        let children = self.into_children().into_iter().filter(|(_, child)| !child.is_empty());
        let (objects, values): (Vec<_>, Vec<_>) = children.partition(|(_, child)| child.value.is_object());
        let names: Vec<_> = values.into_iter().map(|(name, _)| name).collect();
        let own = (!names.is_empty()).then(|| (subject, names.join(", ")));
        own.into_iter().chain(objects.into_iter().flat_map(|(_, object)| object.into_remaining())).collect()
    }
}
