//! The configuration.
//!
//! - `table`: all keys, each with its `kind` of value, its default and its description
//! - `source`: where values come from: a TOML file, the environment, `--set`
//! - `resolve`: the values that are in force, each with its origin; `rules`: how they must fit together; `change`:
//!   after a reload
//! - `typed`: the configuration as the program uses it
//! - `reference` and `schema`: the table for people and for programs; `listing`: the values in force for both

mod change;
mod dialect;
mod error;
mod grace;
mod key;
mod kind;
mod limits;
mod listing;
mod open;
mod reference;
mod resolve;
mod rules;
mod schema;
mod source;
mod table;
mod typed;
mod units;
mod version;

pub use change::Changes;
pub use error::{Problem, Problems};
pub use grace::KeepAliveGrace;
pub use kind::is_name;
pub use listing::SettingView;
pub use reference::reference;
pub use resolve::{Effective, Setting};
pub use rules::collide;
pub use schema::schema;
pub use source::{Origin, Sources, key_of};
pub use typed::{
    Access, AccessDefault, Authenticator, Bridge, ClientAuth, ClientIdPolicy, Cluster, ClusterTls, Config, DeviceHttp,
    Devices, Dialect, Disk, Drain, EventNode, Events, Excess, Http, Inbox, Jwt, JwtFrom, Limits, Listener, ListenerTls,
    ListenerType, Method, Node, Ocsp, Oidc, Overflow, Oversize, ProxyProtocol, Rates, Retained, Sas, Secret, ServerTls,
    Session, Sinks, SystemTopics, UnknownUsername, UsernameSource, WhenLow, access,
};
pub use units::{format_duration, format_size, parse_duration, parse_size};
pub use version::version;

#[cfg(test)]
mod tests;
