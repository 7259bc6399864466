//! The route that summarizes the configuration keys that decide who may connect and what they may do.

use std::path::PathBuf;

use axum::{Json, extract::State};
use rollcall_config::access::DenyAction;
use rollcall_config::{
    AccessDefault, AccessSection, AuthenticationMethod, ClientAuth, Config, ListenerDialect, ListenerSection,
    ListenerType, UnknownUsernameAction,
};
use serde::Serialize;
use utoipa::ToSchema;

use crate::state::AdminState;

/// The access settings that are in force on one node.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct AccessSettings {
    /// The decision if no policy matches (`access.default`).
    pub(crate) default: AccessDefault,
    /// Whether clients may connect without credentials (`access.anonymous`). A listener can override it.
    anonymous: bool,
    /// What happens after a denied publish that MQTT cannot report (`access.deny_action`).
    deny_action: DenyAction,
    listeners: Vec<ListenerAccessSettings>,
}

/// The access settings that are in force on one listener.
#[derive(Clone, Debug, Serialize, ToSchema)]
pub struct ListenerAccessSettings {
    name: String,
    /// The configured address and port.
    bind: String,
    r#type: ListenerType,
    dialect: ListenerDialect,
    /// Whether clients may connect without credentials, other than a certificate that `client_auth` requires.
    anonymous: bool,
    /// The decision if no policy matches. It is always `deny` for the dialect `alibaba`.
    default: AccessDefault,
    /// The authentication methods that are both enabled and configured, in the order in which they are tried.
    authentication: Vec<AuthenticationMethod>,
    /// If anonymous clients are allowed: what happens to one whose username no method knows.
    unknown_username: UnknownUsernameAction,
    /// Whether clients are asked for a TLS certificate.
    client_auth: ClientAuth,
    /// Whether `access.http.acl_url` is asked before `default` applies.
    http_authorization: bool,
    /// The file with further users. Null if there is none.
    users_file: Option<String>,
    /// The file with further policies. Null if there is none.
    acl_file: Option<String>,
}

impl AccessSettings {
    pub(crate) fn new(config: &Config) -> Self {
        let access = &config.access;
        let listeners = config.listeners.iter();
        Self {
            default: access.default,
            anonymous: access.anonymous,
            deny_action: access.deny_action,
            listeners: listeners.map(|(name, listener)| ListenerAccessSettings::new(name, listener, access)).collect(),
        }
    }
}

impl ListenerAccessSettings {
    fn new(name: &str, listener: &ListenerSection, access: &AccessSection) -> Self {
        let uses_only_policies = listener.dialect == ListenerDialect::Alibaba;
        let uses_http = listener.authentication.contains(&AuthenticationMethod::Http);
        let methods = listener.authentication.iter().copied();
        let display = |path: &PathBuf| path.display().to_string();
        Self {
            name: name.to_owned(),
            bind: listener.bind.to_string(),
            r#type: listener.r#type,
            dialect: listener.dialect,
            anonymous: listener.allows_anonymous(access),
            default: if uses_only_policies { AccessDefault::Deny } else { access.default },
            authentication: methods.filter(|method| is_configured(*method, access)).collect(),
            unknown_username: listener.unknown_username,
            client_auth: if listener.r#type.is_encrypted() { listener.tls.client_auth } else { ClientAuth::None },
            http_authorization: uses_http && access.http.acl_url.is_some() && !uses_only_policies,
            users_file: listener.users_file.as_ref().or(access.users_file.as_ref()).map(display),
            acl_file: listener.acl_file.as_ref().or(access.acl_file.as_ref()).map(display),
        }
    }
}

/// Returns whether an authentication method has the key or the URL that it needs.
fn is_configured(method: AuthenticationMethod, access: &AccessSection) -> bool {
    let AccessSection { jwt, sas, http, .. } = access;
    match method {
        AuthenticationMethod::Password => true,
        AuthenticationMethod::Jwt => jwt.secret.is_some() || jwt.public_key.is_some() || jwt.jwks.is_some(),
        AuthenticationMethod::Sas => sas.key.is_some() || sas.secondary_key.is_some(),
        AuthenticationMethod::Http => http.url.is_some(),
    }
}

/// Returns the access settings that are in force on the responding node, without secrets.
#[utoipa::path(
    get, operation_id = "access_settings", path = "/api/v1/access/settings", tag = "access",
    responses((status = 200, description = "The settings", body = AccessSettings))
)]
pub async fn get_access_settings(State(state): State<AdminState>) -> Json<AccessSettings> {
    Json(AccessSettings::clone(&state.access_settings.load()))
}
