//! Routes for access control: users, policies, block rules, client groups, topic spaces and permission bindings.

use axum::Json;
use axum::extract::State;
use axum::http::{HeaderMap, StatusCode};
use bytes::Bytes;
use rollcall_access::space::{ClientGroup, PermissionBinding, TopicSpace};
use rollcall_access::{BlockRule, Policy};
use rollcall_api::access::{AccessSettings, Named};
use rollcall_api::users::{MqttUserView, SetUserRequest};
use rollcall_cluster::Cluster;
use serde::de::DeserializeOwned;
use serde_json::{Map, Value};

use super::access_state::AccessState;
use super::saving::SaveOutcome;
use super::users::{SetUserQuery, decode_user_view, remove_user_entry, save_user};
use super::{decode_entry, get_entry_as_json, list_entries, remove_entry};
use crate::deferred::Deferred;
use crate::extract::{ApiJson, ApiPath, ApiQuery};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::resources::services::ResourceServices;
use crate::resources::{BLOCK_RULES, CLIENT_GROUPS, PERMISSION_BINDINGS, POLICY_RESOURCE, TOPIC_SPACES, USER_RESOURCE};
use crate::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NodeStarting, NotFound, StateConflict,
};

/// Decodes the stored JSON of any registry entry, and pairs it with the entry's name.
fn decode_entry_with_name<T: DeserializeOwned>(name: &str, value: &Bytes) -> Result<Named<T>, Problem> {
    Ok(Named { name: name.to_owned(), entry: decode_entry(name, value)? })
}

/// Expands to the call that stores the body of a `PUT`: the given function with its query, or else the resource's own.
macro_rules! store_body {
    ($resource:expr, $services:expr, $name:expr, $body:expr) => {
        $resource.put($services, $name, $body)
    };
    ($resource:expr, $services:expr, $name:expr, $body:expr, $store:expr, $query:expr) => {
        $store($services, $name, $body, $query)
    };
}

/// Expands to the call that removes an entry: the given function, or else [`remove_entry`].
macro_rules! remove_entry_of {
    ($resource:expr, $services:expr, $name:expr) => {
        remove_entry($services.cluster.get()?, $resource.section, $name)
    };
    ($resource:expr, $services:expr, $name:expr, $remove:expr) => {
        $remove(&$services, $resource.section, $name)
    };
}

/// Defines the list, get, put and delete handlers of one resource.
///
/// `list` and `entry` each have a handler, its operation id, its path, and the noun for summaries. `response` is the type
/// that they return and the function that builds it from an entry. `request` is the schema of a `PUT`'s body. `query` is
/// its query, with the function that stores the body then. `headers` describes the headers of its response.
macro_rules! registry_section_routes {
    (
        resource: $resource:ident,
        $(list: [$list:ident, $list_id:literal, $list_path:literal, $plural:literal],)?
        entry: [$get:ident, $get_id:literal, $entry_path:literal, $singular:literal],
        changes: [$put:ident, $delete:ident],
        response: $view:ty => $to_view:expr,
        request: $body:ty,
        $(query: $query:ident: $query_type:ident => $store:expr,)?
        $(remove: $remove:expr,)?
        $(headers: $headers_description:literal,)?
    ) => {
        $(
            #[utoipa::path(
                get, operation_id = $list_id, path = $list_path, tag = "access", params(ListQuery),
                summary = concat!("Lists all ", $plural, " by name."),
                responses(
                    (status = 200, description = "One page of the list", body = List<$view>),
                    BadRequest, NodeStarting,
                )
            )]
            pub async fn $list(
                State(cluster): State<Deferred<Cluster>>,
                ApiQuery(query): ApiQuery<ListQuery>,
            ) -> Result<Json<List<$view>>, Problem> {
                list_entries(&cluster, $resource.section, &query, $to_view)
            }
        )?

        #[utoipa::path(
            get, operation_id = $get_id, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
            summary = concat!("Returns ", $singular, "."),
            responses(
                (status = 200, description = "The entry", body = $view),
                BadRequest, NotFound, NodeStarting,
            )
        )]
        pub async fn $get(
            State(cluster): State<Deferred<Cluster>>,
            ApiPath(name): ApiPath<String>,
        ) -> Result<Json<$view>, Problem> {
            get_entry_as_json(cluster.get()?, $resource.section, &name, $to_view)
        }

        #[utoipa::path(
            put, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded") $(, $query_type)?),
            summary = concat!("Creates or updates ", $singular, "."),
            description = concat!("The change applies to open connections within a second." $(, " ", $headers_description)?),
            request_body = $body,
            responses(
                (status = 201, description = "The entry was created"),
                (status = 204, description = "The entry was changed"),
                BadRequest, StateConflict, BodyNotJson, InvalidBody, ClusterUnavailable,
            )
        )]
        pub(crate) async fn $put(
            State(services): State<ResourceServices>,
            ApiPath(name): ApiPath<String>,
            $(ApiQuery($query): ApiQuery<$query_type>,)?
            ApiJson(body): ApiJson<Map<String, Value>>,
        ) -> Result<(StatusCode, SaveOutcome, HeaderMap), Problem> {
            let (outcome, headers) = store_body!($resource, &services, &name, body.into() $(, $store, $query)?).await?;
            Ok((outcome.status(), outcome, headers))
        }

        #[utoipa::path(
            delete, path = $entry_path, tag = "access", params(("name" = String, Path, description = "The name, percent-encoded")),
            summary = concat!("Removes ", $singular, "."),
            description = "The change applies to open connections within a second.",
            responses(
                (status = 204, description = "The entry was removed"),
                BadRequest, NotFound, StateConflict, ClusterUnavailable,
            )
        )]
        pub async fn $delete(
            State(services): State<ResourceServices>,
            ApiPath(name): ApiPath<String>,
        ) -> Result<StatusCode, Problem> {
            remove_entry_of!($resource, services, &name $(, $remove)?).await
        }
    };
}

registry_section_routes! {
    resource: USER_RESOURCE,
    entry: [get_user, "user", "/api/v1/users/{name}", "a user"],
    changes: [set_user, remove_user],
    response: MqttUserView => decode_user_view,
    request: SetUserRequest,
    query: query: SetUserQuery => save_user,
    remove: remove_user_entry,
    headers: "The response has a `Rollcall-Warning` header if a users file hides the user.",
}

registry_section_routes! {
    resource: POLICY_RESOURCE,
    list: [list_policies, "policies", "/api/v1/policies", "policies"],
    entry: [get_policy, "policy", "/api/v1/policies/{name}", "a policy"],
    changes: [set_policy, remove_policy],
    response: Named<Policy> => decode_entry_with_name,
    request: Policy,
    headers: "The response has a `Rollcall-Warning` header for each likely mistake.",
}

registry_section_routes! {
    resource: BLOCK_RULES,
    list: [list_block_rules, "block_rules", "/api/v1/block-rules", "block rules"],
    entry: [get_block_rule, "block_rule", "/api/v1/block-rules/{name}", "a block rule"],
    changes: [set_block_rule, remove_block_rule],
    response: Named<BlockRule> => decode_entry_with_name,
    request: BlockRule,
}

registry_section_routes! {
    resource: CLIENT_GROUPS,
    list: [list_client_groups, "client_groups", "/api/v1/client-groups", "client groups"],
    entry: [get_client_group, "client_group", "/api/v1/client-groups/{name}", "a client group"],
    changes: [set_client_group, remove_client_group],
    response: Named<ClientGroup> => decode_entry_with_name,
    request: ClientGroup,
}

registry_section_routes! {
    resource: TOPIC_SPACES,
    list: [list_topic_spaces, "topic_spaces", "/api/v1/topic-spaces", "topic spaces"],
    entry: [get_topic_space, "topic_space", "/api/v1/topic-spaces/{name}", "a topic space"],
    changes: [set_topic_space, remove_topic_space],
    response: Named<TopicSpace> => decode_entry_with_name,
    request: TopicSpace,
}

registry_section_routes! {
    resource: PERMISSION_BINDINGS,
    list: [list_permission_bindings, "permission_bindings", "/api/v1/permission-bindings", "permission bindings"],
    entry: [get_permission_binding, "permission_binding", "/api/v1/permission-bindings/{name}", "a permission binding"],
    changes: [set_permission_binding, remove_permission_binding],
    response: Named<PermissionBinding> => decode_entry_with_name,
    request: PermissionBinding,
}

/// Returns the access settings that are in force on the responding node, without secrets.
#[utoipa::path(
    get, operation_id = "access_settings", path = "/api/v1/access/settings", tag = "access",
    responses((status = 200, description = "The settings", body = AccessSettings))
)]
pub async fn get_access_settings(State(access): State<AccessState>) -> Json<AccessSettings> {
    Json(AccessSettings::clone(&access.settings.load()))
}
