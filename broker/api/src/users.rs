//! The users that clients log in as.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::problem::ProblemBody;

pub use rollcall_proto::tenant::NO_TENANT;

/// A user that MQTT clients can authenticate as.
#[derive(Debug, Serialize, Deserialize, ToSchema)]
#[schema(as = UserView)]
pub struct MqttUserView {
    pub username: String,
    /// Whether the user may also authenticate with SCRAM-SHA-256.
    pub scram: bool,
    /// Whether the user may publish, subscribe and receive regardless of the policies.
    pub superuser: bool,
    /// The tenant that the user's clients belong to, if any.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
    /// The algorithm of the password hash, such as `argon2id` or `bcrypt`.
    pub hash: String,
    /// The configuration key of the users file that has the user. Only the list with `never_connected` includes such users.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file: Option<String>,
}

/// The body of a request that creates or replaces an MQTT user. Give either `password` or `password_hash`.
#[derive(Clone, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
#[schema(as = NewUser)]
pub struct SetUserRequest {
    /// The password. The cluster only stores its hash.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password: Option<String>,
    /// An existing password hash: argon2id as a PHC string (`$argon2id$v=19$m=19456,t=2,p=1$SALT$HASH`), Mosquitto's
    /// `$6$…` or `$7$…`, bcrypt, `$pbkdf2-sha256$ITERATIONS$SALT$HASH`, or `$salted-sha256$prefix$SALT$HASH`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub password_hash: Option<String>,
    /// Whether the user may also authenticate with SCRAM-SHA-256 (MQTT 5.0). Requires `password`.
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub scram: Option<bool>,
    /// Whether the user may publish, subscribe and receive regardless of the policies.
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub superuser: Option<bool>,
    /// The tenant that the user's clients belong to. Without it, they are the platform's. A request that leaves it out keeps
    /// the stored tenant, unless this is `/`.
    #[schema(nullable = false)]
    #[serde(skip_serializing_if = "Option::is_none")]
    pub tenant: Option<String>,
}

/// Users to create or update.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct UserBatch {
    /// Up to 100,000 users, each with another name.
    pub users: Vec<NamedUser>,
}

/// A user of a batch.
#[derive(Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NamedUser {
    pub username: String,
    pub user: SetUserRequest,
}

/// What has become of one user of a batch.
#[derive(Serialize, Deserialize, ToSchema)]
pub struct UserBatchProgress {
    /// The user's position in `users`, from 0.
    pub index: usize,
    /// Why the user is not stored. No further line follows then.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub error: Option<ProblemBody>,
}
