//! Routes for access control: users, policies, block rules, client groups, topic spaces and permission bindings.

use axum::{Json, extract::State, http::StatusCode};
use bytes::Bytes;
use rollcall_access::registry::parse_value;
use rollcall_access::space::{ClientGroup, PermissionBinding, TopicSpace};
use rollcall_access::{
    Account, BLOCK_RULES_SECTION, BlockRule, CLIENT_GROUPS_SECTION, MAX_NAME_CHARS, PERMISSION_BINDINGS_SECTION,
    POLICIES_SECTION, Policy, TOPIC_SPACES_SECTION, USERS_SECTION, hash,
};
use rollcall_state::roster::level::MIGRATION;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::task::spawn_blocking;
use utoipa::ToSchema;

use super::{check_name, decode_entry, encode_entry, list_entries, remove_entry, show_entry, write_entry};
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NodeStarting, NotFound, UpgradeRequired,
};
use crate::state::AdminState;

/// A user that MQTT clients can authenticate as.
#[derive(Debug, Serialize, ToSchema)]
pub struct UserView {
    username: String,
    /// Whether the user may also authenticate with SCRAM-SHA-256.
    scram: bool,
    /// Whether the user may publish, subscribe and receive regardless of the policies.
    superuser: bool,
    /// The algorithm of the password hash, such as `argon2id` or `bcrypt`.
    hash: String,
}

/// A registry entry with its name.
#[derive(Debug, Serialize, ToSchema)]
pub struct Named<T> {
    name: String,
    #[serde(flatten)]
    entry: T,
}

/// The credentials and privileges of a user. Give either `password` or `password_hash`.
#[derive(Clone, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewUser {
    /// The password. The cluster only stores its hash.
    password: Option<String>,
    /// An existing password hash: argon2id as a PHC string (`$argon2id$v=19$m=19456,t=2,p=1$SALT$HASH`), Mosquitto's
    /// `$6$…` or `$7$…`, bcrypt, `$pbkdf2-sha256$ITERATIONS$SALT$HASH`, or `$salted-sha256$prefix$SALT$HASH`.
    password_hash: Option<String>,
    /// Whether the user may also authenticate with SCRAM-SHA-256 (MQTT 5.0). Requires `password`.
    #[serde(default)]
    scram: bool,
    /// Whether the user may publish, subscribe and receive regardless of the policies.
    #[serde(default)]
    superuser: bool,
}

fn user_view(name: &str, value: &Bytes) -> Result<UserView, Problem> {
    let account = parse_value::<Account>(value);
    let account = account.as_ref();
    Ok(UserView {
        username: name.to_owned(),
        scram: account.is_some_and(Account::has_scram),
        superuser: account.is_some_and(|account| account.superuser),
        hash: hash::algorithm(account.map_or("", Account::password_hash)).to_owned(),
    })
}

fn named_view<T: DeserializeOwned>(name: &str, value: &Bytes) -> Result<Named<T>, Problem> {
    Ok(Named { name: name.to_owned(), entry: decode_entry(name, value)? })
}

/// Checks the name and stores the entry. Returns whether it existed before.
async fn store_entry(state: &AdminState, section: &str, name: &str, entry: &impl Serialize) -> Result<bool, Problem> {
    check_name(name, MAX_NAME_CHARS)?;
    write_entry(state, section, name, encode_entry(entry)?).await
}

/// Defines the list, get, put and delete handlers of one registry section.
///
/// The handlers' names are their OpenAPI operation ids, and `nouns` go into their summaries. `response` is the type
/// that they return and the function that builds it from an entry. `request` is the body of a `PUT` and the function
/// that stores it.
macro_rules! registry_section_routes {
    (
        section: $section:expr,
        handlers: [$list:ident, $get:ident, $put:ident, $delete:ident],
        paths: [$list_path:literal, $entry_path:literal],
        nouns: [$plural:literal, $singular:literal],
        response: $view:ty => $to_view:expr,
        request: $body:ty => $store:expr,
    ) => {
        #[utoipa::path(
            get, path = $list_path, tag = "access", params(ListQuery),
            summary = concat!("Lists all ", $plural, " by name."),
            responses(
                (status = 200, description = "One page of the list", body = List<$view>),
                BadRequest, NodeStarting,
            )
        )]
        pub async fn $list(
            State(state): State<AdminState>,
            ApiQuery(query): ApiQuery<ListQuery>,
        ) -> Result<Json<List<$view>>, Problem> {
            list_entries(&state, $section, &query, $to_view)
        }

        #[utoipa::path(
            get, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
            summary = concat!("Returns ", $singular, "."),
            responses(
                (status = 200, description = "The entry", body = $view),
                BadRequest, NotFound, NodeStarting,
            )
        )]
        pub async fn $get(
            State(state): State<AdminState>,
            ApiPath(name): ApiPath<String>,
        ) -> Result<Json<$view>, Problem> {
            show_entry(&state, $section, &name, $to_view)
        }

        #[utoipa::path(
            put, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
            summary = concat!("Creates or updates ", $singular, "."),
            description = "The change applies to open connections within a second.",
            request_body = $body,
            responses(
                (status = 201, description = "The entry was created"),
                (status = 204, description = "The entry was changed"),
                BadRequest, UpgradeRequired, BodyNotJson, InvalidBody, ClusterUnavailable,
            )
        )]
        pub async fn $put(
            State(state): State<AdminState>,
            ApiPath(name): ApiPath<String>,
            ApiJson(body): ApiJson<$body>,
        ) -> Result<StatusCode, Problem> {
            let existed = $store(&state, &name, &body).await?;
            Ok(if existed { StatusCode::NO_CONTENT } else { StatusCode::CREATED })
        }

        #[utoipa::path(
            delete, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
            summary = concat!("Removes ", $singular, "."),
            description = "The change applies to open connections within a second.",
            responses(
                (status = 204, description = "The entry was removed"),
                BadRequest, NotFound, UpgradeRequired, ClusterUnavailable,
            )
        )]
        pub async fn $delete(
            State(state): State<AdminState>,
            ApiPath(name): ApiPath<String>,
        ) -> Result<StatusCode, Problem> {
            remove_entry(&state, $section, &name).await
        }
    };
}

registry_section_routes! {
    section: USERS_SECTION,
    handlers: [users, user, set_user, remove_user],
    paths: ["/api/v1/users", "/api/v1/users/{name}"],
    nouns: ["users", "a user"],
    response: UserView => user_view,
    request: NewUser => store_new_user,
}

registry_section_routes! {
    section: POLICIES_SECTION,
    handlers: [policies, policy, set_policy, remove_policy],
    paths: ["/api/v1/policies", "/api/v1/policies/{name}"],
    nouns: ["policies", "a policy"],
    response: Named<Policy> => named_view,
    request: Policy => store_policy,
}

registry_section_routes! {
    section: BLOCK_RULES_SECTION,
    handlers: [block_rules, block_rule, set_block_rule, remove_block_rule],
    paths: ["/api/v1/block-rules", "/api/v1/block-rules/{name}"],
    nouns: ["block rules", "a block rule"],
    response: Named<BlockRule> => named_view,
    request: BlockRule => store_block_rule,
}

registry_section_routes! {
    section: CLIENT_GROUPS_SECTION,
    handlers: [client_groups, client_group, set_client_group, remove_client_group],
    paths: ["/api/v1/client-groups", "/api/v1/client-groups/{name}"],
    nouns: ["client groups", "a client group"],
    response: Named<ClientGroup> => named_view,
    request: ClientGroup => store_group,
}

registry_section_routes! {
    section: TOPIC_SPACES_SECTION,
    handlers: [topic_spaces, topic_space, set_topic_space, remove_topic_space],
    paths: ["/api/v1/topic-spaces", "/api/v1/topic-spaces/{name}"],
    nouns: ["topic spaces", "a topic space"],
    response: Named<TopicSpace> => named_view,
    request: TopicSpace => store_space,
}

registry_section_routes! {
    section: PERMISSION_BINDINGS_SECTION,
    handlers: [permission_bindings, permission_binding, set_permission_binding, remove_permission_binding],
    paths: ["/api/v1/permission-bindings", "/api/v1/permission-bindings/{name}"],
    nouns: ["permission bindings", "a permission binding"],
    response: Named<PermissionBinding> => named_view,
    request: PermissionBinding => store_binding,
}

async fn store_group(state: &AdminState, name: &str, group: &ClientGroup) -> Result<bool, Problem> {
    group.check().map_err(Problem::invalid)?;
    store_entry(state, CLIENT_GROUPS_SECTION, name, group).await
}

async fn store_space(state: &AdminState, name: &str, space: &TopicSpace) -> Result<bool, Problem> {
    space.check().map_err(Problem::invalid)?;
    store_entry(state, TOPIC_SPACES_SECTION, name, space).await
}

/// Stores a binding without checking its group and topic space, which may be created later.
async fn store_binding(state: &AdminState, name: &str, binding: &PermissionBinding) -> Result<bool, Problem> {
    store_entry(state, PERMISSION_BINDINGS_SECTION, name, binding).await
}

async fn store_policy(state: &AdminState, name: &str, policy: &Policy) -> Result<bool, Problem> {
    policy.check().map_err(Problem::invalid)?;
    if let Some(level) = policy.required_level() {
        require_level(state, level).await?;
    }
    store_entry(state, POLICIES_SECTION, name, policy).await
}

/// Validates and stores a block rule. Returns whether it existed before.
pub async fn store_block_rule(state: &AdminState, name: &str, block: &BlockRule) -> Result<bool, Problem> {
    block.check().map_err(Problem::invalid)?;
    if block.needs_migration_level() {
        require_level(state, MIGRATION).await?;
    }
    store_entry(state, BLOCK_RULES_SECTION, name, block).await
}

/// Stores a user's account. Returns whether the user existed before.
pub async fn store_user(state: &AdminState, name: &str, mut account: Account) -> Result<bool, Problem> {
    if account.needs_migration_level() {
        require_level(state, MIGRATION).await?;
    }
    // Importing a user again must not restore a hash that was since upgraded to a stronger one.
    let stored = state.cluster()?.roster().registry_entry(USERS_SECTION, name).and_then(parse_value::<Account>);
    if let Some(mut stored) = stored.filter(|stored| stored.has_replaced(&account)) {
        stored.superuser = account.superuser;
        account = stored;
    }
    store_entry(state, USERS_SECTION, name, &account).await
}

async fn store_new_user(state: &AdminState, name: &str, user: &NewUser) -> Result<bool, Problem> {
    let mut account = account_from_request(user.clone()).await?;
    account.superuser = user.superuser;
    store_user(state, name, account).await
}

/// Fails with 409 unless the cluster has reached this feature level, which all nodes need to read the entry.
async fn require_level(state: &AdminState, level: u32) -> Result<(), Problem> {
    let is_reached = state.cluster()?.wait_for_feature_level(level).await;
    let reason = "not every node's version can read such an entry: upgrade them all (GET /api/v1/cluster, `level`)";
    if is_reached { Ok(()) } else { Err(Problem::conflict(reason)) }
}

async fn account_from_request(user: NewUser) -> Result<Account, Problem> {
    match (user.password, user.password_hash) {
        (Some(password), None) => account_from_password(password, user.scram).await,
        (None, Some(_)) if user.scram => Err(Problem::invalid("scram: this needs the password itself, not its hash")),
        (None, Some(hash)) => {
            Account::with_hash(&hash).map_err(|reason| Problem::invalid(format!("password_hash: {reason}")))
        }
        (Some(_), Some(_)) | (None, None) => Err(Problem::invalid("give either password or password_hash")),
    }
}

/// Hashes a password on a blocking thread, and returns an account with that hash.
pub async fn account_from_password(password: String, scram: bool) -> Result<Account, Problem> {
    if password.is_empty() {
        return Err(Problem::invalid("password: it must not be empty"));
    }
    let hashed = spawn_blocking(move || Account::with_password(&password, scram)).await;
    let hashed = hashed.map_err(Problem::internal)?;
    hashed.map_err(|error| Problem::internal(format!("the password cannot be hashed: {error}")))
}
