//! The route that evaluates an access request for a client, and reports the deciding rule.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;

use axum::Json;
use axum::extract::State;
use rollcall_access::{AccessRequest, AssumedIdentity, LoginError, PolicyAction, Proof, RuleDecision};
use rollcall_api::access::{AccessCheckResult, DecidingRuleRef, IdentitySource};
use rollcall_cluster::Cluster;
use rollcall_core::accounting::denials::Denial;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::router::Router;
use rollcall_proto::client_id::ClientId;
use rollcall_proto::packet::QoS;
use rollcall_proto::topic;
use serde::Deserialize;
use utoipa::IntoParams;

use super::access_state::AccessState;
use crate::deferred::Deferred;
use crate::extract::ApiQuery;
use crate::presence::PresenceQueries;
use crate::presence::records::find_client;
use crate::problem::Problem;
use crate::responses::{BadRequest, NodeStarting};
use crate::sessions::drops::{ClientDrops, denial_view};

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
    /// The client's username. By default its last one.
    username: Option<String>,
    /// The client's IP address. By default its last one.
    #[param(value_type = Option<String>)]
    ip: Option<IpAddr>,
    /// The listener that the client connects to. By default its last one if that is known, or else the first one by name.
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

/// The part of an access check that comes from `access.database`.
struct DatabaseFinding {
    description: String,
    /// What the database adds to the client's login, or `None` if the client cannot log in.
    granted: Option<Proof>,
}

impl DatabaseFinding {
    /// Returns `None` if the client's login does not depend on the database.
    async fn look_up(access: &AccessState, presence: &PresenceQueries, identity: AssumedIdentity<'_>) -> Option<Self> {
        let settings = access.settings.load_full();
        let directory = access.directory().ok()?;
        let has_account = identity.username.is_some_and(|name| directory.account(identity.listener, name).is_some());
        let listener = settings.listener(identity.listener).filter(|listener| listener.asks_database(has_account))?;
        let mut finding = match access.backends()?.look_up_in_database(identity).await? {
            Ok(proof) => DatabaseFinding { description: "the client has a row".to_owned(), granted: Some(proof) },
            Err(refusal) => {
                let may_log_in = refusal == LoginError::RowMissing && (has_account || !listener.requires_password());
                DatabaseFinding { description: refusal.to_string(), granted: may_log_in.then(Proof::default) }
            }
        };
        // The check has no password, so only a real login shows whether the hash differs.
        let record = find_client(presence, identity.client_id).await.unwrap_or_default();
        if let Some(detail) = record.last_refusal.and_then(|refusal| refusal.detail) {
            finding.description = format!("{}; last refusal: {detail}", finding.description);
        }
        Some(finding)
    }
}

/// Who a client was when it last connected or tried to.
#[derive(Default)]
struct LastIdentity {
    source: IdentitySource,
    username: Option<String>,
    peername: Option<SocketAddr>,
    /// The node's address, which tells the listener. Empty if it is not known.
    sockname: String,
}

impl LastIdentity {
    async fn find(
        cluster: &Cluster,
        presence: &PresenceQueries,
        client_id: &str,
        last_denial: Option<&Denial>,
    ) -> Result<Self, Problem> {
        let identity = |source, username, peername: &str| LastIdentity {
            source,
            username,
            peername: peername.parse().ok(),
            sockname: String::new(),
        };
        if let Ok(client_id) = ClientId::parse(client_id)
            && let Some(peer) = cluster.roster().sessions().get(client_id).map(|session| &session.peer)
        {
            let found = identity(IdentitySource::Session, peer.username().map(Into::into), peer.peername());
            return Ok(LastIdentity { sockname: peer.sockname().to_owned(), ..found });
        }
        let record = find_client(presence, client_id).await.unwrap_or_default();
        // Anyone can be refused with any client id, so a refusal counts only for a client that has never connected.
        Ok(match (record.peername, last_denial, record.last_refusal) {
            (Some(peername), ..) => identity(IdentitySource::LastConnection, record.username, &peername),
            (_, Some(denial), _) => {
                identity(IdentitySource::LastConnection, denial.username.clone(), &denial.peername.to_string())
            }
            (.., Some(refusal)) => identity(IdentitySource::LastRefusal, refusal.username, &refusal.peername),
            (None, None, None) => LastIdentity::default(),
        })
    }
}

/// Checks whether a client may connect, publish, subscribe or receive, and returns the deciding rule.
///
/// The check uses the client's last identity, and returns it. The claims of its token and certificate are not
/// available, so policies with `${Claim.…}` or `${Certificate.…}` allow nothing. The `access.http` server is not
/// queried, but `access.database` is.
#[utoipa::path(
    get, operation_id = "check", path = "/api/v1/access/check", tag = "access", params(AccessCheckQuery),
    responses(
        (status = 200, description = "The decision", body = AccessCheckResult),
        BadRequest, NodeStarting,
    )
)]
pub async fn check_access(
    State(cluster): State<Deferred<Cluster>>,
    State(router): State<Deferred<Arc<Router>>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    State(access): State<AccessState>,
    State(presence): State<PresenceQueries>,
    ApiQuery(query): ApiQuery<AccessCheckQuery>,
) -> Result<Json<AccessCheckResult>, Problem> {
    let request = query.to_access_request()?;
    let directory = access.directory()?;
    let ClientDrops { last_denial, has_unproven_username, .. } =
        ClientDrops::collect(cluster.get()?, router.get()?, monitoring.get()?, ClientId::parse(&query.clientid)?)
            .await?;
    let last = LastIdentity::find(cluster.get()?, &presence, &query.clientid, last_denial.as_ref()).await?;
    // A denial on that very connection also tells its listener, and whether it had proved its username.
    let same_connection = last_denial.as_ref().filter(|denial| Some(denial.peername) == last.peername);
    let is_unproven = has_unproven_username || same_connection.is_some_and(|denial| !denial.is_proven);
    let is_proven = query.username.is_some() || !is_unproven;
    let username = query.username.clone().or(last.username);
    let ip = query.ip.or(last.peername.map(|peername| peername.ip())).map(|ip| ip.to_canonical());
    let candidates = directory.listeners_at(&last.sockname);
    let known_listener = query.listener.as_deref().or(same_connection.map(|denial| &*denial.listener));
    let known_listener = known_listener.or(candidates.first().copied().filter(|_| candidates.len() == 1));
    let likely_listener = last_denial.as_ref().map(|denial| &*denial.listener).or(candidates.first().copied());
    let listener = known_listener.or(likely_listener).unwrap_or_default().to_owned();
    let identity = AssumedIdentity {
        client_id: &query.clientid,
        username: username.as_deref(),
        is_proven,
        address: ip.unwrap_or(Ipv4Addr::UNSPECIFIED.into()),
        listener: &listener,
    };
    let database = DatabaseFinding::look_up(&access, &presence, identity).await;
    let granted = database.as_ref().map_or_else(|| Some(Proof::default()), |finding| finding.granted.clone());
    let RuleDecision { is_allowed, decided_by, entry } = match granted {
        Some(granted) => {
            let client_id = granted.client_id.as_deref().unwrap_or(identity.client_id);
            let identity =
                AssumedIdentity { client_id, username: granted.username.as_deref().or(identity.username), ..identity };
            directory.decide(identity, &granted, access.is_allowed_by_default(), request)
        }
        None => RuleDecision { is_allowed: false, decided_by: "the database".to_owned(), entry: None },
    };
    Ok(Json(AccessCheckResult {
        allowed: is_allowed,
        decided_by,
        rule: entry.map(|(section, name)| DecidingRuleRef { section: section.to_owned(), name }),
        authenticated: is_proven && username.is_some(),
        username,
        ip,
        listener,
        listener_guessed: known_listener.is_none(),
        identity_from: last.source.into(),
        last_denial: last_denial.map(denial_view),
        database: database.map(|finding| finding.description),
    }))
}
