//! Routes for firmware campaigns, each of which rolls out one firmware version to the devices of a product.

use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use bytes::Bytes;
use rollcall_access::registry::{entries_with_prefix, parse_value};
use rollcall_admin::extract::{ApiJson, ApiPath, ApiQuery};
use rollcall_admin::paging::{List, ListQuery};
use rollcall_admin::registry::{
    decode_entry, encode_entry, find_entry, list_entries, list_entries_with_prefix, write_entries, write_entry,
};
use rollcall_admin::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, InvalidBody, NodeStarting, NotFound, StateConflict,
};
use rollcall_admin::{Deferred, Problem};
use rollcall_api::ota::{Campaign, CampaignStage, CampaignView, UpgradeState, UpgradeView};
use rollcall_cluster::Cluster;
use rollcall_config::is_valid_name;
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;
use serde::Deserialize;
use utoipa::{IntoParams, ToSchema};

use super::PlatformSlot;
use crate::alibaba::platform::campaign::{
    CAMPAIGNS_SECTION, CampaignEntry, UPGRADES_SECTION, count_upgrades, validate_campaign,
};
use crate::alibaba::platform::firmware::{is_replicated, lookup_firmware};

fn campaign_view(roster: &Roster, name: &str, value: &Bytes) -> Result<CampaignView, Problem> {
    let CampaignEntry { campaign, stage, created_at } = decode_entry(name, value)?;
    let module = lookup_firmware(roster, &campaign.product_key, &campaign.version).and_then(|firmware| firmware.module);
    let devices = count_upgrades(roster, name, &campaign, module.as_deref());
    Ok(CampaignView { name: name.to_owned(), state: stage.into(), created_at, campaign, devices })
}

/// Lists all campaigns by name.
#[utoipa::path(
    get, operation_id = "campaigns", path = "/api/v1/campaigns", tag = "devices", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<CampaignView>),
        BadRequest, NodeStarting,
    )
)]
pub async fn list_campaigns(
    State(cluster): State<Deferred<Cluster>>,
    ApiQuery(query): ApiQuery<ListQuery>,
) -> Result<Json<List<CampaignView>>, Problem> {
    let roster: Roster = cluster.get()?.roster().clone();
    list_entries(&cluster, CAMPAIGNS_SECTION, &query, |name, value| campaign_view(&roster, name, value))
}

/// Returns a campaign and the progress of its devices.
#[utoipa::path(
    get, operation_id = "campaign", path = "/api/v1/campaigns/{name}", tag = "devices", params(("name" = String, Path, description = "The name of the campaign")),
    responses(
        (status = 200, description = "The entry", body = CampaignView),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn get_campaign(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
) -> Result<Json<CampaignView>, Problem> {
    let cluster = cluster.get()?;
    let value = find_entry(cluster, CAMPAIGNS_SECTION, &name)?;
    let roster: Roster = cluster.roster().clone();
    campaign_view(&roster, &name, &value).map(Json)
}

/// Starts or updates a firmware campaign.
///
/// A finished campaign resumes if the update makes more devices eligible.
#[utoipa::path(
    put, path = "/api/v1/campaigns/{name}", tag = "devices",
    params(("name" = String, Path, description = "1 to 64 of a-z A-Z 0-9 . _ -")), request_body = Campaign,
    responses(
        (status = 201, description = "The campaign was started"),
        (status = 204, description = "The entry was changed"),
        BadRequest, StateConflict, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub async fn set_campaign(
    State(cluster): State<Deferred<Cluster>>,
    Extension(platform): Extension<PlatformSlot>,
    ApiPath(name): ApiPath<String>,
    ApiJson(campaign): ApiJson<Campaign>,
) -> Result<StatusCode, Problem> {
    if !is_valid_name(&name) {
        return Err(Problem::bad_request("a campaign's name has 1 to 64 of the characters a-z A-Z 0-9 . _ -"));
    }
    validate_campaign(&campaign).map_err(Problem::invalid)?;
    let cluster = cluster.get()?;
    let roster: Roster = cluster.roster().clone();
    if !platform.get()?.serves_firmware() {
        let reason = "devices can only download firmware over HTTPS: set device_http.bind and device_http.tls, or device_http.url";
        return Err(Problem::conflict(reason));
    }
    let product_key = &campaign.product_key;
    let version = &campaign.version;
    let requested = lookup_firmware(&roster, product_key, version).ok_or_else(|| {
        Problem::invalid(format!("the product {product_key} has no firmware {version}: upload it first"))
    })?;
    if !is_replicated(&roster, &requested.sha256) {
        return Err(Problem::conflict("too few nodes have this firmware yet: try again in a moment"));
    }
    let is_conflicting = |entry: &CampaignEntry| {
        let other_firmware = lookup_firmware(&roster, &entry.campaign.product_key, &entry.campaign.version);
        matches!(entry.stage, CampaignStage::Running | CampaignStage::Paused)
            && entry.campaign.product_key == *product_key
            && other_firmware.is_some_and(|other_firmware| other_firmware.module == requested.module)
    };
    let others = roster.registry().entries(CAMPAIGNS_SECTION, None).filter(|(other, _)| *other != name);
    let mut others = others.filter(|(_, value)| parse_value(value).as_ref().is_some_and(is_conflicting));
    if let Some((other, _)) = others.next() {
        return Err(Problem::conflict(format!(
            "the campaign {other} is for the same devices: wait until it has finished, or cancel it"
        )));
    }
    let before = roster.registry().get(CAMPAIGNS_SECTION, &name).cloned();
    let existing = before.as_ref().map(|value| decode_entry::<CampaignEntry>(&name, value)).transpose()?;
    if existing
        .as_ref()
        .is_some_and(|existing| (&existing.campaign.product_key, &existing.campaign.version) != (product_key, version))
    {
        return Err(Problem::invalid("a campaign cannot change its product or version: start another one"));
    }
    let (stage, created_at) = match &existing {
        Some(existing) if existing.stage != CampaignStage::Finished => (existing.stage, existing.created_at),
        Some(existing) => (CampaignStage::Running, existing.created_at),
        None => (CampaignStage::Running, wall_ms()),
    };
    let value = encode_entry(&CampaignEntry { campaign, stage, created_at })?;
    cluster.registry().compare_and_swap(CAMPAIGNS_SECTION, &name, before, value).await?;
    Ok(if existing.is_some() { StatusCode::NO_CONTENT } else { StatusCode::CREATED })
}

/// An action on a campaign.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum CampaignAction {
    /// Stop notifying devices. Those that were already notified continue their upgrade.
    Pause,
    Resume,
    /// Cannot be undone.
    Cancel,
}

/// Pauses, resumes or cancels a campaign.
#[utoipa::path(
    post, path = "/api/v1/campaigns/{name}/{change}", tag = "devices",
    params(("name" = String, Path, description = "The name of the campaign"), ("change" = inline(CampaignAction), Path, description = "The action")),
    responses(
        (status = 204, description = "The change was made"),
        (status = 409, description = "The campaign has already ended"),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub async fn change_campaign(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath((name, change)): ApiPath<(String, CampaignAction)>,
) -> Result<StatusCode, Problem> {
    let cluster = cluster.get()?;
    let before = find_entry(cluster, CAMPAIGNS_SECTION, &name)?;
    let entry: CampaignEntry = decode_entry(&name, &before)?;
    let stage = match (entry.stage, change) {
        (CampaignStage::Running | CampaignStage::Paused, CampaignAction::Pause) => CampaignStage::Paused,
        (CampaignStage::Running | CampaignStage::Paused, CampaignAction::Resume) => CampaignStage::Running,
        (CampaignStage::Running | CampaignStage::Paused | CampaignStage::Cancelled, CampaignAction::Cancel) => {
            CampaignStage::Cancelled
        }
        (CampaignStage::Cancelled | CampaignStage::Finished, _) => {
            return Err(Problem::conflict("the campaign has ended: start another one"));
        }
    };
    cluster
        .registry()
        .compare_and_swap(CAMPAIGNS_SECTION, &name, Some(before), encode_entry(&CampaignEntry { stage, ..entry })?)
        .await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Removes a campaign and the progress of its devices.
#[utoipa::path(
    delete, path = "/api/v1/campaigns/{name}", tag = "devices", params(("name" = String, Path, description = "The name of the campaign")),
    responses(
        (status = 204, description = "The entry was removed"),
        BadRequest, NotFound, StateConflict, ClusterUnavailable,
    )
)]
pub async fn remove_campaign(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    let cluster = cluster.get()?;
    find_entry(cluster, CAMPAIGNS_SECTION, &name)?;
    write_entry(cluster, CAMPAIGNS_SECTION, &name, None).await?;
    let prefix = format!("{name}/");
    let upgrades: Vec<(String, Option<Bytes>)> = {
        let roster = cluster.roster();
        entries_with_prefix(&roster, UPGRADES_SECTION, &prefix, None)
            .map(|(rest, _)| (format!("{prefix}{rest}"), None))
            .collect()
    };
    write_entries(cluster, UPGRADES_SECTION, upgrades).await?;
    Ok(StatusCode::NO_CONTENT)
}

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct UpgradesQuery {
    /// Only devices in this state.
    #[param(inline)]
    state: Option<UpgradeState>,
    /// The page size: 1 to 1000, 100 by default.
    #[param(minimum = 1, maximum = 1000)]
    limit: Option<usize>,
    /// The `next` of the previous page.
    cursor: Option<String>,
}

/// Lists the devices that a campaign has notified, and their progress.
#[utoipa::path(
    get, operation_id = "upgrades", path = "/api/v1/campaigns/{name}/devices", tag = "devices",
    params(("name" = String, Path, description = "The name of the campaign"), UpgradesQuery),
    responses(
        (status = 200, description = "One page of the list; with `state`, it may be short although more follow", body = List<UpgradeView>),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn list_upgrades(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(name): ApiPath<String>,
    ApiQuery(query): ApiQuery<UpgradesQuery>,
) -> Result<Json<List<UpgradeView>>, Problem> {
    let CampaignEntry { campaign, .. } = decode_entry(&name, &find_entry(cluster.get()?, CAMPAIGNS_SECTION, &name)?)?;
    let UpgradesQuery { state: requested, limit, cursor } = query;
    let prefix = format!("{name}/{}/", campaign.product_key);
    let Json(mut page) = list_entries_with_prefix(
        &cluster,
        UPGRADES_SECTION,
        &prefix,
        &ListQuery { limit, cursor, search: None, tenant: None },
        |device_name, value| {
            Ok(UpgradeView { device_name: device_name.to_owned(), upgrade: decode_entry(device_name, value)? })
        },
    )?;
    page.items.retain(|item| requested.is_none_or(|requested| item.upgrade.state == requested));
    Ok(Json(page))
}
