//! Who sends a request, and whether their role may do that.
//!
//! Programs send a token, or to `/api/v5` an API key. People at the live page have a cookie, which any node accepts.

pub(super) mod credentials;
mod keys;
pub(super) mod role;

use std::sync::Arc;
use std::time::Duration;

use axum::{
    body::{Body, HttpBody as _},
    extract::{MatchedPath, Request, State},
    http::{HeaderMap, header},
    middleware::Next,
    response::{IntoResponse, Response},
};
use base64::{Engine as _, prelude::BASE64_STANDARD};
use futures_util::StreamExt as _;
use tokio::time::sleep;

use super::{
    audit::{Record, is_audited},
    problem::Problem,
    state::AdminState,
};
use crate::routes::RouteRoles;
use credentials::{API_KEY, Credentials, Session};
use role::{Role, is_emqx, is_harmless};

/// The names of the cookie. Browsers accept the first one only by TLS, and from no other host.
pub(super) const COOKIES: [&str; 2] = ["__Host-rollcall", "rollcall"];
/// The page sends this header. Other sites cannot: browsers would first ask this node whether they may, and it says no.
const FROM_PAGE: &str = "x-rollcall-page";
/// The section of the registry with the sessions that were ended by signing out, until they would have expired.
pub(super) const SIGNED_OUT: &str = "signed-out";
/// How often the credentials of an open stream are checked again.
const STREAM_RECHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Who sends a request.
#[derive(Clone, Debug)]
pub(super) struct Who {
    /// The name of a person, or the configuration key of a token. `None` if nobody has to show anything.
    pub user: Option<String>,
    pub role: Role,
    /// For those who have shown a cookie.
    pub session: Option<Session>,
}

impl AdminState {
    fn who(&self, request: &Request<()>) -> Option<Who> {
        let credentials = self.credentials.load();
        if !credentials.are_needed() {
            return Some(Who { user: None, role: Role::Admin, session: None });
        }
        if let Some(who) = with_api_key(&credentials, request) {
            return Some(who);
        }
        if let Some(shown) = shown(request, "bearer") {
            let role = credentials.role_of(shown)?;
            return Some(Who { user: Some(role.key().to_owned()), role, session: None });
        }
        let session = COOKIES.iter().find_map(|name| credentials.session_of(cookie(request.headers(), name)?))?;
        let is_over = self.cluster().is_ok_and(|cluster| cluster.roster().entry(SIGNED_OUT, &session.id).is_some());
        (!is_over).then(|| Who { user: Some(session.user.clone()), role: session.role, session: Some(session) })
    }
}

/// The value of a cookie.
pub(super) fn cookie<'a>(headers: &'a HeaderMap, name: &str) -> Option<&'a str> {
    let all = headers.get_all(header::COOKIE).iter().filter_map(|line| line.to_str().ok());
    all.flat_map(|line| line.split(';')).find_map(|pair| pair.trim().strip_prefix(name)?.strip_prefix('='))
}

/// Somebody who shows an API key, or the token that they got for it.
fn with_api_key(credentials: &Credentials, request: &Request<()>) -> Option<Who> {
    let path = Some(request.uri().path()).filter(|path| is_emqx(path))?;
    let (user, key) = match shown(request, "basic") {
        Some(encoded) => {
            let pair = String::from_utf8(BASE64_STANDARD.decode(encoded).ok()?).ok()?;
            let (name, secret) = pair.split_once(':')?;
            (format!("{API_KEY}{name}"), credentials.api_keys.proven(name, secret)?)
        }
        None => credentials.logged_in(shown(request, "bearer")?)?,
    };
    // Roles include each other, and none may only publish. The lowest one may do nothing in this API.
    let role = if key.only_publishes && !path.starts_with("/api/v5/publish") { Role::Metrics } else { key.role };
    Some(Who { user: Some(user), role, session: None })
}

/// What follows this scheme in the header `Authorization`.
fn shown<'a>(request: &'a Request<()>, wanted: &str) -> Option<&'a str> {
    let given = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?;
    let (scheme, token) = given.split_once(' ')?;
    scheme.eq_ignore_ascii_case(wanted).then(|| token.trim())
}

/// Whether a page of another site, open in an operator's browser, may have sent this. Where no token is needed or a cookie is
/// sent along, it would succeed.
fn may_come_from_another_site(request: &Request<()>, who: &Who) -> bool {
    if is_harmless(request.method()) {
        return false;
    }
    let site = request.headers().get("sec-fetch-site").and_then(|site| site.to_str().ok());
    let is_unmarked = who.session.is_some() && !request.headers().contains_key(FROM_PAGE);
    is_unmarked || matches!(site, Some("cross-site" | "same-site"))
}

/// Refuses requests without the role that their route needs, and records those that the audit list has.
///
/// Handlers can extract `Extension<Option<Who>>`, and `Extension<Role>` if the caller is known.
pub(super) async fn check(
    State((state, roles)): State<(AdminState, Arc<RouteRoles>)>,
    request: Request,
    next: Next,
) -> Response {
    let (head, body) = request.into_parts();
    let head = Request::from_parts(head, ());
    let who = state.who(&head);
    let record = is_audited(&head).then(|| Record::new(&state.audit, &head, who.as_ref()));
    let route = head.extensions().get::<MatchedPath>().map(MatchedPath::as_str);
    let needed = roles.required(head.method(), route);
    let refused = match (needed, &who) {
        (_, Some(who)) if may_come_from_another_site(&head, who) => Some(Problem::foreign_page()),
        (None, _) => None,
        (Some(_), None) => Some(Problem::unauthorized()),
        (Some(needed), Some(who)) => (who.role < needed).then(|| forbidden(who, needed)),
    };
    let response = match refused {
        Some(problem) => problem.into_response(),
        None => {
            let mut request = head.clone().map(|()| body);
            if let Some(who) = &who {
                request.extensions_mut().insert(who.role);
            }
            request.extensions_mut().insert(who);
            next.run(request).await
        }
    };
    if let Some(record) = record {
        record.with(response.extensions().get()).finish(response.status());
    }
    match needed {
        Some(needed) if response.body().size_hint().exact().is_none() => response
            .map(|stream| Body::from_stream(stream.into_data_stream().take_until(loses_role(state, head, needed)))),
        Some(_) | None => response,
    }
}

/// Waits until the credentials of a request no longer give the role: its sender has signed out, or a token, a key or a group was
/// changed.
async fn loses_role(state: AdminState, request: Request<()>, needed: Role) {
    loop {
        sleep(STREAM_RECHECK_INTERVAL).await;
        if state.who(&request).is_none_or(|who| who.role < needed) {
            return;
        }
    }
}

fn forbidden(who: &Who, needed: Role) -> Problem {
    let role = who.role;
    if who.session.is_some() {
        return Problem::forbidden(format!("this needs the role {needed}, but you are signed in with the role {role}"));
    }
    if who.user.as_ref().is_some_and(|user| user.starts_with(API_KEY)) {
        return Problem::forbidden(format!(
            "this needs the role {needed}, which this key does not have in http.api_keys_file"
        ));
    }
    let other = if needed == Role::Operator { "http.operator_token or " } else { "" };
    let key = if needed == Role::Operator { Role::Admin.key() } else { needed.key() };
    Problem::forbidden(format!(
        "this needs the role {needed}, but the token is for the role {role}: send the token of {other}{key}"
    ))
}
