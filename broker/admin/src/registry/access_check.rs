//! The route that evaluates an access request for a client, and reports the deciding rule.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};

use axum::{Json, extract::State};
use rollcall_access::{AccessRequest, PolicyAction, RuleDecision};
use rollcall_proto::packet::QoS;
use rollcall_proto::topic;
use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::extract::ApiQuery;
use crate::problem::Problem;
use crate::responses::{BadRequest, NodeStarting};
use crate::state::AdminState;

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct AccessCheckQuery {
    /// The client id.
    clientid: String,
    #[param(inline)]
    action: PolicyAction,
    /// The topic to publish to, or the topic filter to subscribe to.
    topic: Option<String>,
    /// 0, 1 or 2; 0 by default.
    #[serde(default)]
    #[param(maximum = 2)]
    qos: u8,
    /// Whether the message has the retain flag.
    #[serde(default)]
    retain: bool,
    /// The client's username. By default that of its session.
    username: Option<String>,
    /// The client's IP address. By default that of its session.
    #[param(value_type = Option<String>)]
    ip: Option<IpAddr>,
    /// The listener that the client connects to. By default that of its session, or else the first one by name.
    listener: Option<String>,
}

impl AccessCheckQuery {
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

/// The policy or other rule that decided an access check, as a reference to its entry at `/api/v1/SECTION/NAME`.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = RuleView)]
pub struct DecidingRuleRef {
    /// The registry section, such as `policies`.
    section: &'static str,
    name: String,
}

/// The result of an access check: whether the client's action is allowed, and which rule decided that.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = CheckView)]
pub struct AccessCheckResult {
    allowed: bool,
    /// The deciding rule in words, such as `the policy own`.
    decided_by: String,
    /// The deciding rule. Null if it is not a registry entry.
    rule: Option<DecidingRuleRef>,
    /// The username that the check assumed.
    username: Option<String>,
    /// The IP address that the check assumed. Null if none is known.
    #[schema(value_type = Option<String>)]
    ip: Option<IpAddr>,
    /// The listener that the check assumed.
    listener: String,
}

/// Checks whether a client may connect, publish, subscribe or receive, and returns the deciding rule.
///
/// The check assumes that the client has authenticated as its username. The claims of its token and certificate are not
/// available, so policies with `${Claim.…}` or `${Certificate.…}` allow nothing. The `access.http` server is not
/// queried.
#[utoipa::path(
    get, operation_id = "check", path = "/api/v1/access/check", tag = "access", params(AccessCheckQuery),
    responses(
        (status = 200, description = "The decision", body = AccessCheckResult),
        BadRequest, NodeStarting,
    )
)]
pub async fn check_access(
    State(state): State<AdminState>,
    ApiQuery(query): ApiQuery<AccessCheckQuery>,
) -> Result<Json<AccessCheckResult>, Problem> {
    let request = query.to_access_request()?;
    let directory = state.access_directory()?;
    let peer = state.cluster()?.roster().session(&query.clientid).map(|session| session.peer.clone());
    let username = query.username.clone().or_else(|| peer.as_ref()?.username().map(str::to_owned));
    let ip = query.ip.or_else(|| Some(peer.as_ref()?.peername().parse::<SocketAddr>().ok()?.ip()));
    let address = ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into());
    let candidate_listeners = directory.listeners_at(peer.as_ref().map_or("", |peer| peer.sockname()));
    let listener = query.listener.as_deref().or(candidate_listeners.first().copied()).unwrap_or_default().to_owned();
    let RuleDecision { is_allowed: allowed, deciding_rule, entry } = directory.decide(
        &query.clientid,
        username.as_deref(),
        address,
        &listener,
        state.is_access_allowed_by_default(),
        request,
    );
    let fallback = if query.action == PolicyAction::Receive { "the subscription alone" } else { "access.default" };
    let decided_by = deciding_rule.unwrap_or_else(|| format!("{fallback}, as no policy fits"));
    let rule = entry.map(|(section, name)| DecidingRuleRef { section, name });
    Ok(Json(AccessCheckResult { allowed, decided_by, rule, username, ip, listener }))
}
