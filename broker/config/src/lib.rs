//! The configuration.
//!
//! - `table`: all keys, each with its `kind` of value, its default and its description
//! - `source`: where values come from: a TOML file, the environment, `--set`
//! - `resolve`: the values that are in force, each with its origin; `rules`: how they must fit together; `change`:
//!   after a reload
//! - `typed`: the configuration as the program uses it
//! - `reference` and `schema`: the table for people and for programs; `listing`: the values in force for both

mod error;
mod keep_alive;
mod key;
mod limits;
mod listener_defaults;
mod listing;
mod open_listeners;
mod reference;
mod reload;
mod resolve;
mod schema;
mod source;
mod table;
mod typed;
mod units;
mod validation;
mod value_type;
mod version;

pub use error::{ConfigError, ConfigErrors};
pub use keep_alive::KeepAliveGrace;
pub use listing::SettingView;
pub use reference::markdown_reference;
pub use reload::Changes;
pub use resolve::{EffectiveConfig, ResolvedSetting};
pub use schema::json_schema;
pub use source::{ConfigSources, ValueOrigin, key_from_env_var};
pub use typed::{
    AccessDefault, AccessSection, AuthenticationMethod, BridgeSection, ClientAuth, ClientIdPolicy, ClusterSection,
    ClusterTlsSection, Config, DeviceHttpSection, DevicesSection, DiskSection, DrainSection, EventNodeFormat,
    EventsSection, HttpAuthSection, HttpSection, HttpTlsSection, InboxOverflowAction, InboxSection, JwtLocation,
    JwtSection, LimitsSection, ListenerDialect, ListenerSection, ListenerTlsSection, ListenerType, LowSpaceAction,
    NodeSection, OcspMode, OidcSection, OversizeAction, ProxyProtocol, RateLimitAction, RateLimits, RetainedSection,
    SasSection, SecretString, SessionSection, SinksSection, SystemTopicsSection, UnknownUsernameAction, UsernameSource,
    access,
};
pub use units::{format_duration, format_size, parse_duration, parse_size};
pub use validation::addresses_conflict;
pub use value_type::is_valid_name;
pub use version::version;

#[cfg(test)]
mod tests;
