//! The routes for the topics whose messages have receipts.

use axum::Json;
use axum::extract::State;
use rollcall_api::messages::ReceiptSettings;
use rollcall_cluster::Cluster;
use rollcall_state::receipts::{
    CLEAN_SESSION_RECEIPTS_ENTRY, RECEIPT_TOPICS_ENTRY, RECEIPTS_SECTION, has_clean_session_receipts,
    parse_receipt_filters,
};
use serde_json::json;

use crate::deferred::Deferred;
use crate::extract::ApiJson;
use crate::problem::Problem;
use crate::registry::saving::SaveOutcome;
use crate::resources::RECEIPT_RESOURCE;
use crate::resources::services::ResourceServices;
use crate::responses::{BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NodeStarting};

/// Returns the topics whose messages have receipts.
#[utoipa::path(
    get, path = "/api/v1/receipts", tag = "messages",
    responses((status = 200, description = "The settings", body = ReceiptSettings), NodeStarting)
)]
pub(crate) async fn get_receipt_settings(
    State(cluster): State<Deferred<Cluster>>,
) -> Result<Json<ReceiptSettings>, Problem> {
    let roster = cluster.get()?.roster();
    let topics = parse_receipt_filters(roster.registry().get(RECEIPTS_SECTION, RECEIPT_TOPICS_ENTRY));
    Ok(Json(ReceiptSettings { topics, clean_sessions: has_clean_session_receipts(&roster) }))
}

/// Replaces the topics whose messages have receipts. Messages that are already queued are not affected.
#[utoipa::path(
    put, path = "/api/v1/receipts", tag = "messages", request_body = ReceiptSettings,
    responses(
        (status = 200, description = "The settings are in effect on all nodes", body = ReceiptSettings),
        (status = 409, description = "The upgrade to this version is not finalized"),
        BadRequest, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub(crate) async fn set_receipt_settings(
    State(services): State<ResourceServices>,
    ApiJson(settings): ApiJson<ReceiptSettings>,
) -> Result<(SaveOutcome, Json<ReceiptSettings>), Problem> {
    let cluster = services.cluster.get()?;
    let topics = RECEIPT_RESOURCE.validate(&services, RECEIPT_TOPICS_ENTRY, json!(settings.topics)).await?;
    // This goes first, so that a refusal changes nothing.
    let is_switched = settings.clean_sessions != has_clean_session_receipts(&cluster.roster());
    if is_switched {
        RECEIPT_RESOURCE.put(&services, CLEAN_SESSION_RECEIPTS_ENTRY, json!(settings.clean_sessions)).await?;
    }
    let (outcome, _) = topics.store(cluster).await?;
    Ok((if is_switched { SaveOutcome::Changed } else { outcome }, Json(settings)))
}
