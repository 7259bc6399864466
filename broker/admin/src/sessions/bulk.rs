//! The route that disconnects, blocks or purges many clients in one request.

use axum::extract::State;
use axum::{Extension, Json};
use futures_util::future::try_join_all;
use rollcall_access::{BLOCK_RULES_SECTION, BlockRule};
use rollcall_api::sessions::{BulkActionRequest, BulkActionResponse, BulkClientAction};
use rollcall_cluster::Cluster;
use rollcall_proto::client_id::ClientId;

use crate::audit::annotation::AuditEntryOverride;
use crate::deferred::Deferred;
use crate::extract::ApiJson;
use crate::paging;
use crate::problem::Problem;
use crate::registry::{encode_entry, validate_entry_name, write_entries};
use crate::responses::{BodyNotJson, BodyTooLarge, ClusterUnavailable, StateConflict};

const MAX_BLOCK_RULE_NAME_CHARS: usize = 256;

/// Disconnects, blocks or forgets several clients.
#[utoipa::path(
    post, operation_id = "change_sessions", path = "/api/v1/sessions", tag = "sessions", request_body = BulkActionRequest,
    responses(
        (status = 200, description = "The action was applied", body = BulkActionResponse),
        (status = 400, description = "The body is not JSON, or a client id is not valid in the name of a block rule"),
        (status = 422, description = "The body is not valid, or a client cannot be blocked by its id"),
        BodyTooLarge, BodyNotJson, ClusterUnavailable, StateConflict,
    )
)]
pub async fn disconnect_block_or_forget_clients(
    State(cluster): State<Deferred<Cluster>>,
    ApiJson(request): ApiJson<BulkActionRequest>,
) -> Result<(Extension<AuditEntryOverride>, Json<BulkActionResponse>), Problem> {
    let BulkActionRequest { action, clientids } = request;
    if !(1..=paging::MAX_PAGE_SIZE).contains(&clientids.len()) {
        return Err(Problem::invalid(format!("clientids: send 1 to {} of them", paging::MAX_PAGE_SIZE)));
    }
    let clients = match action {
        BulkClientAction::Disconnect => disconnect_clients(cluster.get()?, &clientids, false).await?,
        BulkClientAction::Forget => disconnect_clients(cluster.get()?, &clientids, true).await?,
        BulkClientAction::Block => {
            let rules = clientids
                .iter()
                .map(|client_id| build_block_rule_entry_for_client(client_id))
                .collect::<Result<_, _>>()?;
            write_entries(cluster.get()?, BLOCK_RULES_SECTION, rules).await?;
            clientids.len()
        }
    };
    let verb = match action {
        BulkClientAction::Disconnect => "disconnect",
        BulkClientAction::Forget => "end the sessions of",
        BulkClientAction::Block => "block",
    };
    let noun = if clientids.len() == 1 { "client" } else { "clients" };
    let audit_detail =
        AuditEntryOverride::Description(format!("{verb} {} {noun}: {}", clientids.len(), clientids.join(", ")));
    Ok((Extension(audit_detail), Json(BulkActionResponse { clients })))
}

/// Disconnects the listed clients, and with `purge` also ends their sessions. Returns how many of them had a session.
async fn disconnect_clients(cluster: &Cluster, clientids: &[String], purge: bool) -> Result<usize, Problem> {
    let valid_ids = clientids.iter().flat_map(|text| ClientId::parse(text));
    let ended = try_join_all(valid_ids.map(|client_id| cluster.sessions().kick(client_id, purge))).await?;
    Ok(ended.into_iter().filter(|existed| *existed).count())
}

/// Returns the registry name and the serialized value of a block rule for exactly this client id, without storing it.
fn build_block_rule_entry_for_client(client_id: &str) -> Result<(String, Option<bytes::Bytes>), Problem> {
    let block = BlockRule::for_client(client_id).ok_or_else(|| {
        let reason =
            "its id has * or ? in it, and would stand for others too: enter a block rule for its username or address";
        Problem::invalid(format!("\"{client_id}\" cannot be blocked by itself: {reason}"))
    })?;
    let name = format!("client {client_id}");
    validate_entry_name(&name, MAX_BLOCK_RULE_NAME_CHARS)?;
    Ok((name, encode_entry(&block)?))
}
