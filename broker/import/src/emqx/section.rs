//! A part of EMQX's configuration. Reading a setting takes it out, so that all others can be reported.

use std::fmt;

use rollcall_config::{format_size, parse_duration, parse_size};
use serde_json::Value;

use crate::error::Error;
use crate::pem::Pem;
use crate::plan::Plan;
use crate::report::Verdict::{Differs, LeftOut};
use crate::source::Root;

pub struct Section {
    path: String,
    value: Value,
}

#[derive(Clone, Copy)]
pub enum Unit {
    Text,
    Flag,
    Number,
    Size,
    Duration,
}

impl Unit {
    /// The value as we write it. A rate counts for one second.
    fn convert(self, text: &str) -> Option<toml::Value> {
        let amount = text.trim_end_matches("/s").trim_end_matches("/1s");
        match self {
            Unit::Text => Some(text.into()),
            Unit::Flag => text.parse::<bool>().ok().map(Into::into),
            Unit::Number => amount.parse::<i64>().ok().map(Into::into),
            Unit::Size => {
                let size = amount.to_uppercase();
                let bytes = size.trim_end_matches('B').parse().ok().or_else(|| parse_size(&size.replace('B', "iB")));
                bytes.map(|bytes| format_size(bytes).into())
            }
            Unit::Duration => {
                let forms = [text.to_lowercase(), format!("{text}ms")];
                forms.into_iter().find(|form| parse_duration(form).is_some()).map(Into::into)
            }
        }
    }
}

impl fmt::Display for Section {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.path)
    }
}

fn is_empty(value: &Value) -> bool {
    value.is_null()
        || value.as_object().is_some_and(|fields| fields.values().all(is_empty))
        || value.as_array().is_some_and(Vec::is_empty)
}

impl Section {
    pub fn new(value: Value) -> Self {
        Self { path: String::new(), value }
    }

    pub fn path(&self, key: &str) -> String {
        if self.path.is_empty() { key.to_owned() } else { format!("{self}.{key}") }
    }

    pub fn is_empty(&self) -> bool {
        is_empty(&self.value)
    }

    pub fn as_text(&self) -> Option<&str> {
        self.value.as_str()
    }

    /// Looks at a setting without taking it.
    pub fn peek(&self, key: &str) -> Option<&str> {
        key.split('.').fold(&self.value, |value, name| &value[name]).as_str().filter(|text| !text.is_empty())
    }

    pub fn section(&mut self, key: &str) -> Section {
        let value = key.split('.').try_fold(&mut self.value, |value, name| value.get_mut(name)).map(Value::take);
        Section { path: self.path(key), value: value.unwrap_or_default() }
    }

    pub fn text(&mut self, key: &str) -> Option<String> {
        self.section(key).as_text().filter(|text| !text.is_empty()).map(str::to_owned)
    }

    pub fn is(&mut self, key: &str, wanted: &str) -> bool {
        self.text(key).as_deref() == Some(wanted)
    }

    /// The fields of an object, or the items of a list with their numbers.
    pub fn children(mut self) -> Vec<(String, Section)> {
        let children: Vec<(String, Value)> = match self.value.take() {
            Value::Object(fields) => fields.into_iter().collect(),
            Value::Array(items) => (1..).map(|number: usize| number.to_string()).zip(items).collect(),
            Value::Null | Value::Bool(_) | Value::Number(_) | Value::String(_) => Vec::new(),
        };
        children.into_iter().map(|(name, value)| (name.clone(), Section { path: self.path(&name), value })).collect()
    }

    /// Takes a setting that has PEM text or names a file. `None` if it is not set, or the file is not on this machine.
    pub fn file(&mut self, key: &str, root: &Root) -> Result<Option<Pem>, Error> {
        let Some(text) = self.text(key) else { return Ok(None) };
        if text.contains("-----BEGIN") {
            return Ok(Some(Pem::inline(&text)));
        }
        // Where the packages and the image have it.
        let mut paths = ["/etc/emqx", "/opt/emqx/etc"].map(|folder| text.replace("${EMQX_ETC_DIR}", folder)).to_vec();
        if !text.starts_with(['/', '$']) {
            paths.extend(["/opt/emqx", "/var/lib/emqx"].map(|folder| format!("{folder}/{text}")));
        }
        let mut paths = paths.iter().map(|path| root.find(path));
        paths.find(|path| path.try_exists().unwrap_or(true)).map(|path| Pem::read(&path)).transpose()
    }

    /// Makes one of our settings of one of theirs.
    pub fn carry(&mut self, theirs: &str, ours: &str, unit: Unit, difference: &str, plan: &mut Plan) {
        let Some(text) = self.text(theirs) else { return };
        match unit.convert(&text) {
            Some(value) if ours.contains(".max_") || ours.ends_with("_rate") => {
                plan.set_limit(self.path(theirs), ours, value, difference);
            }
            Some(value) => _ = plan.set_but(self.path(theirs), ours, value, difference),
            None => plan.note(Differs, self.path(theirs), format!("the default of {ours} applies")),
        }
    }

    /// Whether some setting in it has this value.
    pub fn contains(&self, wanted: &str) -> bool {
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

    /// The names in it, down to the second level.
    pub fn outline(&self) -> String {
        let mut names = Vec::new();
        for (name, value) in self.value.as_object().into_iter().flatten().filter(|(_, value)| !is_empty(value)) {
            match value.as_object().filter(|fields| fields.values().all(Value::is_object)) {
                Some(fields) => names.extend(fields.keys().map(|below| format!("{name}.{below}"))),
                None => names.push(name.clone()),
            }
        }
        if names.is_empty() { "all of it".into() } else { names.join(", ") }
    }

    /// Reports the settings that nobody has taken, in one row for each object.
    pub fn report(self, plan: &mut Plan) {
        let what = self.path("…");
        let children = self.children().into_iter().filter(|(_, child)| !child.is_empty());
        let (objects, values): (Vec<_>, Vec<_>) = children.partition(|(_, child)| child.value.is_object());
        let names: Vec<_> = values.into_iter().map(|(name, _)| name).collect();
        if !names.is_empty() {
            plan.note(LeftOut, what, format!("there is no setting for {}", names.join(", ")));
        }
        objects.into_iter().for_each(|(_, object)| object.report(plan));
    }
}
