//! The configuration.
//!
//! - `table`: all keys, each with its `kind` of value, its default and its description
//! - `source`: where values come from: a TOML file, the environment, `--set`
//! - `resolve`: the values that are in force, each with its origin; `rules`: how they must fit together; `change`:
//!   after a reload
//! - `typed`: the configuration as the program uses it
//! - `reference` and `schema`: the table for people and for programs; `listing`: the values in force for both

mod reload;
mod listener_defaults;
mod error;
mod keep_alive;
mod key;
mod value_type;
mod limits;
mod listing;
mod open_listeners;
mod reference;
mod resolve;
mod validation;
mod schema;
mod source;
mod table;
mod typed;
mod units;
mod version;

pub use reload::Changes;
pub use error::{ConfigError, ConfigErrors};
pub use keep_alive::KeepAliveGrace;
pub use value_type::is_valid_name;
pub use listing::SettingView;
pub use reference::markdown_reference;
pub use resolve::{EffectiveConfig, ResolvedSetting};
pub use validation::addresses_conflict;
pub use schema::json_schema;
pub use source::{ValueOrigin, ConfigSources, key_from_env_var};
pub use typed::{
    AccessSection, AccessDefault, HttpAuthSection, BridgeSection, ClientAuth, ClientIdPolicy, ClusterSection, ClusterTlsSection, Config, DeviceHttpSection,
    DevicesSection, ListenerDialect, DiskSection, DrainSection, EventNodeFormat, EventsSection, RateLimitAction, HttpSection, InboxSection, JwtSection, JwtLocation, LimitsSection, ListenerSection, ListenerTlsSection,
    ListenerType, AuthenticationMethod, NodeSection, OcspMode, OidcSection, InboxOverflowAction, OversizeAction, ProxyProtocol, RateLimits, RetainedSection, SasSection, SecretString, HttpTlsSection,
    SessionSection, SinksSection, SystemTopicsSection, UnknownUsernameAction, UsernameSource, LowSpaceAction, access,
};
pub use units::{format_duration, format_size, parse_duration, parse_size};
pub use version::version;

#[cfg(test)]
mod tests;
