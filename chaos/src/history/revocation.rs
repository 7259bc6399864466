//! Records of access revocations and of the credentials that they may affect (P10).

use crate::history::connection::{ConnectionRecord, RunTime};

/// The credentials that one client used. It connects only once, so its client id identifies the connection.
#[derive(Debug, Clone)]
pub struct ClientCredentials {
    pub client_id: String,
    pub username: String,
    pub password: String,
}

/// Which of a user's connections a change must close.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RevokedAccess {
    /// The password was changed or the user removed. This closes all existing connections, and refuses later ones that
    /// use another password. With `None`, any password is accepted afterwards.
    Login { password: Option<String> },
    /// The user may not connect at all.
    Connect,
    /// The user may not subscribe, which closes the connections that have a subscription.
    Subscriptions,
}

impl RevokedAccess {
    /// Returns the reason that the disconnect event must give.
    pub fn disconnect_reason(&self) -> &'static str {
        match self {
            Self::Login { .. } => "not_authenticated",
            Self::Connect | Self::Subscriptions => "not_authorized",
        }
    }
}

/// The change that undid a revocation.
#[derive(Debug, Clone, Copy)]
pub struct RevocationLift {
    pub requested_at: RunTime,
    /// `None` if the request failed or timed out, so that it may take effect at any time or never.
    pub acknowledged_at: Option<RunTime>,
}

/// One change that restricts a user's access.
#[derive(Debug, Clone)]
pub struct Revocation {
    pub username: String,
    pub revoked: RevokedAccess,
    pub requested_at: RunTime,
    /// `None` if the request failed or timed out, so that it may take effect at any time or never.
    pub acknowledged_at: Option<RunTime>,
    pub lifted: Option<RevocationLift>,
}

impl Revocation {
    /// Returns whether this revocation requires `connection` to be closed.
    pub fn must_disconnect(&self, connection: &ConnectionRecord, credentials: &ClientCredentials) -> bool {
        match &self.revoked {
            RevokedAccess::Login { password } => {
                connection.granted_at.is_some_and(|granted_at| granted_at < self.requested_at)
                    || uses_other_password(password.as_ref(), credentials)
            }
            RevokedAccess::Connect => true,
            RevokedAccess::Subscriptions => connection.subscribed.iter().any(|(_, granted)| *granted),
        }
    }

    /// Returns whether this revocation allows `connection` to be closed or refused.
    pub fn may_disconnect(&self, connection: &ConnectionRecord, credentials: &ClientCredentials) -> bool {
        match &self.revoked {
            RevokedAccess::Login { password } => {
                self.acknowledged_at.is_none_or(|acknowledged_at| connection.requested_at <= acknowledged_at)
                    || uses_other_password(password.as_ref(), credentials)
            }
            RevokedAccess::Connect => true,
            RevokedAccess::Subscriptions => !connection.subscribed.is_empty(),
        }
    }
}

fn uses_other_password(password: Option<&String>, credentials: &ClientCredentials) -> bool {
    password.is_some_and(|current| *current != credentials.password)
}
