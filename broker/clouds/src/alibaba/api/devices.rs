//! Routes for the devices of a product, including the import from CSV.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use bytes::Bytes;
use futures_util::{StreamExt as _, stream};
use rollcall_access::registry::parse_value;
use rollcall_access::spreadsheet::credentials::{
    check_exported_value, is_hash_column, name_column, parse_device_table, secret_column,
};
use rollcall_access::spreadsheet::{CsvRow, CsvTable};
use rollcall_admin::extract::{ApiJson, ApiPath, ApiQuery};
use rollcall_admin::paging::{List, ListQuery};
use rollcall_admin::registry::{decode_entry, entry_not_found, find_entry, list_entries_with_prefix, write_entry};
use rollcall_admin::responses::{
    BadRequest, BodyNotJson, ClusterUnavailable, ConcurrentChange, InvalidBody, NodeStarting, NotFound, StateConflict,
};
use rollcall_admin::{Deferred, Problem};
use rollcall_api::devices::{
    DeviceImportReport, DeviceView, GeneratedSecret, ImportLineResult, LineOutcome, NewDevice,
};
use rollcall_cluster::Cluster;
use rollcall_state::roster::Roster;
use rollcall_util::text::decode;

use super::check_secret;
use crate::alibaba::device::registration::generate_secret;
use crate::alibaba::device::{DEVICES_SECTION, DeviceEntry, DeviceId, PRODUCTS_SECTION};
use crate::alibaba::platform::campaign::{ReportedVersion, VERSIONS_SECTION};

/// How many devices of an import are written concurrently.
const MAX_CONCURRENT_IMPORTS: usize = 256;

fn device_view(roster: &Roster, id: &DeviceId, value: &Bytes) -> Result<DeviceView, Problem> {
    let DeviceEntry { state, created_at, activated_at, .. } = decode_entry(&id.to_string(), value)?;
    let session = roster.sessions().of_device(&id.username());
    let version = roster.registry().get(VERSIONS_SECTION, &id.to_string()).and_then(parse_value::<ReportedVersion>);
    Ok(DeviceView {
        product_key: id.product_key.to_string(),
        device_name: id.device_name.to_string(),
        state: state.into(),
        created_at,
        activated_at,
        online: session.is_some_and(|(_, session)| session.owner.is_some()),
        clientid: session.map(|(client_id, _)| client_id.to_string()),
        version: version.map(|version| version.version),
    })
}

fn parse_device_id(product_key: &str, device_name: &str) -> Result<DeviceId, Problem> {
    DeviceId::new(product_key, device_name)
        .ok_or_else(|| Problem::bad_request("a device's name has 1 to 64 of the characters a-z A-Z 0-9 - _ @ . :"))
}

/// Lists the devices of a product by name.
#[utoipa::path(
    get, operation_id = "devices", path = "/api/v1/products/{product_key}/devices", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"), ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<DeviceView>),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn list_devices(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(product_key): ApiPath<String>,
    ApiQuery(query): ApiQuery<ListQuery>,
) -> Result<Json<List<DeviceView>>, Problem> {
    find_entry(cluster.get()?, PRODUCTS_SECTION, &product_key)?;
    let roster: Roster = cluster.get()?.roster().clone();
    let prefix = format!("{product_key}/");
    list_entries_with_prefix(&cluster, DEVICES_SECTION, &prefix, &query, |name, value| {
        device_view(&roster, &parse_device_id(&product_key, name)?, value)
    })
}

/// Returns a device.
#[utoipa::path(
    get, operation_id = "device", path = "/api/v1/products/{product_key}/devices/{device_name}", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"), ("device_name" = String, Path, description = "The name of the device")),
    responses(
        (status = 200, description = "The entry", body = DeviceView),
        BadRequest, NotFound, NodeStarting,
    )
)]
pub async fn get_device(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath((product_key, device_name)): ApiPath<(String, String)>,
) -> Result<Json<DeviceView>, Problem> {
    let id = parse_device_id(&product_key, &device_name)?;
    let cluster = cluster.get()?;
    let value = find_device(cluster, &id)?;
    let roster: Roster = cluster.roster().clone();
    device_view(&roster, &id, &value).map(Json)
}

fn find_device(cluster: &Cluster, id: &DeviceId) -> Result<Bytes, Problem> {
    let value = cluster.roster().registry().get(DEVICES_SECTION, &id.to_string()).cloned();
    value.ok_or_else(|| entry_not_found(&format!("products/{}/devices", id.product_key), &id.device_name))
}

/// Creates or updates a device.
///
/// If its secret changes or it is disabled, it is disconnected within a second.
#[utoipa::path(
    put, path = "/api/v1/products/{product_key}/devices/{device_name}", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"),
           ("device_name" = String, Path, description = "1 to 64 of a-z A-Z 0-9 - _ @ . :")),
    request_body = NewDevice,
    responses(
        (status = 201, description = "The device was created; the body has its secret if one was generated", body = GeneratedSecret),
        (status = 204, description = "The device was changed"),
        BadRequest, NotFound, ConcurrentChange, BodyNotJson, InvalidBody, ClusterUnavailable,
    )
)]
pub async fn set_device(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath((product_key, device_name)): ApiPath<(String, String)>,
    ApiJson(device): ApiJson<NewDevice>,
) -> Result<Response, Problem> {
    let id = parse_device_id(&product_key, &device_name)?;
    find_entry(cluster.get()?, PRODUCTS_SECTION, &product_key)?;
    check_secret(device.device_secret.as_ref())?;
    Ok(match save_device(&cluster, &id, device).await? {
        SaveOutcome::Created(device_secret) => {
            (StatusCode::CREATED, Json(GeneratedSecret { device_secret })).into_response()
        }
        SaveOutcome::Changed => StatusCode::NO_CONTENT.into_response(),
    })
}

enum SaveOutcome {
    /// The device is new. Contains its secret if one was generated.
    Created(Option<String>),
    Changed,
}

async fn save_device(cluster: &Deferred<Cluster>, id: &DeviceId, request: NewDevice) -> Result<SaveOutcome, Problem> {
    let cluster = cluster.get()?;
    let before = cluster.roster().registry().get(DEVICES_SECTION, &id.to_string()).cloned();
    let existing = before.as_ref().map(|value| decode_entry::<DeviceEntry>(&id.to_string(), value)).transpose()?;
    let is_generated = existing.is_none() && request.device_secret.is_none();
    let mut device = existing.unwrap_or_else(|| DeviceEntry::new(generate_secret()));
    if let Some(secret) = request.device_secret {
        device.device_secret = secret;
    }
    device.state = request.state.unwrap_or(device.state);
    if !device.compare_and_store(cluster, id, before).await? {
        return Ok(SaveOutcome::Created(is_generated.then_some(device.device_secret)));
    }
    Ok(SaveOutcome::Changed)
}

/// Removes a device.
///
/// It is disconnected within a second.
#[utoipa::path(
    delete, path = "/api/v1/products/{product_key}/devices/{device_name}", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key"), ("device_name" = String, Path, description = "The name of the device")),
    responses(
        (status = 204, description = "The entry was removed"),
        BadRequest, NotFound, StateConflict, ClusterUnavailable,
    )
)]
pub async fn remove_device(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath((product_key, device_name)): ApiPath<(String, String)>,
) -> Result<StatusCode, Problem> {
    let id = parse_device_id(&product_key, &device_name)?;
    let cluster = cluster.get()?;
    find_device(cluster, &id)?;
    write_entry(cluster, DEVICES_SECTION, &id.to_string(), None).await?;
    write_entry(cluster, VERSIONS_SECTION, &id.to_string(), None).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Creates or updates many devices from a CSV file.
///
/// Each line is `DeviceName,DeviceSecret`. If the secret is missing, one is generated for a new device. The first line
/// may be a header, as in the files that the IoT platform exports.
#[utoipa::path(
    post, operation_id = "import_devices", path = "/api/v1/products/{product_key}/devices/import", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key")),
    request_body(content = String, content_type = "text/csv"),
    responses(
        (status = 200, description = "The result for each line of the file", body = DeviceImportReport),
        (status = 400, description = "The body is not a valid CSV file"),
        NotFound, NodeStarting,
    )
)]
pub async fn import_devices(
    State(cluster): State<Deferred<Cluster>>,
    ApiPath(product_key): ApiPath<String>,
    bytes: Result<Bytes, axum::extract::rejection::BytesRejection>,
) -> Result<Json<DeviceImportReport>, Problem> {
    let bytes =
        bytes.map_err(|error| Problem::bad_request(format!("{error}; send the file in parts of at most 2 MB")))?;
    let text = decode(&bytes).map_err(Problem::bad_request)?;
    find_entry(cluster.get()?, PRODUCTS_SECTION, &product_key)?;
    let table = parse_device_table(&text).map_err(Problem::bad_request)?;
    let skipped_lines = table.skipped_lines();
    let rows = device_rows(table, &product_key)?;
    let importing = rows.into_iter().map(|row| import_row(&cluster, &product_key, row));
    let items = stream::iter(importing).buffered(MAX_CONCURRENT_IMPORTS).collect().await;
    Ok(Json(DeviceImportReport { items, skipped_lines }))
}

/// One row of an import.
struct DeviceRow {
    line: usize,
    device_name: String,
    /// The secret, if the row has one, or why the row is refused.
    device_secret: Result<Option<String>, Problem>,
}

/// Reads the devices from a table.
///
/// # Errors
/// If it is unclear which columns have the names and the secrets.
fn device_rows(table: CsvTable<'_>, product_key: &str) -> Result<Vec<DeviceRow>, Problem> {
    let CsvTable { mut columns, rows, separator, .. } = table;
    if columns.is_empty() {
        columns = vec!["devicename".into(), "devicesecret".into()];
    }
    let position = |name: &str| columns.iter().position(|column| column == name);
    let name_at = position("devicename").or(name_column(&columns).map_err(Problem::bad_request)?);
    let name_at = name_at.ok_or_else(|| Problem::bad_request("the header has no column DeviceName"))?;
    let secret_at = match position("devicesecret") {
        None => secret_column(&columns).map_err(Problem::bad_request)?,
        found => found,
    };
    if secret_at.is_some_and(|at| is_hash_column(&columns[at])) {
        return Err(Problem::bad_request("the header names a column of hashes, but a device needs its secret itself"));
    }
    let product_at = position("productkey");
    let read_row = |CsvRow { line, cells, .. }| {
        let cell = |at: Option<usize>| at.and_then(|at| cells.get(at)).map_or("", |cell| cell.trim());
        let [name, secret, product] = [Some(name_at), secret_at, product_at].map(cell);
        let read_secret = || {
            if cells.iter().skip(columns.len()).any(|cell| !cell.is_empty()) {
                return Err(Problem::bad_request(
                    "there are more values than columns: put the secret in double quotes",
                ));
            }
            if !product.is_empty() && product != product_key {
                return Err(Problem::bad_request(format!("the device belongs to another product ({product})")));
            }
            check_exported_value(name, "name", separator).map_err(Problem::bad_request)?;
            check_exported_value(secret, "secret", separator).map_err(Problem::bad_request)?;
            Ok((!secret.is_empty()).then(|| secret.to_owned()))
        };
        DeviceRow { line, device_name: name.to_owned(), device_secret: read_secret() }
    };
    Ok(rows.into_iter().map(read_row).collect())
}

async fn import_row(cluster: &Deferred<Cluster>, product_key: &str, row: DeviceRow) -> ImportLineResult {
    let DeviceRow { line, device_name, device_secret } = row;
    let saving = async {
        let device_secret = device_secret?;
        check_secret(device_secret.as_ref())?;
        save_device(cluster, &parse_device_id(product_key, &device_name)?, NewDevice { device_secret, state: None })
            .await
    };
    let (result, reason, device_secret) = match saving.await {
        Ok(SaveOutcome::Created(secret)) => (LineOutcome::Made, None, secret),
        Ok(SaveOutcome::Changed) => (LineOutcome::Changed, None, None),
        Err(problem) => (LineOutcome::Refused, Some(problem.detail().to_owned()), None),
    };
    ImportLineResult { line, device_name, result: result.into(), reason, device_secret }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns each row as `LINE NAME SECRET`, with the reason in place of the secret if it is refused.
    fn parse(text: &str) -> Result<Vec<String>, Problem> {
        let describe = |row: DeviceRow| {
            let secret = row.device_secret.unwrap_or_else(|problem| Some(problem.detail().to_owned()));
            format!("{} {} {}", row.line, row.device_name, secret.as_deref().unwrap_or("-"))
        };
        let rows = device_rows(parse_device_table(text).map_err(Problem::bad_request)?, "pk")?;
        Ok(rows.into_iter().map(describe).collect())
    }

    #[test]
    fn csv_header_may_list_columns_in_any_order() {
        assert_eq!(parse("a,b\n\nc").unwrap(), ["1 a b", "3 c -"]);
        for exported in [
            "ProductKey,DeviceSecret,device_name\r\npk,\"s\",d1\r\n",
            "device name;DeviceSecret\nd1;s",
            "device_id,password\nd1,s",
            "DeviceName,DeviceSecret,Note\nd1,s,\"first\nsecond\"",
        ] {
            assert_eq!(parse(exported).unwrap(), ["2 d1 s"]);
        }
    }

    #[test]
    fn row_whose_secret_is_unclear_is_refused() {
        for (row, cause) in [
            ("d1\tNULL", "the secret is NULL"),
            ("d1\t\\N", "the secret is NULL"),
            ("NULL\ts", "the name is NULL"),
            ("d1\ta\\\\b", "backslash"),
            ("d1\ta\tpk\tb", "more values than columns"),
            ("d1\ta\tother", "another product"),
        ] {
            let rows = parse(&format!("DeviceName\tDeviceSecret\tProductKey\n{row}\nd2\ts")).unwrap();
            assert!(rows[0].contains(cause) && rows[1] == "3 d2 s", "{rows:?}");
        }
    }

    #[test]
    fn file_whose_columns_are_unclear_is_refused() {
        for (text, cause) in [
            ("DeviceSecret\n6b1f4d3c", "no column DeviceName"),
            ("DeviceName,password_hash\nd1,6b1f4d3c", "hashes"),
            ("DeviceName,key,token\nd1,a,b", "several columns"),
            (r#"[{"DeviceName":"d1","DeviceSecret":"s"}]"#, "JSON"),
        ] {
            let error = parse(text).expect_err(text);
            assert!(error.detail().contains(cause), "{text}: {error:?}");
        }
    }
}
