//! What a client may do, and which rule decides it.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::{Json, extract::State};
use rollcall_access::{PolicyAction, RuleDecision, AccessRequest};
use rollcall_proto::packet::QoS;
use rollcall_proto::topic;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::extract::ApiQuery;
use crate::problem::Problem;
use crate::state::AdminState;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct CheckQuery {
    /// The client id.
    clientid: String,
    #[param(inline)]
    action: PolicyAction,
    /// The topic to publish to, or the topic filter to subscribe to.
    topic: Option<String>,
    /// 0, 1 or 2; 0 by default.
    #[serde(default)]
    qos: u8,
    /// Whether the message is to be retained.
    #[serde(default)]
    retain: bool,
    /// By default that of the client's session.
    username: Option<String>,
    /// The address that the client connects from. By default that of the client's session.
    #[param(value_type = Option<String>)]
    ip: Option<IpAddr>,
    /// The listener that the client connects to. By default that of its session, or else the first one by name.
    listener: Option<String>,
}

impl CheckQuery {
    fn to_access_request(&self) -> Result<AccessRequest<'_>, Problem> {
        let qos = QoS::from_bits(self.qos)
            .ok_or_else(|| Problem::bad_request(format!("qos={}: it must be 0, 1 or 2", self.qos)))?;
        let topic = self.topic.as_deref().unwrap_or_default();
        let is_valid = match self.action {
            PolicyAction::Connect => return Ok(AccessRequest::Connect),
            PolicyAction::Publish | PolicyAction::Receive => topic::validate_name(topic),
            PolicyAction::Subscribe => topic::validate_filter(topic),
        };
        is_valid.map_err(|error| Problem::bad_request(format!("topic={topic}: {error}")))?;
        Ok(match self.action {
            PolicyAction::Subscribe => AccessRequest::Subscribe { filter: topic, qos },
            PolicyAction::Receive => AccessRequest::Receive { topic, qos, retain: self.retain },
            PolicyAction::Connect | PolicyAction::Publish => AccessRequest::Publish { topic, qos, retain: self.retain },
        })
    }
}

/// An entry of the registry: `/api/v1/SECTION/NAME`.
#[derive(Debug, Serialize, ToSchema)]
pub struct RuleView {
    /// Such as `policies`.
    section: &'static str,
    name: String,
}

/// Whether a client may do something.
#[derive(Debug, Serialize, ToSchema)]
pub struct CheckView {
    allowed: bool,
    /// The rule that decides, such as `the policy own`.
    decided_by: String,
    /// Null if the rule is not an entry of the registry.
    rule: Option<RuleView>,
    /// Who the client was taken for.
    username: Option<String>,
    /// The address that it was taken to connect from; null if none is known.
    #[schema(value_type = Option<String>)]
    ip: Option<IpAddr>,
    /// The listener that it was taken to connect to.
    listener: String,
}

/// Tells whether a client may connect, publish, subscribe or receive, and which rule decides it.
///
/// The client counts as having proved its username. What only its token or certificate says is not known here: policies
/// with `${Claim.…}` or `${Certificate.…}` allow nothing. The server of `access.http` is not asked.
#[utoipa::path(
    get, operation_id = "check", path = "/api/v1/access/check", tag = "access", params(CheckQuery),
    responses(
        (status = 200, description = "The decision", body = CheckView),
        (status = 400, description = "A query parameter is missing, unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn check_access(
    State(state): State<AdminState>,
    ApiQuery(query): ApiQuery<CheckQuery>,
) -> Result<Json<CheckView>, Problem> {
    let request = query.to_access_request()?;
    let directory = state.directory()?;
    let peer = state.cluster()?.roster().session(&query.clientid).map(|session| session.peer.clone());
    let username = query.username.clone().or_else(|| peer.as_ref()?.username().map(str::to_owned));
    let ip = query.ip.or_else(|| Some(peer.as_ref()?.peername().parse::<SocketAddr>().ok()?.ip()));
    let address = ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let candidate_listeners = directory.listeners_at(peer.as_ref().map_or("", |peer| peer.sockname()));
    let listener = query.listener.as_deref().or(candidate_listeners.first().copied()).unwrap_or_default().to_owned();
    let RuleDecision { is_allowed: allowed, deciding_rule, entry } =
        directory.decide(&query.clientid, username.as_deref(), address, &listener, state.allows_by_default(), request);
    let fallback = if query.action == PolicyAction::Receive { "the subscription alone" } else { "access.default" };
    let decided_by = deciding_rule.unwrap_or_else(|| format!("{fallback}, as no policy fits"));
    let rule = entry.map(|(section, name)| RuleView { section, name });
    Ok(Json(CheckView { allowed, decided_by, rule, username, ip, listener }))
}
