//! Declares configuration keys.
//!
//! [`config_section!`] turns one annotated struct into both the typed section and its rows in the key table. Defaults,
//! validation, suggestions, the JSON Schema and `docs/reference/configuration.md` are all derived from that table.

use std::collections::BTreeMap;

use serde::Serialize;

use super::value_type::ValueType;

/// Stands for the name of a listener or a bridge in the names of keys and sections.
pub(crate) const NAME_PLACEHOLDER: &str = "NAME";

/// Defines the struct of a configuration section, and registers its fields in the key table.
///
/// ```text
/// config_section! {
///     /// The `[sinks]` section.
///     pub struct SinksSection {
///         /// Maximum concurrent requests per sink.
///         #[config(integer(1, 256), default = "16", change = Reload)]
///         pub max_concurrent_requests: usize,
///         /// TLS for sinks.
///         #[config(section)]
///         pub tls: TlsSection,
///     }
/// }
/// ```
///
/// A field's name is the key's name, and its doc comment is the description that operators see. `config` takes either
/// `section`, or a [`ValueType`] followed by these options, in this order:
///
/// - `default`: the default as it is written after `--set KEY=`. Without it, the key is not set, or an empty list.
/// - `change`: the [`ReloadBehavior`]. Without it, a change needs a restart.
macro_rules! config_section {
    (
        $(#[$attribute:meta])*
        pub struct $name:ident {
            $(
                $(#[doc = $doc:literal])+
                #[config($($options:tt)+)]
                pub $field:ident: $type:ty,
            )+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Debug, serde::Deserialize)]
        #[serde(deny_unknown_fields)]
        pub struct $name {
            $($(#[doc = $doc])+ pub $field: $type,)+
        }

        impl $crate::key::ConfigSection for $name {
            fn register(spec: &mut $crate::key::SectionSpec) {
                $($crate::key::register_field!(spec, $field, $type, concat!($($doc),+), $($options)+);)+
            }
        }
    };
}

/// Registers one field of a [`config_section!`] as a subsection or as a key.
macro_rules! register_field {
    ($spec:ident, $field:ident, $type:ty, $doc:expr, section) => {
        $spec.add_subsection::<$type>(stringify!($field), $doc)
    };
    (
        $spec:ident, $field:ident, $type:ty, $doc:expr, $value_type:expr
        $(, default = $default:literal)? $(, change = $behavior:ident)?
    ) => {
        $spec.add_key(stringify!($field), $doc, $value_type)
            $(.set_default($default))?
            $(.set_reload_behavior($crate::key::ReloadBehavior::$behavior))?
    };
}

pub(crate) use {config_section, register_field};

/// A type whose fields are configuration keys and subsections. [`config_section!`] implements it.
pub(crate) trait ConfigSection {
    /// Adds this type's keys and subsections to `spec`.
    fn register(spec: &mut SectionSpec);
}

/// A map holds one section for each name that the operator chooses, such as `[listeners.NAME]`.
impl<T: ConfigSection> ConfigSection for BTreeMap<String, T> {
    fn register(spec: &mut SectionSpec) {
        spec.name = spec.qualify(NAME_PLACEHOLDER);
        T::register(spec);
    }
}

/// The declaration of a configuration section, with its keys and subsections.
#[derive(Debug, Default)]
pub(crate) struct SectionSpec {
    /// The full name, such as `listeners.NAME.tls`. It is empty for the root.
    pub name: String,
    pub description: &'static str,
    pub keys: Vec<KeySpec>,
    subsections: Vec<SectionSpec>,
}

impl SectionSpec {
    /// Adds a key that has no default and needs a restart, and returns it for further options.
    pub fn add_key(&mut self, field: &str, doc: &'static str, value_type: ValueType) -> &mut KeySpec {
        let index = self.keys.len();
        self.keys.push(KeySpec {
            name: self.qualify(field.trim_start_matches("r#")),
            value_type,
            default: "",
            description: doc.trim(),
            reload_behavior: ReloadBehavior::Restart,
        });
        &mut self.keys[index]
    }

    /// Adds the subsection `field` with everything that `T` declares.
    pub fn add_subsection<T: ConfigSection>(&mut self, field: &str, doc: &'static str) {
        let mut subsection = SectionSpec { name: self.qualify(field), description: doc.trim(), ..Self::default() };
        T::register(&mut subsection);
        self.subsections.push(subsection);
    }

    /// Returns all sections below this one in declaration order, each followed by its own subsections.
    pub fn into_descendants(self) -> Vec<SectionSpec> {
        let mut descendants = Vec::new();
        for mut section in self.subsections {
            let subsections = std::mem::take(&mut section.subsections);
            descendants.push(section);
            descendants.extend(SectionSpec { subsections, ..Self::default() }.into_descendants());
        }
        descendants
    }

    fn qualify(&self, leaf: &str) -> String {
        if self.name.is_empty() { leaf.to_owned() } else { format!("{}.{leaf}", self.name) }
    }
}

/// The declaration of a configuration key: one row of the key table.
#[derive(Clone, Debug)]
pub struct KeySpec {
    /// The full name. `NAME` stands for the name of a listener or a bridge.
    pub name: String,
    pub value_type: ValueType,
    /// The default, as it is written after `--set KEY=`.
    pub default: &'static str,
    /// The description for operators, in Markdown.
    pub description: &'static str,
    pub reload_behavior: ReloadBehavior,
}

impl KeySpec {
    /// Returns the name without its section.
    pub(crate) fn leaf(&self) -> &str {
        self.name.rsplit('.').next().unwrap_or_default()
    }

    pub(crate) fn set_default(&mut self, default: &'static str) -> &mut Self {
        self.default = default;
        self
    }

    pub(crate) fn set_reload_behavior(&mut self, behavior: ReloadBehavior) -> &mut Self {
        self.reload_behavior = behavior;
        self
    }
}

/// When a changed value takes effect on a running node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum ReloadBehavior {
    /// At the next restart.
    Restart,
    /// At the next reload. Apart from publish rates, settings of connections only apply to new connections.
    Reload,
    /// Never: the value is only used to form the cluster, and is changed through the admin API afterwards.
    #[serde(rename = "over HTTP")]
    Bootstrap,
}

impl ReloadBehavior {
    /// Returns the label of this reload behavior in the admin API, the JSON Schema and the reference.
    pub fn as_str(self) -> &'static str {
        match self {
            ReloadBehavior::Restart => "restart",
            ReloadBehavior::Reload => "reload",
            ReloadBehavior::Bootstrap => "over HTTP",
        }
    }
}
