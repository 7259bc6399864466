//! The users of the registry, as those of EMQX's built-in database.

use axum::{
    Extension, Json,
    extract::State,
    http::StatusCode,
    response::{IntoResponse as _, Response},
};
use rollcall_access::{Account, USERS};
use serde::Deserialize;
use serde_json::{Value, json};

use super::errors::failure;
use super::listing::{Page, Parameters, search};
use crate::audit::Detail;
use crate::extract::{BodyOf, PathOf, QueryOf};
use crate::problem::Problem;
use crate::registry;
use crate::registry::access::{hashed, store_user};
use crate::state::AdminState;

const AUTHENTICATOR: &str = "password_based:built_in_database";

#[derive(Deserialize)]
pub struct NewUser {
    user_id: String,
    password: String,
    #[serde(default)]
    is_superuser: bool,
}

/// What is left out stays as it is.
#[derive(Deserialize)]
pub struct Change {
    password: Option<String>,
    is_superuser: Option<bool>,
}

fn check(authenticator: &str) -> Result<(), Problem> {
    let unknown = || Problem::not_found(format!("the only authenticator with users is {AUTHENTICATOR}"));
    (authenticator == AUTHENTICATOR).then_some(()).ok_or_else(unknown)
}

fn view(name: &str, is_superuser: bool) -> Value {
    json!({ "user_id": name, "is_superuser": is_superuser })
}

fn find(state: &AdminState, name: &str) -> Result<Account, Problem> {
    registry::decode(name, &registry::find(state, USERS, name)?)
}

async fn store(
    state: &AdminState,
    name: &str,
    mut account: Account,
    is_superuser: bool,
) -> Result<Json<Value>, Problem> {
    account.superuser = is_superuser;
    store_user(state, name, account).await?;
    Ok(Json(view(name, is_superuser)))
}

pub async fn list(
    State(state): State<AdminState>,
    PathOf(authenticator): PathOf<String>,
    QueryOf(asked): QueryOf<Parameters>,
) -> Result<Json<Page>, Problem> {
    check(&authenticator)?;
    let wanted = asked.parsed::<bool>("is_superuser")?;
    let listing = search(&state, move |roster| {
        let found = roster.entries(USERS, None).filter(|(name, value)| {
            asked.allows("like_user_id", |part| name.contains(part))
                && wanted.is_none_or(|wanted| wanted == Account::is_superuser(value))
        });
        asked.page(found, |(name, value)| view(name, Account::is_superuser(value)))
    });
    listing.await.map(Json)
}

pub async fn create(
    State(state): State<AdminState>,
    PathOf(authenticator): PathOf<String>,
    BodyOf(NewUser { user_id, password, is_superuser }): BodyOf<NewUser>,
) -> Result<Response, Problem> {
    check(&authenticator)?;
    if user_id.is_empty() {
        return Err(Problem::invalid("user_id: it must not be empty"));
    }
    let account = hashed(password, false).await?;
    if state.cluster()?.roster().entry(USERS, &user_id).is_some() {
        return Ok(failure(StatusCode::CONFLICT, "ALREADY_EXISTS", "there is a user with this name already"));
    }
    let stored = store(&state, &user_id, account, is_superuser).await.map(|user| (StatusCode::CREATED, user));
    Ok((Extension(Detail::What(format!("save the user {user_id}"))), stored).into_response())
}

pub async fn one(
    State(state): State<AdminState>,
    PathOf((authenticator, name)): PathOf<(String, String)>,
) -> Result<Json<Value>, Problem> {
    check(&authenticator)?;
    Ok(Json(view(&name, find(&state, &name)?.superuser)))
}

pub async fn change(
    State(state): State<AdminState>,
    PathOf((authenticator, name)): PathOf<(String, String)>,
    BodyOf(change): BodyOf<Change>,
) -> Result<Json<Value>, Problem> {
    check(&authenticator)?;
    let before = find(&state, &name)?;
    let is_superuser = change.is_superuser.unwrap_or(before.superuser);
    let account = match change {
        Change { password: Some(password), .. } => hashed(password, before.has_scram()).await?,
        Change { is_superuser: Some(_), .. } => before,
        Change { .. } => return Err(Problem::invalid("give password, is_superuser or both")),
    };
    store(&state, &name, account, is_superuser).await
}

pub async fn remove(
    State(state): State<AdminState>,
    PathOf((authenticator, name)): PathOf<(String, String)>,
) -> Result<StatusCode, Problem> {
    check(&authenticator)?;
    registry::remove(&state, USERS, &name).await
}
