//! Loads, validates and documents a node's configuration.
//!
//! - `sections` declares every key once, as a field of a typed section. `key` has the macro for that, `value_type` the
//!   types of values, and `table` the resulting table of keys.
//! - `source` reads the TOML file, the environment and `--set`.
//! - `resolve` combines these with the defaults, and `validation` checks the constraints between keys.
//! - `reload` applies a changed configuration to a running node.
//! - `reference`, `schema` and `listing` render the keys as Markdown, as a JSON Schema and for the admin API.

mod comparison;
mod error;
mod keep_alive;
mod key;
mod limits;
mod listener_defaults;
mod listing;
mod memory_defaults;
mod open_listeners;
mod reference;
mod reload;
mod resolve;
mod schema;
mod sections;
mod source;
mod table;
pub mod tenant_template;
mod units;
mod validation;
mod value_type;
mod version;

pub use error::{ConfigError, ConfigErrors};
pub use keep_alive::KeepAliveGrace;
pub use listing::SettingView;
pub use reference::markdown_reference;
pub use reload::ConfigChanges;
pub use resolve::{EffectiveConfig, ResolvedSetting};
pub use schema::json_schema;
pub use sections::{
    AccessDefault, AccessSection, AuthenticationMethod, BridgeSection, ClientAuth, ClientIdPolicy, ClusterSection,
    ClusterTlsSection, Config, DeviceHttpSection, DevicesSection, DiskSection, DrainSection, EventNodeFormat,
    EventsSection, HttpAuthSection, HttpSection, HttpTlsSection, InboxOverflowAction, InboxSection, JwtLocation,
    JwtSection, LimitsSection, ListenerDialect, ListenerSection, ListenerTlsSection, ListenerType, LowSpaceAction,
    MAX_SHARDS, NodeSection, OcspMode, OidcSection, OversizeAction, PresenceSection, ProxyProtocol, RateLimitAction,
    RateLimits, RetainedSection, SasSection, SecretString, SessionSection, SharedOverflowAction, SharedSection,
    SharedStrategy, SinksSection, SystemTopicsSection, UnknownUsernameAction, UsernameSource, access, database,
};
pub use source::{ConfigSources, ValueOrigin, key_from_env_var};
pub use units::{format_duration, format_size, parse_duration, parse_size};
pub use validation::addresses_conflict;
pub use value_type::is_valid_name;
pub use version::version;

#[cfg(test)]
mod tests;
