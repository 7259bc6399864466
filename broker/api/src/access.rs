//! Access control: its settings, the check of a permission, and registered clients.

use std::net::IpAddr;

use rollcall_access::PolicyAction;
use rollcall_access::client::ClientDefinition;
use rollcall_config::access::DenyAction;
use rollcall_config::{
    AccessDefault, AuthenticationMethod, ClientAuth, ListenerDialect, ListenerType, UnknownUsernameAction,
};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::OpenEnum;

/// A registry entry with its name.
#[derive(Debug, Serialize, ToSchema)]
pub struct Named<T> {
    pub name: String,
    #[serde(flatten)]
    pub entry: T,
}

/// The policy or other rule that decided an access check, as a reference to its entry at `/api/v1/SECTION/NAME`.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = RuleView)]
pub struct DecidingRuleRef {
    /// The registry section, such as `policies`.
    pub section: String,
    pub name: String,
}

/// The result of an access check: whether the client's action is allowed, and which rule decided that.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = CheckView)]
pub struct AccessCheckResult {
    pub allowed: bool,
    /// The deciding rule in words, such as `the policy own`.
    pub decided_by: String,
    /// The deciding rule. Null if it is not a registry entry.
    pub rule: Option<DecidingRuleRef>,
    /// The username that the check assumed.
    pub username: Option<String>,
    /// Whether the check assumed that the client has proved this username. It does unless its connection or its last denial shows
    /// otherwise.
    pub authenticated: bool,
    /// The IP address that the check assumed. Null if none is known.
    #[schema(value_type = Option<String>)]
    pub ip: Option<IpAddr>,
    /// The listener that the check assumed.
    pub listener: String,
    /// Whether the listener is only a guess, because the client has no session.
    pub listener_guessed: bool,
    #[schema(value_type = IdentitySource)]
    pub identity_from: OpenEnum<IdentitySource>,
    /// The last publish or subscription of this client id that a node has really denied.
    pub last_denial: Option<DenialView>,
    /// What `access.database` has for the client now, and why its last login was refused. Null if it is not asked.
    pub database: Option<String>,
}

/// Where the username, address and listener come from that the request does not give. With `none`, the client is not known,
/// and is checked as anonymous.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum IdentitySource {
    Session,
    LastConnection,
    LastRefusal,
    #[default]
    None,
}

/// The access settings that are in force on one node.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AccessSettings {
    /// The decision if no policy matches (`access.default`).
    pub default: AccessDefault,
    /// Whether clients may connect without credentials (`access.anonymous`). A listener can override it.
    pub anonymous: bool,
    /// What happens after a denied publish that MQTT cannot report (`access.deny_action`).
    pub deny_action: DenyAction,
    pub listeners: Vec<ListenerAccessSettings>,
}

impl AccessSettings {
    pub fn listener(&self, name: &str) -> Option<&ListenerAccessSettings> {
        self.listeners.iter().find(|listener| listener.name == name)
    }

    /// Returns a listener on which a client of the database can choose any client id.
    pub fn unbound_database_listener(&self, proves_no_name: bool) -> Option<&str> {
        let mut listeners = self.listeners.iter().filter(|listener| listener.asks_database(false));
        listeners
            .find(|listener| proves_no_name || !listener.client_id_from_username)
            .map(|listener| listener.name.as_str())
    }

    /// Returns the names of the listeners on which a client can choose any client id.
    pub fn listeners_with_unbound_client_ids(&self) -> impl Iterator<Item = &str> {
        self.listeners.iter().filter(|listener| !listener.binds_client_id).map(|listener| listener.name.as_str())
    }
}

/// The access settings that are in force on one listener.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ListenerAccessSettings {
    pub name: String,
    /// The configured address and port.
    pub bind: String,
    pub r#type: ListenerType,
    pub dialect: ListenerDialect,
    /// Whether clients may connect without credentials, other than a certificate that `client_auth` requires.
    pub anonymous: bool,
    /// The decision if no policy matches. It is always `deny` for the dialect `alibaba`.
    pub default: AccessDefault,
    /// The authentication methods that are both enabled and configured, in the order in which they are tried.
    pub authentication: Vec<AuthenticationMethod>,
    /// If anonymous clients are allowed: what happens to one whose username no method knows.
    pub unknown_username: UnknownUsernameAction,
    /// Whether clients are asked for a TLS certificate.
    pub client_auth: ClientAuth,
    /// Whether every client must prove its client id, so that policies can rely on it.
    pub binds_client_id: bool,
    #[serde(skip)]
    pub client_id_from_username: bool,
    /// Whether `access.http.acl_url` is asked before `default` applies.
    pub http_authorization: bool,
    /// The file with further users. Null if there is none.
    pub users_file: Option<String>,
    /// The file with further policies. Null if there is none.
    pub acl_file: Option<String>,
}

impl ListenerAccessSettings {
    /// Returns whether a login reaches the database. That of a user with an account may be decided earlier.
    pub fn asks_database(&self, has_account: bool) -> bool {
        let decides = |method: &&AuthenticationMethod| has_account && **method == AuthenticationMethod::Password;
        self.authentication
            .iter()
            .take_while(|method| !decides(method))
            .any(|method| *method == AuthenticationMethod::Database)
    }

    /// Returns whether every client with a username needs an account, or a row in the database.
    pub fn requires_password(&self) -> bool {
        let with_password = [AuthenticationMethod::Password, AuthenticationMethod::Database];
        self.client_auth == ClientAuth::None && self.authentication.iter().all(|method| with_password.contains(method))
    }
}

/// A registered MQTT client: its name, whether it may connect, how it must authenticate, and its attributes.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = ClientView)]
pub struct RegisteredClientView {
    /// The client's name. Case-insensitive.
    pub name: String,
    #[serde(flatten)]
    pub client: ClientDefinition,
    /// When the client was registered, in milliseconds since the Unix epoch.
    pub created_at: u64,
    /// When the client was last changed, in milliseconds since the Unix epoch.
    pub updated_at: u64,
}

/// A publish or a subscription that was denied.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
pub struct DenialView {
    #[schema(value_type = PolicyAction)]
    pub action: OpenEnum<PolicyAction>,
    /// The topic, or the filter of a subscription. It is cut after 256 bytes.
    pub topic: String,
    /// The deciding rule in words, such as `the policy own`.
    pub decided_by: String,
    /// When it was denied, in milliseconds since the Unix epoch.
    pub at: u64,
}
