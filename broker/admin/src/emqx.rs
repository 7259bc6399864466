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
    Router,
    extract::DefaultBodyLimit,
    routing::{MethodRouter, delete, get, post},
};

use super::{publish::MOST_BODY, state::AdminState};

pub(super) fn routes() -> [(&'static str, MethodRouter<AdminState>); 15] {
    [
        ("/api/v5/login", post(login::login)),
        ("/api/v5/clients", get(clients::list)),
        ("/api/v5/clients/{clientid}", get(clients::one).delete(clients::kick)),
        ("/api/v5/clients/{clientid}/subscriptions", get(clients::subscriptions_of)),
        ("/api/v5/subscriptions", get(clients::subscriptions)),
        ("/api/v5/publish", post(publish::one).layer(DefaultBodyLimit::max(MOST_BODY))),
        ("/api/v5/publish/bulk", post(publish::bulk).layer(DefaultBodyLimit::max(MOST_BODY))),
        ("/api/v5/authentication/{id}/users", get(users::list).post(users::create)),
        ("/api/v5/authentication/{id}/users/{user_id}", get(users::one).put(users::change).delete(users::remove)),
        ("/api/v5/banned", get(banned::list).post(banned::create)),
        ("/api/v5/banned/{as}/{*who}", delete(banned::remove)),
        ("/api/v5/stats", get(nodes::stats)),
        ("/api/v5/nodes", get(nodes::list)),
        ("/api/v5/nodes/{node}", get(nodes::one)),
        ("/api/v5/nodes/{node}/stats", get(nodes::stats_of)),
    ]
}

pub(super) fn add(router: Router<AdminState>) -> Router<AdminState> {
    routes().into_iter().fold(router, |router, (path, route)| router.route(path, route))
}
