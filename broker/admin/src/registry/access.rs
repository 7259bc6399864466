//! Routes for access control: users, policies, block rules, client groups, topic spaces and permission bindings.

use axum::http::{HeaderMap, StatusCode};
use axum::{Json, extract::State};
use bytes::Bytes;
use rollcall_access::space::{ClientGroup, PermissionBinding, TopicSpace};
use rollcall_access::{
    BLOCK_RULES_SECTION, BlockRule, CLIENT_GROUPS_SECTION, MAX_NAME_CHARS, PERMISSION_BINDINGS_SECTION,
    POLICIES_SECTION, Policy, TOPIC_SPACES_SECTION, USERS_SECTION,
};
use rollcall_state::roster::level::MIGRATION;
use serde::{Serialize, de::DeserializeOwned};
use utoipa::ToSchema;

use super::policy_warnings::policy_warning_headers;
use super::saving::{SaveOutcome, save_entry};
use super::users::{
    MqttUserView, SetUserQuery, SetUserRequest, decode_user_view, remove_user_entry, save_user, user_warning_headers,
};
use super::{
    decode_entry, get_entry_as_json, list_entries, remove_entry, require_cluster_feature_level, validate_entry_name,
};
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NodeStarting, NotFound, UpgradeRequired,
};
use crate::state::AdminState;

/// A registry entry with its name.
#[derive(Debug, Serialize, ToSchema)]
pub struct Named<T> {
    name: String,
    #[serde(flatten)]
    entry: T,
}

/// Decodes the stored JSON of any registry entry, and pairs it with the entry's name.
fn decode_entry_with_name<T: DeserializeOwned>(name: &str, value: &Bytes) -> Result<Named<T>, Problem> {
    Ok(Named { name: name.to_owned(), entry: decode_entry(name, value)? })
}

/// Validates the name of a registry entry, and creates or replaces the entry.
async fn validate_name_and_upsert_entry(
    state: &AdminState,
    section: &str,
    name: &str,
    entry: &impl Serialize,
) -> Result<SaveOutcome, Problem> {
    validate_entry_name(name, MAX_NAME_CHARS)?;
    save_entry(state, section, name, entry).await
}

/// Expands to the given headers, or to none.
macro_rules! response_headers {
    () => {
        HeaderMap::new()
    };
    ($headers:expr) => {
        $headers
    };
}

/// Defines the list, get, put and delete handlers of one registry section.
///
/// `operation_ids` are for list and get; the others use their names. `nouns` go into summaries. `response` is the type
/// that they return and the function that builds it from an entry. `request` is the body of a `PUT` and the function
/// that stores it, which also gets the `query`.
/// `headers` describes the headers of its response, and names the function that returns them.
macro_rules! registry_section_routes {
    (
        section: $section:expr,
        handlers: [$list:ident, $get:ident, $put:ident, $delete:ident],
        operation_ids: [$list_id:literal, $get_id:literal],
        paths: [$list_path:literal, $entry_path:literal],
        nouns: [$plural:literal, $singular:literal],
        response: $view:ty => $to_view:expr,
        request: $body:ty => $store:expr,
        $(query: $query:ident: $query_type:ident,)?
        remove: $remove:expr,
        $(headers: $headers_description:literal => $to_headers:expr,)?
    ) => {
        #[utoipa::path(
            get, operation_id = $list_id, path = $list_path, tag = "access", params(ListQuery),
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
            get, operation_id = $get_id, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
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
            get_entry_as_json(&state, $section, &name, $to_view)
        }

        #[utoipa::path(
            put, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded") $(, $query_type)?),
            summary = concat!("Creates or updates ", $singular, "."),
            description = concat!("The change applies to open connections within a second." $(, " ", $headers_description)?),
            request_body = $body,
            responses(
                (status = 201, description = "The entry was created"),
                (status = 204, description = "The entry was changed"),
                BadRequest, UpgradeRequired, BodyNotJson, InvalidBody, ClusterUnavailable,
            )
        )]
        pub(crate) async fn $put(
            State(state): State<AdminState>,
            ApiPath(name): ApiPath<String>,
            $(ApiQuery($query): ApiQuery<$query_type>,)?
            ApiJson(body): ApiJson<$body>,
        ) -> Result<(StatusCode, SaveOutcome, HeaderMap), Problem> {
            let outcome = $store(&state, &name, &body $(, $query)?).await?;
            Ok((outcome.status(), outcome, response_headers!($($to_headers(&state, &name, &body))?)))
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
            $remove(&state, $section, &name).await
        }
    };
}

registry_section_routes! {
    section: USERS_SECTION,
    handlers: [list_users, get_user, set_user, remove_user],
    operation_ids: ["users", "user"],
    paths: ["/api/v1/users", "/api/v1/users/{name}"],
    nouns: ["users", "a user"],
    response: MqttUserView => decode_user_view,
    request: SetUserRequest => save_user,
    query: query: SetUserQuery,
    remove: remove_user_entry,
    headers: "The response has a `Rollcall-Warning` header if a users file hides the user." => user_warning_headers,
}

registry_section_routes! {
    section: POLICIES_SECTION,
    handlers: [list_policies, get_policy, set_policy, remove_policy],
    operation_ids: ["policies", "policy"],
    paths: ["/api/v1/policies", "/api/v1/policies/{name}"],
    nouns: ["policies", "a policy"],
    response: Named<Policy> => decode_entry_with_name,
    request: Policy => validate_and_upsert_policy,
    remove: remove_entry,
    headers: "The response has a `Rollcall-Warning` header for each likely mistake." => policy_warning_headers,
}

registry_section_routes! {
    section: BLOCK_RULES_SECTION,
    handlers: [list_block_rules, get_block_rule, set_block_rule, remove_block_rule],
    operation_ids: ["block_rules", "block_rule"],
    paths: ["/api/v1/block-rules", "/api/v1/block-rules/{name}"],
    nouns: ["block rules", "a block rule"],
    response: Named<BlockRule> => decode_entry_with_name,
    request: BlockRule => validate_and_upsert_block_rule,
    remove: remove_entry,
}

registry_section_routes! {
    section: CLIENT_GROUPS_SECTION,
    handlers: [list_client_groups, get_client_group, set_client_group, remove_client_group],
    operation_ids: ["client_groups", "client_group"],
    paths: ["/api/v1/client-groups", "/api/v1/client-groups/{name}"],
    nouns: ["client groups", "a client group"],
    response: Named<ClientGroup> => decode_entry_with_name,
    request: ClientGroup => validate_and_upsert_client_group,
    remove: remove_entry,
}

registry_section_routes! {
    section: TOPIC_SPACES_SECTION,
    handlers: [list_topic_spaces, get_topic_space, set_topic_space, remove_topic_space],
    operation_ids: ["topic_spaces", "topic_space"],
    paths: ["/api/v1/topic-spaces", "/api/v1/topic-spaces/{name}"],
    nouns: ["topic spaces", "a topic space"],
    response: Named<TopicSpace> => decode_entry_with_name,
    request: TopicSpace => validate_and_upsert_topic_space,
    remove: remove_entry,
}

registry_section_routes! {
    section: PERMISSION_BINDINGS_SECTION,
    handlers: [list_permission_bindings, get_permission_binding, set_permission_binding, remove_permission_binding],
    operation_ids: ["permission_bindings", "permission_binding"],
    paths: ["/api/v1/permission-bindings", "/api/v1/permission-bindings/{name}"],
    nouns: ["permission bindings", "a permission binding"],
    response: Named<PermissionBinding> => decode_entry_with_name,
    request: PermissionBinding => upsert_permission_binding,
    remove: remove_entry,
}

async fn validate_and_upsert_client_group(
    state: &AdminState,
    name: &str,
    group: &ClientGroup,
) -> Result<SaveOutcome, Problem> {
    group.check().map_err(Problem::invalid)?;
    validate_name_and_upsert_entry(state, CLIENT_GROUPS_SECTION, name, group).await
}

async fn validate_and_upsert_topic_space(
    state: &AdminState,
    name: &str,
    space: &TopicSpace,
) -> Result<SaveOutcome, Problem> {
    space.check().map_err(Problem::invalid)?;
    validate_name_and_upsert_entry(state, TOPIC_SPACES_SECTION, name, space).await
}

/// Creates or replaces a permission binding, without checking its client group and topic space, which may be created
/// later.
async fn upsert_permission_binding(
    state: &AdminState,
    name: &str,
    binding: &PermissionBinding,
) -> Result<SaveOutcome, Problem> {
    validate_name_and_upsert_entry(state, PERMISSION_BINDINGS_SECTION, name, binding).await
}

async fn validate_and_upsert_policy(state: &AdminState, name: &str, policy: &Policy) -> Result<SaveOutcome, Problem> {
    policy.check_effective().map_err(Problem::invalid)?;
    if let Some(level) = policy.required_level() {
        require_cluster_feature_level(state, level).await?;
    }
    validate_name_and_upsert_entry(state, POLICIES_SECTION, name, policy).await
}

/// Validates and stores a block rule.
pub(crate) async fn validate_and_upsert_block_rule(
    state: &AdminState,
    name: &str,
    block: &BlockRule,
) -> Result<SaveOutcome, Problem> {
    block.check().map_err(Problem::invalid)?;
    if block.needs_migration_level() {
        require_cluster_feature_level(state, MIGRATION).await?;
    }
    validate_name_and_upsert_entry(state, BLOCK_RULES_SECTION, name, block).await
}
