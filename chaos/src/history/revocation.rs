//! What operators entered against clients, and whom that concerned.

use crate::history::connection::{RunTime, ConnectionRecord};

/// What one client showed of itself. It connects once, so its client id names the connection.
#[derive(Debug, Clone)]
pub struct ClientCredentials {
    pub client_id: String,
    pub username: String,
    pub password: String,
}

/// Whom a change sends away, among those who name its user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum RevokedAccess {
    /// Who was there before it, and from then on who shows another password than this one; without one, any will do.
    Login { password: Option<String> },
    /// Everybody.
    Connect,
    /// Who has subscribed to something.
    Subscriptions,
}

impl RevokedAccess {
    /// The reason that the disconnected event gives.
    pub fn reason(&self) -> &'static str {
        match self {
            Self::Login { .. } => "not_authenticated",
            Self::Connect | Self::Subscriptions => "not_authorized",
        }
    }
}

/// The change that took another one back.
#[derive(Debug, Clone, Copy)]
pub struct RevocationLift {
    pub requested_at: RunTime,
    /// As in [`Revocation`].
    pub acknowledged_at: Option<RunTime>,
}

#[derive(Debug, Clone)]
pub struct Revocation {
    pub username: String,
    pub revoked: RevokedAccess,
    pub requested_at: RunTime,
    /// `None` where the answer was an error, or did not come: it may be carried out at any time, or never.
    pub acknowledged_at: Option<RunTime>,
    pub lifted: Option<RevocationLift>,
}

impl Revocation {
    /// Whether this connection has to end.
    pub fn must_disconnect(&self, connection: &ConnectionRecord, credentials: &ClientCredentials) -> bool {
        match &self.revoked {
            RevokedAccess::Login { password } => {
                connection.granted_at.is_some_and(|granted_at| granted_at < self.requested_at) || uses_other_password(password.as_ref(), credentials)
            }
            RevokedAccess::Connect => true,
            RevokedAccess::Subscriptions => connection.subscribed.iter().any(|(_, granted)| *granted),
        }
    }

    /// Whether this connection may end, or be refused.
    pub fn may_disconnect(&self, connection: &ConnectionRecord, credentials: &ClientCredentials) -> bool {
        match &self.revoked {
            RevokedAccess::Login { password } => {
                self.acknowledged_at.is_none_or(|acknowledged_at| connection.requested_at <= acknowledged_at) || uses_other_password(password.as_ref(), credentials)
            }
            RevokedAccess::Connect => true,
            RevokedAccess::Subscriptions => !connection.subscribed.is_empty(),
        }
    }
}

fn uses_other_password(password: Option<&String>, credentials: &ClientCredentials) -> bool {
    password.is_some_and(|current| *current != credentials.password)
}
