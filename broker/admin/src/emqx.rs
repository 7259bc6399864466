//! A subset of EMQX's `/api/v5`, so that existing scripts keep working.
//!
//! It is only a translation layer: sessions, users, block rules, roles and the audit trail are those of `/api/v1`.

mod banned;
mod clients;
pub(super) mod errors;
mod listing;
mod login;
mod nodes;
mod publish;
mod users;

use axum::{
    extract::DefaultBodyLimit,
    http::Method,
    routing::{delete, get, post, put},
};

use super::ApiRoutes;
use super::auth::role::Role::{Admin, Operator, Viewer};
use super::publish::MAX_BODY_BYTES;

/// The size limit of a login request's body. It is small because the route needs no authentication, and parsed JSON can
/// take sixty times its size in memory.
const MAX_LOGIN_BODY_BYTES: usize = 16 << 10;

/// Adds the EMQX-compatible `/api/v5` routes, which are not part of the OpenAPI document.
pub(super) fn add_routes(routes: ApiRoutes) -> ApiRoutes {
    const USERS_PATH: &str = "/api/v5/authentication/{id}/users";
    const USER_PATH: &str = "/api/v5/authentication/{id}/users/{user_id}";
    let login = post(login::exchange_api_key_for_token).layer(DefaultBodyLimit::max(MAX_LOGIN_BODY_BYTES));
    let publish_limit = DefaultBodyLimit::max(MAX_BODY_BYTES);
    routes
        .add_undocumented_route(None, Method::POST, "/api/v5/login", login)
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/clients", get(clients::list_clients))
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/clients/{clientid}", get(clients::get_client))
        .add_undocumented_route(
            Some(Operator),
            Method::DELETE,
            "/api/v5/clients/{clientid}",
            delete(clients::disconnect_and_end_session),
        )
        .add_undocumented_route(
            Some(Viewer),
            Method::GET,
            "/api/v5/clients/{clientid}/subscriptions",
            get(clients::list_client_subscriptions),
        )
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/subscriptions", get(clients::list_subscriptions))
        .add_undocumented_route(
            Some(Operator),
            Method::POST,
            "/api/v5/publish",
            post(publish::publish_one).layer(publish_limit),
        )
        .add_undocumented_route(
            Some(Operator),
            Method::POST,
            "/api/v5/publish/bulk",
            post(publish::publish_bulk).layer(publish_limit),
        )
        .add_undocumented_route(Some(Viewer), Method::GET, USERS_PATH, get(users::list_users))
        .add_undocumented_route(Some(Admin), Method::POST, USERS_PATH, post(users::create_user))
        .add_undocumented_route(Some(Viewer), Method::GET, USER_PATH, get(users::get_user))
        .add_undocumented_route(Some(Admin), Method::PUT, USER_PATH, put(users::update_user))
        .add_undocumented_route(Some(Admin), Method::DELETE, USER_PATH, delete(users::remove_user))
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/banned", get(banned::list_active_bans))
        .add_undocumented_route(Some(Admin), Method::POST, "/api/v5/banned", post(banned::create_ban))
        .add_undocumented_route(
            Some(Admin),
            Method::DELETE,
            "/api/v5/banned/{as}/{*who}",
            delete(banned::remove_bans_for_target),
        )
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/stats", get(nodes::get_stats))
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/nodes", get(nodes::list_nodes))
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/nodes/{node}", get(nodes::get_node))
        .add_undocumented_route(Some(Viewer), Method::GET, "/api/v5/nodes/{node}/stats", get(nodes::get_node_stats))
}
