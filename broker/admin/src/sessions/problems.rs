//! The route that lists the clients which fall behind, are throttled, or whose messages reach nobody.

use std::sync::Arc;

use axum::extract::State;
use axum::{Extension, Json};
use rollcall_api::sessions::{ClientProblemKind, ClientProblemList, ClientProblemView};
use rollcall_cluster::Cluster;
use rollcall_core::monitoring::NodeMonitoring;
use rollcall_core::monitoring::problems::{ClientProblem, ProblemCause, QueueLag};
use rollcall_core::node_query::NodeQuery;
use serde::Deserialize;
use utoipa::IntoParams;

use crate::auth::role::Role;
use crate::deferred::Deferred;
use crate::extract::ApiQuery;
use crate::problem::Problem;
use crate::resources::tenants::parse_tenant_parameter;
use crate::responses::{BadRequest, NodeStarting};
use crate::top::NODE_TIMEOUT;

/// The path at which a node serves the result of its last scan to other nodes.
pub(crate) const NODE_PROBLEMS_PATH: &str = "/message-problems";

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub(crate) struct ClientProblemsQuery {
    /// Only clients of this tenant.
    tenant: Option<String>,
}

/// Lists the clients that fall behind, are throttled, or whose recent messages were all denied or unmatched.
///
/// Each node looks for them every few seconds, and keeps up to 100 of each kind of queue and of publisher.
#[utoipa::path(
    get, operation_id = "client_problems", path = "/api/v1/client-problems", tag = "sessions", params(ClientProblemsQuery),
    responses(
        (status = 200, description = "The clients, those that fall behind first", body = ClientProblemList),
        BadRequest, NodeStarting,
    )
)]
pub(crate) async fn list_client_problems(
    State(cluster): State<Deferred<Cluster>>,
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
    Extension(role): Extension<Role>,
    ApiQuery(query): ApiQuery<ClientProblemsQuery>,
) -> Result<Json<ClientProblemList>, Problem> {
    let tenant = query.tenant.as_deref().map(parse_tenant_parameter).transpose()?;
    let node_query = NodeQuery { path_and_query: NODE_PROBLEMS_PATH, timeout: NODE_TIMEOUT };
    let nodes = node_query.send_to_all(cluster.get()?, async { local_problems(&monitoring) }).await?;
    let problems = nodes.responses.into_iter().flatten();
    let mut found: Vec<_> = problems
        .filter(|problem| tenant.as_ref().is_none_or(|tenant| tenant.own_name(&problem.client_id).is_some()))
        .map(|ClientProblem { client_id, cause }| (kind_of(&cause), client_id, describe(&cause, role)))
        .collect();
    found.sort();
    // A client that visits several nodes is found by each.
    found.dedup_by(|one, other| one.0 == other.0 && one.1 == other.1);
    let items =
        found.into_iter().map(|(kind, clientid, text)| ClientProblemView { clientid, problem: kind.into(), text });
    Ok(Json(ClientProblemList { items: items.collect(), next: None, missing_nodes: nodes.missing_nodes }))
}

/// Serves [`NODE_PROBLEMS_PATH`].
pub(crate) async fn get_node_problems(
    State(monitoring): State<Deferred<Arc<NodeMonitoring>>>,
) -> Result<Json<Vec<ClientProblem>>, Problem> {
    local_problems(&monitoring).map(Json)
}

fn local_problems(monitoring: &Deferred<Arc<NodeMonitoring>>) -> Result<Vec<ClientProblem>, Problem> {
    Ok(monitoring.get()?.problems.load().clients.clone())
}

fn kind_of(cause: &ProblemCause) -> ClientProblemKind {
    match cause {
        ProblemCause::Lagging(_) => ClientProblemKind::Lagging,
        ProblemCause::Denied { .. } => ClientProblemKind::Denied,
        ProblemCause::Unmatched { .. } => ClientProblemKind::Unmatched,
        ProblemCause::Throttled(_) => ClientProblemKind::Throttled,
    }
}

fn describe(cause: &ProblemCause, role: Role) -> String {
    // Viewers must not see topics.
    let shown = |topic: &str| if role.may_read_messages() { topic.to_owned() } else { "its topic".to_owned() };
    match cause {
        ProblemCause::Lagging(lag) => format!("It {}.", describe_lag(*lag)),
        ProblemCause::Denied { topic } => format!("It has no permission to publish on {}.", shown(topic)),
        ProblemCause::Unmatched { topic } => {
            format!("Nobody gets its messages: no subscriber is there for {}.", shown(topic))
        }
        ProblemCause::Throttled(limit) => format!("It is slowed down by {}.", limit.description()),
    }
}

/// Returns the rest of a sentence whose subject is the client.
pub(crate) fn describe_lag(QueueLag { messages, used_percent, behind_secs, is_online }: QueueLag) -> String {
    let status = if is_online { format!("is {behind_secs} s behind") } else { "has dropped out".to_owned() };
    let waiting = if messages == 1 { "1 message waits".to_owned() } else { format!("{messages} messages wait") };
    format!("{status}: {waiting} for it, and its queue is {used_percent} % full")
}
