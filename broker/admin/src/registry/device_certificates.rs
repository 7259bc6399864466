//! Device certificates, each issued by a registered authority.

use axum::{Json, extract::State, http::StatusCode};
use bytes::Bytes;
use rollcall_access::certificate::{Authority, Device, Source, Status};
use rollcall_access::{CA_CERTIFICATES, DEVICE_CERTIFICATES, Shown, certificate, registration};
use rollcall_proto::schema::roster::{Certificate, CertificateStep, Expected, Register};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{decode, encode, find, list, show};
use crate::extract::{BodyOf, PathOf, QueryOf};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::state::AdminState;

/// A device certificate to register.
// The name in the released OpenAPI document, which client code is generated from.
#[derive(Deserialize, ToSchema)]
#[schema(as = NewDevice)]
#[serde(deny_unknown_fields)]
pub struct NewDeviceCertificate {
    /// The certificate, as PEM.
    certificate: String,
    /// The serial number of the registered authority that has issued the certificate.
    ca_sn: String,
    /// The only client id that may use this certificate. By default any client id may.
    client_id: Option<String>,
    /// By default `active`.
    status: Option<Status>,
}

/// A registered device certificate.
// The name in the released OpenAPI document, which client code is generated from.
#[derive(Debug, Serialize, ToSchema)]
#[schema(as = DeviceView)]
pub struct DeviceCertificateView {
    /// The serial number, in lowercase hexadecimal.
    sn: String,
    #[serde(flatten)]
    device: Device,
}

fn view(sn: &str, value: &Bytes) -> Result<DeviceCertificateView, Problem> {
    Ok(DeviceCertificateView { sn: sn.to_owned(), device: decode(sn, value)? })
}

/// Registers a device certificate before the device first connects.
#[utoipa::path(
    post, path = "/api/v1/device-certificates", tag = "access", request_body = NewDeviceCertificate,
    responses(
        (status = 201, description = "The certificate was registered", body = DeviceCertificateView),
        (status = 400, description = "The body has a wrong or missing field", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "The certificate is registered already", body = Problem, content_type = "application/problem+json"),
        (status = 415, description = "The body is not JSON", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "A value in the body is not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn add_device(
    State(state): State<AdminState>,
    BodyOf(new): BodyOf<NewDeviceCertificate>,
) -> Result<(StatusCode, Json<DeviceCertificateView>), Problem> {
    let cluster = state.cluster()?;
    let authority = cluster.roster().entry(CA_CERTIFICATES, &new.ca_sn).cloned();
    let authority: Authority = match authority {
        Some(value) => decode(&new.ca_sn, &value)?,
        None => {
            return Err(Problem::invalid(format!("ca_sn: there is no {}; see /api/v1/{CA_CERTIFICATES}", new.ca_sn)));
        }
    };
    let (shown, device) = checked(new, &authority).map_err(Problem::invalid)?;
    cluster.register(registration(&shown, &device, "")).await?;
    Ok((StatusCode::CREATED, Json(DeviceCertificateView { sn: shown.sn, device })))
}

/// # Errors
/// What is wrong.
fn checked(new: NewDeviceCertificate, authority: &Authority) -> Result<(Shown, Device), String> {
    let wrong = |error: certificate::CertificateError| format!("certificate: {error}");
    let der = certificate::from_pem(&new.certificate).map_err(wrong)?;
    let issuer = certificate::from_pem(&authority.certificate).map_err(wrong)?;
    let issuer = certificate::parse(&issuer).map_err(wrong)?;
    let parsed = certificate::parse(&der).map_err(wrong)?;
    if parsed.verify_signature(Some(issuer.public_key())).is_err() {
        return Err(format!("certificate: it was not issued by {}", new.ca_sn));
    }
    let mut shown = Shown::of(&der, &[]).map_err(wrong)?;
    shown.issued_by(&new.ca_sn);
    let device = Device {
        fingerprint: shown.fingerprint.clone(),
        ca_sn: new.ca_sn,
        common_name: shown.common_name.clone(),
        expires_at: shown.expires_at,
        client_id: new.client_id,
        status: new.status.unwrap_or(Status::Active),
        source: Source::Api,
    };
    Ok((shown, device))
}

/// Lists all device certificates by serial number.
#[utoipa::path(
    get, path = "/api/v1/device-certificates", tag = "access", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<DeviceCertificateView>),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn devices(
    State(state): State<AdminState>,
    QueryOf(query): QueryOf<ListQuery>,
) -> Result<Json<List<DeviceCertificateView>>, Problem> {
    list(&state, DEVICE_CERTIFICATES, &query, view)
}

/// Shows a device certificate.
#[utoipa::path(
    get, path = "/api/v1/device-certificates/{sn}", tag = "access",
    params(("sn" = String, Path, description = "The serial number")),
    responses(
        (status = 200, description = "The entry", body = DeviceCertificateView),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn device(
    State(state): State<AdminState>,
    PathOf(sn): PathOf<String>,
) -> Result<Json<DeviceCertificateView>, Problem> {
    show(&state, DEVICE_CERTIFICATES, &sn, view)
}

/// What to do with a device certificate.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    Activate,
    Deactivate,
    /// Cannot be undone.
    Revoke,
}

/// Activates, deactivates or revokes a device certificate.
///
/// If it is no longer active, its device is disconnected within a second.
#[utoipa::path(
    post, path = "/api/v1/device-certificates/{sn}/{change}", tag = "access",
    params(("sn" = String, Path, description = "The serial number"), ("change" = Change, Path, description = "The action")),
    responses(
        (status = 204, description = "The change was made"),
        (status = 400, description = "The path is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "The certificate is revoked, or somebody else changed it at the same time", body = Problem,
         content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn change_device(
    State(state): State<AdminState>,
    PathOf((sn, change)): PathOf<(String, Change)>,
) -> Result<StatusCode, Problem> {
    let status = match change {
        Change::Activate => Status::Active,
        Change::Deactivate => Status::Inactive,
        Change::Revoke => Status::Revoked,
    };
    set_status(&state, &sn, Some(status)).await
}

/// Removes a device certificate and disconnects its device within a second.
///
/// If the device connects again, its certificate counts as new.
#[utoipa::path(
    delete, path = "/api/v1/device-certificates/{sn}", tag = "access",
    params(("sn" = String, Path, description = "The serial number")),
    responses(
        (status = 204, description = "The entry was removed"),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else changed the entry at the same time", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn remove_device(State(state): State<AdminState>, PathOf(sn): PathOf<String>) -> Result<StatusCode, Problem> {
    set_status(&state, &sn, None).await
}

/// Changes the status of a certificate, or removes it if `status` is `None`; with the event about it.
async fn set_status(state: &AdminState, sn: &str, status: Option<Status>) -> Result<StatusCode, Problem> {
    let before = find(state, DEVICE_CERTIFICATES, sn)?;
    let device: Device = decode(sn, &before)?;
    if device.status == Status::Revoked && status.is_some_and(|status| status != Status::Revoked) {
        return Err(Problem::conflict(
            "the certificate is revoked, which cannot be undone: issue another one to the device",
        ));
    }
    let (known_as, detail) = status.map_or((Status::Inactive, "removed"), |status| (status, ""));
    let changed = Certificate {
        step: CertificateStep::Changed.into(),
        ca_sn: device.ca_sn.clone(),
        sn: sn.to_owned(),
        common_name: device.common_name.clone(),
        status: known_as.as_str().into(),
        chain_sn: format!("{sn},{}", device.ca_sn),
        detail: detail.into(),
    };
    let value = match status {
        Some(status) => encode(&Device { status, ..device })?,
        None => None,
    };
    let register = Register {
        section: DEVICE_CERTIFICATES.into(),
        name: sn.to_owned(),
        value,
        expected: Some(Expected { value: Some(before) }),
        certificate: Some(changed),
        ..Register::default()
    };
    state.cluster()?.register(register).await?;
    Ok(StatusCode::NO_CONTENT)
}
