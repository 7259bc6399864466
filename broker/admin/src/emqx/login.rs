//! A token in exchange for the name and the secret of a key.

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use rollcall_config::version;
use serde::Deserialize;
use serde_json::json;

use super::errors::failure;
use crate::audit::Detail;
use crate::auth::role::Role;
use crate::extract::BodyOf;
use crate::state::AdminState;

#[derive(Deserialize)]
pub struct Login {
    username: String,
    password: String,
}

pub async fn login(State(state): State<AdminState>, BodyOf(login): BodyOf<Login>) -> Response {
    let answer = |token: &str, role: Role| {
        let role = if role == Role::Admin { "administrator".to_owned() } else { role.to_string() };
        Json(json!({ "token": token, "role": role, "version": version(), "license": { "edition": "opensource" } }))
    };
    let credentials = state.credentials.load();
    if !credentials.are_needed() {
        return answer("not-needed", Role::Admin).into_response();
    }
    match credentials.log_in(&login.username, &login.password) {
        Some((session, token)) => {
            (Extension(Detail::Who(session.user, session.role)), answer(&token, session.role)).into_response()
        }
        None => {
            failure(StatusCode::UNAUTHORIZED, "BAD_USERNAME_OR_PWD", "send a name and a secret from http.api_keys_file")
        }
    }
}
