//! Relays GET requests between nodes.
//!
//! Some data exists on one node only, but callers reach an arbitrary node through a load balancer.

use std::io;

use axum::{
    Router,
    body::Body,
    extract::Request,
    http::{HeaderValue, StatusCode, Uri, header},
    response::{IntoResponse as _, Response},
};
use futures_util::{FutureExt as _, StreamExt as _};
use rollcall_cluster::{Cluster, RelayError, RelayHandler, RelayResponse};
use rollcall_schema::ids::NodeId;
use tower::ServiceExt as _;

use super::problem::Problem;
use crate::deferred::Deferred;
use crate::http::with_request_span;

/// Forwards requests to other nodes.
#[derive(Clone)]
pub(crate) struct Relay {
    pub cluster: Deferred<Cluster>,
    /// Whether the current request came from another node. Such a request is never relayed again.
    pub is_relayed: bool,
}

/// Forwards a GET request to another node, and streams its response back. The caller must already be authorized.
pub(super) async fn forward_get_to_node(
    relay: &Relay,
    node: NodeId,
    path_and_query: &str,
) -> Result<Response, Problem> {
    if relay.is_relayed {
        return Err(Problem::not_ready("the resource has just moved to another node: try again"));
    }
    let cluster = relay.cluster.get()?;
    let relayed = cluster.members().relay(node, path_and_query).await.map_err(|error| match error {
        RelayError::UnknownNode => Problem::not_found("there is no such node; see /api/v1/nodes"),
        RelayError::Unreachable(_) => {
            let name = cluster.roster().nodes().get(node).map(|node| node.name.clone()).unwrap_or_default();
            Problem::unavailable(format!("only {name} can answer this. {error}"))
        }
    })?;
    let status = StatusCode::from_u16(relayed.status).unwrap_or(StatusCode::BAD_GATEWAY);
    let content_type = HeaderValue::from_str(&relayed.content_type).ok();
    let headers = content_type.map(|content_type| [(header::CONTENT_TYPE, content_type)]);
    Ok((status, headers, Body::from_stream(relayed.body)).into_response())
}

/// Returns the path and query of a request, in the form that [`forward_get_to_node`] takes.
pub(super) fn path_and_query(uri: &Uri) -> &str {
    uri.path_and_query().map_or(uri.path(), |target| target.as_str())
}

/// Builds the handler for requests that other nodes relay to this one. It checks no roles, because the relaying node
/// has done that.
pub(super) fn build_relayed_request_handler(router: Router) -> RelayHandler {
    let router = with_request_span(router);
    Box::new(move |path_and_query| handle_relayed_request(router.clone(), path_and_query).boxed())
}

async fn handle_relayed_request(router: Router, path_and_query: String) -> RelayResponse {
    let response = match Request::get(&path_and_query).body(Body::empty()) {
        Ok(request) => router.oneshot(request).await.into_response(),
        Err(error) => Problem::bad_request(format!("{path_and_query}: {error}")).into_response(),
    };
    let content_type = response.headers().get(header::CONTENT_TYPE).and_then(|value| value.to_str().ok());
    RelayResponse {
        status: response.status().as_u16(),
        content_type: content_type.unwrap_or_default().to_owned(),
        body: Box::pin(response.into_body().into_data_stream().map(|data| data.map_err(io::Error::other))),
    }
}
