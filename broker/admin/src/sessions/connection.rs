//! The connection that a client has now. Only the node that has it can tell.

use axum::{
    Json,
    extract::State,
    http::Uri,
    response::{IntoResponse as _, Response},
};
use rollcall_access::Shown;
use rollcall_telemetry::traffic::Counted;
use serde::Serialize;
use utoipa::ToSchema;

use crate::cluster::nodes::name_of;
use crate::extract::PathOf;
use crate::problem::Problem;
use crate::relay;
use crate::state::AdminState;

/// The connection of a client.
#[derive(Debug, Serialize, ToSchema)]
pub struct ConnectionView {
    /// The name of the node that has it.
    node: String,
    /// What the client has sent.
    received: TrafficView,
    /// What the client has got.
    sent: TrafficView,
    /// The certificate that the client has shown; null if it has none.
    certificate: Option<ShownCertificate>,
}

/// One direction, since the connection was opened.
#[derive(Debug, Serialize, ToSchema)]
pub struct TrafficView {
    messages: u64,
    /// Bytes of all packets.
    bytes: u64,
}

impl From<&Counted> for TrafficView {
    fn from(counted: &Counted) -> Self {
        let total = counted.total();
        TrafficView { messages: total.messages, bytes: total.bytes }
    }
}

/// The certificate that a client has shown.
#[derive(Debug, Serialize, ToSchema)]
pub struct ShownCertificate {
    /// Its serial number.
    sn: String,
    /// The serial number of its authority.
    ca_sn: String,
    common_name: String,
    /// SHA-256 of the certificate, in hexadecimal.
    fingerprint: String,
    /// Milliseconds since 1970.
    expires_at: u64,
}

impl From<&Shown> for ShownCertificate {
    fn from(shown: &Shown) -> Self {
        ShownCertificate {
            sn: shown.sn.clone(),
            ca_sn: shown.ca_sn.clone(),
            common_name: shown.common_name.clone(),
            fingerprint: shown.fingerprint.clone(),
            expires_at: shown.expires_at,
        }
    }
}

/// Shows what a client has sent and received since it connected, and its certificate.
#[utoipa::path(
    get, path = "/api/v1/sessions/{clientid}/connection", tag = "sessions",
    params(("clientid" = String, Path, description = "The client id, percent-encoded where necessary")),
    responses(
        (status = 200, description = "The connection", body = ConnectionView),
        (status = 400, description = "The client id is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "The client is not connected", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting, or the client's node does not answer", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn connection(
    State(state): State<AdminState>,
    PathOf(client_id): PathOf<String>,
    uri: Uri,
) -> Result<Response, Problem> {
    let cluster = state.cluster()?;
    let away = || Problem::not_found(format!("the client \"{client_id}\" is not connected"));
    let owner = cluster.roster().session(&client_id).and_then(|session| session.owner).ok_or_else(away)?;
    if owner.node != cluster.me() {
        return relay::to(&state, owner.node, uri.path()).await;
    }
    let mailbox = state.router()?.mailbox_of(&client_id).ok_or_else(away)?;
    let connection = ConnectionView {
        node: name_of(&cluster.roster(), owner.node),
        received: (&mailbox.traffic.received).into(),
        sent: (&mailbox.traffic.sent).into(),
        certificate: mailbox.shown().map(Into::into),
    };
    Ok(Json(connection).into_response())
}
