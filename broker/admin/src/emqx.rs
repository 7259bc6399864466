//! A part of EMQX's `/api/v5`, for the scripts that people already have. It only translates: sessions, users, block rules,
//! roles and the audit trail are those of `/api/v1`.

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
use super::publish::MOST_BODY;

/// Anybody can send a login, and parsed JSON can take sixty times its size.
const MAX_LOGIN_BODY_BYTES: usize = 16 << 10;

pub(super) fn add(routes: ApiRoutes) -> ApiRoutes {
    const USERS: &str = "/api/v5/authentication/{id}/users";
    const USER: &str = "/api/v5/authentication/{id}/users/{user_id}";
    let login = post(login::login).layer(DefaultBodyLimit::max(MAX_LOGIN_BODY_BYTES));
    let publish_limit = DefaultBodyLimit::max(MOST_BODY);
    routes
        .undocumented(None, Method::POST, "/api/v5/login", login)
        .undocumented(Some(Viewer), Method::GET, "/api/v5/clients", get(clients::list))
        .undocumented(Some(Viewer), Method::GET, "/api/v5/clients/{clientid}", get(clients::one))
        .undocumented(Some(Operator), Method::DELETE, "/api/v5/clients/{clientid}", delete(clients::kick))
        .undocumented(
            Some(Viewer),
            Method::GET,
            "/api/v5/clients/{clientid}/subscriptions",
            get(clients::subscriptions_of),
        )
        .undocumented(Some(Viewer), Method::GET, "/api/v5/subscriptions", get(clients::subscriptions))
        .undocumented(Some(Operator), Method::POST, "/api/v5/publish", post(publish::one).layer(publish_limit))
        .undocumented(Some(Operator), Method::POST, "/api/v5/publish/bulk", post(publish::bulk).layer(publish_limit))
        .undocumented(Some(Viewer), Method::GET, USERS, get(users::list))
        .undocumented(Some(Admin), Method::POST, USERS, post(users::create))
        .undocumented(Some(Viewer), Method::GET, USER, get(users::one))
        .undocumented(Some(Admin), Method::PUT, USER, put(users::change))
        .undocumented(Some(Admin), Method::DELETE, USER, delete(users::remove))
        .undocumented(Some(Viewer), Method::GET, "/api/v5/banned", get(banned::list))
        .undocumented(Some(Admin), Method::POST, "/api/v5/banned", post(banned::create))
        .undocumented(Some(Admin), Method::DELETE, "/api/v5/banned/{as}/{*who}", delete(banned::remove))
        .undocumented(Some(Viewer), Method::GET, "/api/v5/stats", get(nodes::stats))
        .undocumented(Some(Viewer), Method::GET, "/api/v5/nodes", get(nodes::list))
        .undocumented(Some(Viewer), Method::GET, "/api/v5/nodes/{node}", get(nodes::one))
        .undocumented(Some(Viewer), Method::GET, "/api/v5/nodes/{node}/stats", get(nodes::stats_of))
}
