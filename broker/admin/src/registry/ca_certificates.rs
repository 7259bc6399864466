//! CA certificates: the authorities that may issue certificates to devices.

use axum::{Json, extract::State, http::StatusCode};
use bytes::Bytes;
use rollcall_access::certificate::{Authority, Status};
use rollcall_access::{CA_CERTIFICATES, certificate};
use rollcall_cluster::Refused;
use rollcall_proto::schema::roster::{Expected, Register};
use rollcall_util::clock::wall_ms;
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::{decode, encode, find, list, remove, show};
use crate::extract::{BodyOf, PathOf, QueryOf};
use crate::paging::{List, ListQuery};
use crate::problem::Problem;
use crate::state::AdminState;

/// The registry section of the registration code, its only entry.
const REGISTRATION: &str = "ca-registration";
const CODE: &str = "code";

/// The registration code.
#[derive(Debug, Serialize, ToSchema)]
pub struct Code {
    /// The common name that the verification certificate must have.
    code: String,
}

/// An authority to register.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewAuthority {
    /// The authority's certificate, as PEM.
    certificate: String,
    /// PEM: a certificate that the authority has issued, with the registration code as its common name. It proves that you
    /// have the authority's key.
    verification_certificate: String,
    /// Whether devices with a new certificate from this authority may connect at once. Otherwise an operator has to activate
    /// the certificate first.
    #[serde(default)]
    automatic_activation: bool,
}

/// A certificate revocation list.
#[derive(Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct NewCrl {
    /// A certificate revocation list as PEM, signed by the authority. It replaces the previous one.
    crl: String,
}

/// A registered authority.
#[derive(Debug, Serialize, ToSchema)]
pub struct AuthorityView {
    /// The serial number, in lowercase hexadecimal.
    sn: String,
    #[serde(flatten)]
    authority: Authority,
}

fn view(sn: &str, value: &Bytes) -> Result<AuthorityView, Problem> {
    Ok(AuthorityView { sn: sn.to_owned(), authority: decode(sn, value)? })
}

/// Returns the registration code, the common name of the verification certificate for a new authority.
#[utoipa::path(
    post, path = "/api/v1/ca-certificates/registration-code", tag = "access",
    responses(
        (status = 200, description = "The code; it never changes", body = Code),
        (status = 409, description = "The cluster refuses the change in its present state", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn registration_code(State(state): State<AdminState>) -> Result<Json<Code>, Problem> {
    let cluster = state.cluster()?;
    let register = Register {
        section: REGISTRATION.into(),
        name: CODE.into(),
        value: Some(format!("{:032x}", rand::random::<u128>()).into()),
        expected: Some(Expected { value: None }),
        ..Register::default()
    };
    let made = cluster.register(register).await;
    match (code(&state)?, made) {
        (Some(code), Ok(_) | Err(Refused::Now(_))) => Ok(Json(Code { code })),
        (None, Ok(_)) => Err(Problem::unavailable("the code has not reached this node yet: try again")),
        (_, Err(error)) => Err(error.into()),
    }
}

fn code(state: &AdminState) -> Result<Option<String>, Problem> {
    let roster = state.cluster()?.roster();
    Ok(roster.entry(REGISTRATION, CODE).map(|code| String::from_utf8_lossy(code).into_owned()))
}

/// Registers an authority, so that devices can connect with certificates that it issues.
#[utoipa::path(
    post, path = "/api/v1/ca-certificates", tag = "access", request_body = NewAuthority,
    responses(
        (status = 201, description = "The certificate was registered", body = AuthorityView),
        (status = 400, description = "The body has a wrong or missing field", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "The certificate is registered already", body = Problem, content_type = "application/problem+json"),
        (status = 415, description = "The body is not JSON", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "A value in the body is not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn add_authority(
    State(state): State<AdminState>,
    BodyOf(new): BodyOf<NewAuthority>,
) -> Result<(StatusCode, Json<AuthorityView>), Problem> {
    let code = code(&state)?.ok_or_else(|| {
        Problem::invalid("get the registration code first: POST /api/v1/ca-certificates/registration-code")
    })?;
    let (sn, authority) = checked(&new, &code).map_err(Problem::invalid)?;
    let register = Register {
        section: CA_CERTIFICATES.into(),
        name: sn.clone(),
        value: encode(&authority)?,
        expected: Some(Expected { value: None }),
        ..Register::default()
    };
    state.cluster()?.register(register).await?;
    Ok((StatusCode::CREATED, Json(AuthorityView { sn, authority })))
}

/// # Errors
/// What is wrong.
fn checked(new: &NewAuthority, code: &str) -> Result<(String, Authority), String> {
    let wrong = |field: &str, error: certificate::CertificateError| format!("{field}: {error}");
    let der = certificate::from_pem(&new.certificate).map_err(|error| wrong("certificate", error))?;
    let parsed = certificate::parse(&der).map_err(|error| wrong("certificate", error))?;
    if !parsed.is_ca() {
        return Err("certificate: this is not the certificate of an authority (basic constraints CA:TRUE)".into());
    }
    let expires_at = certificate::expires_at(&parsed);
    if expires_at <= wall_ms() {
        return Err("certificate: it has expired".into());
    }
    let proof = certificate::from_pem(&new.verification_certificate);
    let proof = proof.map_err(|error| wrong("verification_certificate", error))?;
    let proof = certificate::parse(&proof).map_err(|error| wrong("verification_certificate", error))?;
    if proof.verify_signature(Some(parsed.public_key())).is_err() {
        return Err("verification_certificate: it was not issued by this authority".into());
    }
    if certificate::common_name(proof.subject()) != code {
        return Err(format!("verification_certificate: its common name must be the registration code, {code}"));
    }
    let authority = Authority {
        certificate: new.certificate.clone(),
        common_name: certificate::common_name(parsed.subject()),
        expires_at,
        status: Status::Active,
        automatic_activation: new.automatic_activation,
        crl: None,
    };
    Ok((certificate::serial(&parsed), authority))
}

/// Lists all authorities by serial number.
#[utoipa::path(
    get, path = "/api/v1/ca-certificates", tag = "access", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<AuthorityView>),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn authorities(
    State(state): State<AdminState>,
    QueryOf(query): QueryOf<ListQuery>,
) -> Result<Json<List<AuthorityView>>, Problem> {
    list(&state, CA_CERTIFICATES, &query, view)
}

/// Shows an authority.
#[utoipa::path(
    get, path = "/api/v1/ca-certificates/{sn}", tag = "access", params(("sn" = String, Path, description = "The serial number")),
    responses(
        (status = 200, description = "The entry", body = AuthorityView),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn authority(
    State(state): State<AdminState>,
    PathOf(sn): PathOf<String>,
) -> Result<Json<AuthorityView>, Problem> {
    show(&state, CA_CERTIFICATES, &sn, view)
}

/// Removes an authority.
///
/// Devices with its certificates are disconnected within a second.
#[utoipa::path(
    delete, path = "/api/v1/ca-certificates/{sn}", tag = "access",
    params(("sn" = String, Path, description = "The serial number")),
    responses(
        (status = 204, description = "The entry was removed"),
        (status = 400, description = "The name has characters that are not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "The cluster refuses the change in its present state", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn remove_authority(
    State(state): State<AdminState>,
    PathOf(sn): PathOf<String>,
) -> Result<StatusCode, Problem> {
    remove(&state, CA_CERTIFICATES, &sn).await
}

/// What to do with an authority.
#[derive(Clone, Copy, Debug, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Switch {
    Activate,
    Deactivate,
}

/// Activates or deactivates an authority.
///
/// After deactivation, devices with its certificates are disconnected within a second.
#[utoipa::path(
    post, path = "/api/v1/ca-certificates/{sn}/{switch}", tag = "access",
    params(("sn" = String, Path, description = "The serial number"), ("switch" = Switch, Path, description = "The action")),
    responses(
        (status = 204, description = "The change was made"),
        (status = 400, description = "The path is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else changed the entry at the same time", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn switch_authority(
    State(state): State<AdminState>,
    PathOf((sn, switch)): PathOf<(String, Switch)>,
) -> Result<StatusCode, Problem> {
    let status = match switch {
        Switch::Activate => Status::Active,
        Switch::Deactivate => Status::Inactive,
    };
    change(&state, &sn, |authority| Ok(Authority { status, ..authority })).await
}

/// Imports the list of certificates that the authority has revoked.
///
/// Devices with them are disconnected within a second.
#[utoipa::path(
    put, path = "/api/v1/ca-certificates/{sn}/crl", tag = "access", request_body = NewCrl,
    params(("sn" = String, Path, description = "The serial number")),
    responses(
        (status = 204, description = "The list was imported"),
        (status = 400, description = "The body has a wrong or missing field", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "Somebody else changed the entry at the same time", body = Problem, content_type = "application/problem+json"),
        (status = 415, description = "The body is not JSON", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "A value in the body is not allowed", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub async fn set_crl(
    State(state): State<AdminState>,
    PathOf(sn): PathOf<String>,
    BodyOf(NewCrl { crl }): BodyOf<NewCrl>,
) -> Result<StatusCode, Problem> {
    change(&state, &sn, |authority| {
        let der = certificate::from_pem(&authority.certificate).map_err(|error| Problem::invalid(error.to_string()))?;
        let parsed = certificate::parse(&der).map_err(|error| Problem::invalid(error.to_string()))?;
        certificate::revoked(&crl, &parsed).map_err(|error| Problem::invalid(format!("crl: {error}")))?;
        Ok(Authority { crl: Some(crl), ..authority })
    })
    .await
}

async fn change(
    state: &AdminState,
    sn: &str,
    edit: impl FnOnce(Authority) -> Result<Authority, Problem>,
) -> Result<StatusCode, Problem> {
    let before = find(state, CA_CERTIFICATES, sn)?;
    let authority = edit(decode(sn, &before)?)?;
    let register = Register {
        section: CA_CERTIFICATES.into(),
        name: sn.to_owned(),
        value: encode(&authority)?,
        expected: Some(Expected { value: Some(before) }),
        ..Register::default()
    };
    state.cluster()?.register(register).await?;
    Ok(StatusCode::NO_CONTENT)
}
