//! Routes that upload, list and remove the firmware of a product.

use axum::body::Body;
use axum::extract::State;
use axum::http::StatusCode;
use axum::{Extension, Json};
use bytes::Bytes;
use rollcall_access::registry::parse_value;
use rollcall_admin::BodyCharge;
use rollcall_admin::extract::{ApiPath, ApiQuery};
use rollcall_admin::paging::{List, ListQuery};
use rollcall_admin::registry::{decode_entry, entry_not_found, find_entry, list_entries_with_prefix, write_entry};
use rollcall_admin::responses::{BadRequest, BodyTooLarge, ClusterUnavailable, NodeStarting, NotFound};
use rollcall_admin::{Deferred, Problem};
use rollcall_api::ota::{CampaignStage, FirmwareView};
use rollcall_cluster::Cluster;
use rollcall_config::is_valid_name;
use rollcall_state::roster::Roster;
use serde::Deserialize;
use utoipa::IntoParams;

use super::PlatformSlot;
use crate::alibaba::device::PRODUCTS_SECTION;
use crate::alibaba::platform::campaign::{CAMPAIGNS_SECTION, CampaignEntry};
use crate::alibaba::platform::firmware::{
    ExpectedFile, FIRMWARE_SECTION, FirmwareEntry, UploadError, firmware_entry_name, is_replicated, nodes_with_copy,
};

#[derive(Debug, Deserialize, IntoParams)]
#[serde(deny_unknown_fields)]
#[into_params(parameter_in = Query)]
pub struct UploadQuery {
    /// The expected size in bytes.
    size: Option<u64>,
    /// The expected MD5 checksum, in hexadecimal.
    md5: Option<String>,
    /// The expected SHA-256 checksum, in hexadecimal.
    sha256: Option<String>,
    /// The device module that the firmware is for. By default the whole device.
    module: Option<String>,
}

fn firmware_view(roster: &Roster, version: &str, value: &Bytes) -> Result<FirmwareView, Problem> {
    let FirmwareEntry { size, md5, sha256, module, created_at, .. } = decode_entry(version, value)?;
    let nodes = nodes_with_copy(roster, &sha256);
    let safe = is_replicated(roster, &sha256);
    Ok(FirmwareView { version: version.to_owned(), size, md5, sha256, module, created_at, nodes, safe })
}

/// Lists the firmware of a product by version.
#[utoipa::path(
    get, operation_id = "all_firmware", path = "/api/v1/products/{product_key}/firmware", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"), ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<FirmwareView>),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn list_firmware(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(product_key): ApiPath<String>,
    ApiQuery(query): ApiQuery<ListQuery>,
) -> Result<Json<List<FirmwareView>>, Problem> {
    find_entry(cluster.get()?, PRODUCTS_SECTION, &product_key)?;
    let roster: Roster = cluster.get()?.roster().clone();
    list_entries_with_prefix(&cluster, FIRMWARE_SECTION, &format!("{product_key}/"), &query, |version, value| {
        firmware_view(&roster, version, value)
    })
}

/// Returns a firmware version.
#[utoipa::path(
    get, operation_id = "firmware", path = "/api/v1/products/{product_key}/firmware/{version}", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"), ("version" = String, Path, description = "The firmware's version")),
    responses(
        (status = 200, description = "The entry", body = FirmwareView),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn get_firmware(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath((product_key, version)): ApiPath<(String, String)>,
) -> Result<Json<FirmwareView>, Problem> {
    let cluster = cluster.get()?;
    let value = find_firmware(cluster, &product_key, &version)?;
    let roster: Roster = cluster.roster().clone();
    firmware_view(&roster, &version, &value).map(Json)
}

fn find_firmware(cluster: &Cluster, product_key: &str, version: &str) -> Result<Bytes, Problem> {
    let value = cluster.roster().registry().get(FIRMWARE_SECTION, &firmware_entry_name(product_key, version)).cloned();
    value.ok_or_else(|| entry_not_found(&format!("products/{product_key}/firmware"), version))
}

/// Uploads a firmware version. The request body is the file.
///
/// The response is sent once a majority of the nodes has the file.
#[utoipa::path(
    put, operation_id = "upload", path = "/api/v1/products/{product_key}/firmware/{version}", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"),
           ("version" = String, Path, description = "1 to 64 of a-z A-Z 0-9 . _ -"), UploadQuery),
    request_body(content = String, content_type = "application/octet-stream"),
    responses(
        (status = 201, description = "The firmware was stored", body = FirmwareView),
        (status = 400, description = "The version is not valid, or the upload was interrupted"),
        (status = 409, description = "This version already exists with different content"),
        (status = 422, description = "The file does not match the given checksum"),
        (status = 500, description = "The disk failed"),
        NotFound, BodyTooLarge, ClusterUnavailable,
    )
)]
pub async fn upload_firmware(
    State(cluster): State<Deferred<Cluster>>,
    Extension(platform): Extension<PlatformSlot>,
    ApiPath((product_key, version)): ApiPath<(String, String)>,
    ApiQuery(query): ApiQuery<UploadQuery>,
    Extension(charge): Extension<BodyCharge>,
    body: Body,
) -> Result<(StatusCode, Json<FirmwareView>), Problem> {
    charge.exempt_streamed_body();
    let UploadQuery { size, md5, sha256, module } = query;
    if !is_valid_name(&version) || module.as_ref().is_some_and(|module| !is_valid_name(module)) {
        return Err(Problem::bad_request("a version or module has 1 to 64 of the characters a-z A-Z 0-9 . _ -"));
    }
    let cluster = cluster.get()?;
    find_entry(cluster, PRODUCTS_SECTION, &product_key)?;
    let expected = ExpectedFile { size, md5, sha256, module: module.filter(|module| module != "default") };
    let uploaded = platform.get()?.upload_firmware(&product_key, &version, expected, body.into_data_stream()).await;
    uploaded.map_err(|error| match error {
        UploadError::TooLarge(_) => Problem::unprocessable(StatusCode::PAYLOAD_TOO_LARGE, error),
        UploadError::Mismatch(_) => Problem::unprocessable(StatusCode::UNPROCESSABLE_ENTITY, error),
        UploadError::Interrupted(_) => Problem::bad_request(error),
        UploadError::Disk(_) => Problem::internal(error),
        UploadError::VersionExists => Problem::conflict(error),
        UploadError::NotReplicated | UploadError::Unavailable => Problem::unavailable(error),
    })?;
    let value = find_firmware(cluster, &product_key, &version)?;
    let roster: Roster = cluster.roster().clone();
    Ok((StatusCode::CREATED, Json(firmware_view(&roster, &version, &value)?)))
}

/// Removes a firmware version that no running or paused campaign uses.
#[utoipa::path(
    delete, path = "/api/v1/products/{product_key}/firmware/{version}", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"), ("version" = String, Path, description = "The firmware's version")),
    responses(
        (status = 204, description = "The entry was removed"),
        (status = 409, description = "A campaign still uses this firmware"),
        BadRequest, NotFound, ClusterUnavailable,
    )
)]
pub async fn remove_firmware(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath((product_key, version)): ApiPath<(String, String)>,
) -> Result<StatusCode, Problem> {
    let cluster = cluster.get()?;
    find_firmware(cluster, &product_key, &version)?;
    let active_campaign = {
        let roster = cluster.roster();
        let open = roster.registry().entries(CAMPAIGNS_SECTION, None).find(|(_, value)| {
            parse_value::<CampaignEntry>(value).is_some_and(|entry| {
                let is_open = matches!(entry.stage, CampaignStage::Running | CampaignStage::Paused);
                is_open && entry.campaign.product_key == product_key && entry.campaign.version == version
            })
        });
        open.map(|(name, _)| name.to_owned())
    };
    if let Some(name) = active_campaign {
        return Err(Problem::conflict(format!("the campaign {name} uses this firmware: cancel the campaign first")));
    }
    write_entry(cluster, FIRMWARE_SECTION, &firmware_entry_name(&product_key, &version), None).await?;
    Ok(StatusCode::NO_CONTENT)
}
