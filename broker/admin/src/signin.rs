//! Signing in to the live page: with a token, or at a provider of OpenID Connect. Either way the browser gets a cookie that any
//! node accepts.

pub(super) mod provider;

use std::sync::Arc;

use axum::{
    Extension, Json,
    extract::{Query, Request, State},
    http::{HeaderMap, HeaderName, Method, StatusCode, header},
    response::{AppendHeaders, IntoResponse, Redirect, Response},
    routing::get,
};
use bytes::Bytes;
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use subtle::ConstantTimeEq;
use tokio::task::spawn_blocking;
use utoipa::ToSchema;

use super::{
    ApiRoutes,
    audit::Record,
    auth::{COOKIES, SIGNED_OUT, Who, cookie, credentials::Session, role::Role},
    page,
    problem::Problem,
    registry,
    state::AdminState,
};
use provider::{Person, Provider, Trouble, refusal};

const START: &str = "/api/v1/signin/start";
const CALLBACK: &str = "/api/v1/signin/callback";
/// Keeps the ticket of an attempt to sign in, until the browser comes back from the provider.
const TICKETS: [&str; 2] = ["__Host-rollcall-signin", "rollcall-signin"];
/// Seconds that somebody has for signing in at the provider.
const ATTEMPT: u64 = 600;
/// Sessions that were signed out and have not expired yet. Each takes some room on every node.
const MOST_SIGNED_OUT: usize = 10_000;

/// Who asks, and how people can sign in.
#[derive(Debug, Serialize, ToSchema)]
pub struct SignIn {
    /// The name of the person, or the configuration key of the token. Null if nobody is signed in, or nobody has to.
    user: Option<String>,
    /// What they may do. Null if nobody is signed in.
    role: Option<Role>,
    /// When the session ends, in milliseconds since 1970; null without a session.
    ends: Option<u64>,
    /// Whether people can sign in with a token.
    token: bool,
    /// The host name of the provider where people can sign in; null if there is none.
    provider: Option<String>,
    /// Where a browser begins to sign in at the provider.
    start: Option<String>,
}

/// Tells who is signed in, and how people can sign in.
#[utoipa::path(
    get, path = "/api/v1/signin", tag = "operators",
    responses((status = 200, description = "Who asks, with their role", body = SignIn))
)]
pub(super) async fn signin(State(state): State<AdminState>, Extension(who): Extension<Option<Who>>) -> Json<SignIn> {
    let provider = state.provider.load();
    let session = who.as_ref().and_then(|who| who.session.as_ref());
    Json(SignIn {
        ends: session.map(|session| session.ends * 1000),
        role: who.as_ref().map(|who| who.role),
        token: state.credentials.load().have_token_for_people(),
        provider: provider.as_ref().map(|provider| provider.name().to_owned()),
        start: provider.as_ref().map(|provider| provider.start()),
        user: who.and_then(|who| who.user),
    })
}

/// Signs a browser in: for the token that is sent, it gets a cookie.
///
/// Requests with this cookie that change something also need the header `X-Rollcall-Page`. Programs send their token with each
/// request instead.
#[utoipa::path(
    post, path = "/api/v1/signin", tag = "operators",
    responses((status = 204, description = "The answer sets the cookie, unless nobody has to sign in"))
)]
pub(super) async fn sign_in(
    State(state): State<AdminState>,
    Extension(who): Extension<Option<Who>>,
    headers: HeaderMap,
) -> Response {
    let with_token = who.filter(|who| who.user.is_some() && who.session.is_none());
    let admitted = with_token.and_then(|who| state.credentials.load().admit_token(who.role));
    let Some((session, value)) = admitted else { return StatusCode::NO_CONTENT.into_response() };
    // Browsers say here how they have reached the page, also if a load balancer speaks TLS for this node.
    let origin = headers.get(header::ORIGIN).and_then(|origin| origin.to_str().ok());
    let is_secure = origin.is_some_and(|origin| origin.starts_with("https://"));
    (StatusCode::NO_CONTENT, AppendHeaders([of_session(&session, &value, is_secure)])).into_response()
}

/// Signs a browser out: its cookie is no longer accepted by any node.
#[utoipa::path(
    delete, path = "/api/v1/signin", tag = "operators",
    responses(
        (status = 204, description = "Nobody is signed in any more"),
        (status = 409, description = "Too many sessions were signed out in a short time", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time. The browser has lost its cookie, but a copy of it would be accepted", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn sign_out(State(state): State<AdminState>, Extension(who): Extension<Option<Who>>) -> Response {
    let ended = match who.and_then(|who| who.session) {
        Some(session) => end(&state, &session).await,
        None => Ok(()),
    };
    let answer = ended.map_or_else(IntoResponse::into_response, |()| StatusCode::NO_CONTENT.into_response());
    (AppendHeaders(COOKIES.map(forget)), answer).into_response()
}

/// Every node remembers that the session is over, until it would have expired.
async fn end(state: &AdminState, session: &Session) -> Result<(), Problem> {
    let now = wall_ms() / 1000;
    let ended: Vec<(String, u64)> = {
        let roster = state.cluster()?.roster().clone();
        let until = |value: &Bytes| serde_json::from_slice(value).unwrap_or_default();
        roster.entries(SIGNED_OUT, None).map(|(id, value)| (id.to_owned(), until(value))).collect()
    };
    let (over, left): (Vec<_>, Vec<_>) = ended.into_iter().partition(|(_, until)| *until < now);
    if left.len() >= MOST_SIGNED_OUT {
        return Err(Problem::conflict(
            "too many people have signed out in a short time: close the browser, and keep its cookies to yourself",
        ));
    }
    registry::write(state, SIGNED_OUT, &session.id, registry::encode(&session.ends)?).await?;
    registry::write_all(state, SIGNED_OUT, over.into_iter().map(|(id, _)| (id, None)).collect()).await
}

/// The pages between which the provider sends a browser. They are no part of the interface for programs.
pub(super) fn add(routes: ApiRoutes) -> ApiRoutes {
    routes.undocumented(None, Method::GET, START, get(start)).undocumented(None, Method::GET, CALLBACK, get(callback))
}

/// Sends a browser to the provider.
async fn start(State(state): State<AdminState>) -> Result<Response, Problem> {
    let provider = configured(&state)?;
    let is_secure = provider.is_secure();
    let ticket = format!("{}.{:032x}", wall_ms() / 1000 + ATTEMPT, rand::random::<u128>());
    let attempt = provider.attempt(&ticket);
    Ok(match ask(provider, move |provider| provider.begin(&attempt)).await {
        Ok(address) => {
            // `Lax`: the browser sends it when it comes back from another site.
            let ticket = set(TICKETS, &ticket, "Lax", is_secure, ATTEMPT);
            (AppendHeaders([ticket]), Redirect::to(&address)).into_response()
        }
        Err(trouble) => told(&trouble),
    })
}

/// What the provider sends along with the browser. Some add more.
#[derive(Debug, Default, Deserialize)]
struct Answer {
    code: Option<String>,
    state: Option<String>,
    error: Option<String>,
    error_description: Option<String>,
}

/// Takes a browser back from the provider, and signs it in.
async fn callback(State(state): State<AdminState>, request: Request) -> Result<Response, Problem> {
    let provider = configured(&state)?;
    let request = request.map(drop);
    let answer = Query::<Answer>::try_from_uri(request.uri()).map(|Query(answer)| answer).unwrap_or_default();
    let ticket = TICKETS.iter().find_map(|name| cookie(request.headers(), name)).unwrap_or_default();
    let attempt = provider.attempt(ticket);
    let is_fresh = ticket.split('.').next().and_then(|ends| ends.parse().ok()) > Some(wall_ms() / 1000);
    let shown = answer.state.unwrap_or_default();
    if !is_fresh || !bool::from(shown.as_bytes().ct_eq(attempt.state.as_bytes())) {
        let why = "This was not begun in this browser, or more than 10 minutes ago. Please sign in again.";
        return Ok(apology(StatusCode::BAD_REQUEST, why));
    }
    let is_secure = provider.is_secure();
    let found = match answer.code {
        Some(code) => ask(provider, move |provider| provider.finish(&attempt, &code)).await,
        None => Err(Trouble::Refused(refusal(&answer.error.into(), &answer.error_description.into()))),
    };
    let record = Record::new(&state.audit, &request, None);
    let (record, response) = match found {
        Ok(person) => {
            let words = format!("sign in (the provider calls them {})", person.subject);
            let record = record.of_person(&person.name, Some(person.role), words);
            (record, welcome(&state, person, is_secure))
        }
        Err(Trouble::NoRole { ref user, .. } | Trouble::GroupOverage { ref user, .. }) => {
            let record = record.of_person(user, None, "sign in without a role here".to_owned());
            (record, found.map_or_else(|trouble| told(&trouble), |_| StatusCode::OK.into_response()))
        }
        Err(trouble) => (record, told(&trouble)),
    };
    record.finish(response.status());
    Ok((AppendHeaders(TICKETS.map(forget)), response).into_response())
}

fn configured(state: &AdminState) -> Result<Arc<Provider>, Problem> {
    let provider = state.provider.load_full();
    provider.ok_or_else(|| Problem::not_found("people sign in with a token here: http.oidc.issuer is not set"))
}

/// Asks the provider, on a thread that may block.
async fn ask<T: Send + 'static>(
    provider: Arc<Provider>,
    question: impl FnOnce(&Provider) -> Result<T, Trouble> + Send + 'static,
) -> Result<T, Trouble> {
    let place = provider.places.clone().try_acquire_owned().map_err(|_| Trouble::Busy)?;
    let asked = spawn_blocking(move || {
        let _place = place;
        question(&provider)
    });
    asked.await.unwrap_or_else(|panic| std::panic::resume_unwind(panic.into_panic()))
}

/// The live page, with the cookie of a session.
fn welcome(state: &AdminState, person: Person, is_secure: bool) -> Response {
    match state.credentials.load().admit_person(person.name, person.role, person.groups) {
        Some((session, value)) => {
            (AppendHeaders([of_session(&session, &value, is_secure)]), Redirect::to("/")).into_response()
        }
        None => Problem::conflict("the configuration was changed meanwhile: sign in again").into_response(),
    }
}

fn told(trouble: &Trouble) -> Response {
    tracing::warn!(%trouble, "somebody could not sign in at the provider");
    let status = match trouble {
        Trouble::Refused(_) | Trouble::Token(_) | Trouble::NoRole { .. } | Trouble::GroupOverage { .. } => {
            StatusCode::FORBIDDEN
        }
        Trouble::Busy => StatusCode::SERVICE_UNAVAILABLE,
        Trouble::Web(_) | Trouble::Authorities(_) | Trouble::OtherIssuer { .. } | Trouble::Exposed(_) => {
            StatusCode::BAD_GATEWAY
        }
    };
    apology(status, &trouble.to_string())
}

/// A page that says why somebody is not signed in.
fn apology(status: StatusCode, why: &str) -> Response {
    let why = why.replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;");
    let body = format!(
        r#"<main class="login"><h1>You are not signed in</h1><p class="trouble" role="alert">{why}</p><p><a href="/">Back to Rollcall</a></p></main>"#
    );
    (status, page::html(&body)).into_response()
}

type Header = (HeaderName, String);

fn of_session(session: &Session, value: &str, is_secure: bool) -> Header {
    set(COOKIES, value, "Strict", is_secure, session.ends.saturating_sub(wall_ms() / 1000))
}

/// A cookie that scripts cannot read. `names`: where the browser speaks TLS, and where it does not. `lasts`: in seconds.
fn set([secure, plain]: [&str; 2], value: &str, same_site: &str, is_secure: bool, lasts: u64) -> Header {
    let (name, attribute) = if is_secure { (secure, "; Secure") } else { (plain, "") };
    let cookie = format!("{name}={value}; Path=/; Max-Age={lasts}; HttpOnly; SameSite={same_site}{attribute}");
    (header::SET_COOKIE, cookie)
}

fn forget(name: &str) -> Header {
    // Browsers ignore a cookie with this prefix that is not secure.
    let attribute = if name.starts_with("__Host-") { "; Secure" } else { "" };
    (header::SET_COOKIE, format!("{name}=; Path=/; Max-Age=0; HttpOnly; SameSite=Strict{attribute}"))
}
