//! Products: kinds of devices that authenticate like those of Alibaba Cloud's IoT platform. The files below are about their
//! devices and firmware.

mod campaigns;
mod devices;
mod firmware;
mod rrpc;

use std::sync::{Arc, OnceLock};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use bytes::Bytes;
use rollcall_access::registry::below;
use rollcall_admin::Role::{Admin, Operator, Viewer};
use rollcall_admin::extract::{BodyOf, PathOf, QueryOf};
use rollcall_admin::paging::{List, ListQuery};
use rollcall_admin::registry::{decode, encode, find, list, write};
use rollcall_admin::{AdminState, ApiRoutes, Problem};
use serde::Serialize;
use utoipa::ToSchema;
use utoipa_axum::routes;

use crate::device::{DEVICES, PRODUCTS, Product, Registration, is_product_key};
use crate::platform::Platform;

/// The node's [`Platform`], once it has started. The admin API is served before that.
#[derive(Clone, Default)]
pub struct PlatformSlot(Arc<OnceLock<Arc<Platform>>>);

impl PlatformSlot {
    pub fn set(&self, platform: Arc<Platform>) {
        self.0.get_or_init(|| platform);
    }

    fn get(&self) -> Result<&Arc<Platform>, Problem> {
        self.0.get().ok_or_else(Problem::starting)
    }
}

/// All routes about products, their devices and firmware.
pub fn routes(platform: PlatformSlot) -> ApiRoutes {
    ApiRoutes::new()
        .requiring(Viewer, routes!(products))
        .requiring(Viewer, routes!(product))
        .requiring(Admin, routes!(set_product, remove_product))
        .requiring(Viewer, routes!(devices::devices))
        .requiring(Admin, routes!(devices::import))
        .requiring(Viewer, routes!(devices::device))
        .requiring(Admin, routes!(devices::set_device, devices::remove_device))
        .requiring(Viewer, routes!(firmware::all_firmware))
        .requiring(Viewer, routes!(firmware::firmware))
        .requiring(Admin, routes!(firmware::upload, firmware::remove_firmware))
        .requiring(Viewer, routes!(campaigns::campaigns))
        .requiring(Viewer, routes!(campaigns::campaign))
        .requiring(Admin, routes!(campaigns::set_campaign, campaigns::remove_campaign))
        .requiring(Viewer, routes!(campaigns::upgrades))
        .requiring(Admin, routes!(campaigns::change_campaign))
        .requiring(Operator, routes!(rrpc::call))
        .with_extension(platform)
}

/// Characters of a secret.
const LONGEST_SECRET: usize = 128;

/// A product.
#[derive(Debug, Serialize, ToSchema)]
pub struct ProductView {
    product_key: String,
    registration: Registration,
    /// Whether the product has a secret. The secret itself is never shown.
    has_secret: bool,
}

fn product_view(name: &str, value: &Bytes) -> Result<ProductView, Problem> {
    let Product { product_secret, registration } = decode(name, value)?;
    Ok(ProductView { product_key: name.to_owned(), registration, has_secret: product_secret.is_some() })
}

fn check_secret(secret: Option<&String>) -> Result<(), Problem> {
    let is_good = |secret: &String| {
        (1..=LONGEST_SECRET).contains(&secret.len()) && secret.bytes().all(|byte| byte.is_ascii_graphic())
    };
    if secret.is_none_or(is_good) {
        return Ok(());
    }
    Err(Problem::invalid(format!("a secret has 1 to {LONGEST_SECRET} printable ASCII characters, without spaces")))
}

/// Lists all products by key.
#[utoipa::path(
    get, path = "/api/v1/products", tag = "devices", params(ListQuery),
    responses(
        (status = 200, description = "One page of the list", body = List<ProductView>),
        (status = 400, description = "A query parameter is unknown or has a wrong value", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn products(
    State(state): State<AdminState>,
    QueryOf(query): QueryOf<ListQuery>,
) -> Result<Json<List<ProductView>>, Problem> {
    list(&state, PRODUCTS, &query, product_view)
}

/// Shows a product.
#[utoipa::path(
    get, path = "/api/v1/products/{product_key}", tag = "devices", params(("product_key" = String, Path, description = "The product's key")),
    responses(
        (status = 200, description = "The entry", body = ProductView),
        (status = 400, description = "The key is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node is still starting", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn product(
    State(state): State<AdminState>,
    PathOf(product_key): PathOf<String>,
) -> Result<Json<ProductView>, Problem> {
    product_view(&product_key, &find(&state, PRODUCTS, &product_key)?).map(Json)
}

/// Creates or changes a product.
///
/// If you leave out the secret, it stays the same.
#[utoipa::path(
    put, path = "/api/v1/products/{product_key}", tag = "devices",
    params(("product_key" = String, Path, description = "1 to 64 of a-z A-Z 0-9 _ -")), request_body = Product,
    responses(
        (status = 201, description = "The entry was created"),
        (status = 204, description = "The entry was changed"),
        (status = 400, description = "The key or the body is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "The cluster refuses the change in its present state", body = Problem, content_type = "application/problem+json"),
        (status = 415, description = "The body is not JSON", body = Problem, content_type = "application/problem+json"),
        (status = 422, description = "The body has a wrong or missing field", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn set_product(
    State(state): State<AdminState>,
    PathOf(product_key): PathOf<String>,
    BodyOf(mut product): BodyOf<Product>,
) -> Result<StatusCode, Problem> {
    if !is_product_key(&product_key) {
        return Err(Problem::bad_request("a product's key has 1 to 64 of the characters a-z A-Z 0-9 _ -"));
    }
    check_secret(product.product_secret.as_ref())?;
    let cluster = state.cluster()?;
    let before = cluster.roster().entry(PRODUCTS, &product_key).cloned();
    let existed = match &before {
        Some(known) if product.product_secret.is_none() => {
            product.product_secret = decode::<Product>(&product_key, known)?.product_secret;
            // Refused if the product was changed meanwhile: otherwise a replaced secret could come back.
            cluster.exchange(PRODUCTS, &product_key, before.clone(), encode(&product)?).await?
        }
        Some(_) | None => write(&state, PRODUCTS, &product_key, encode(&product)?).await?,
    };
    Ok(if existed { StatusCode::NO_CONTENT } else { StatusCode::CREATED })
}

/// Removes a product that has no devices.
#[utoipa::path(
    delete, path = "/api/v1/products/{product_key}", tag = "devices",
    params(("product_key" = String, Path, description = "The product's key")),
    responses(
        (status = 204, description = "The entry was removed"),
        (status = 400, description = "The key is not valid", body = Problem, content_type = "application/problem+json"),
        (status = 404, description = "There is no entry with this name", body = Problem, content_type = "application/problem+json"),
        (status = 409, description = "The product still has devices", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The cluster could not decide in time", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn remove_product(
    State(state): State<AdminState>,
    PathOf(product_key): PathOf<String>,
) -> Result<StatusCode, Problem> {
    find(&state, PRODUCTS, &product_key)?;
    let has_devices = below(&state.cluster()?.roster(), DEVICES, &format!("{product_key}/"), None).next().is_some();
    if has_devices {
        return Err(Problem::conflict("the product has devices: remove them first"));
    }
    write(&state, PRODUCTS, &product_key, None).await?;
    Ok(StatusCode::NO_CONTENT)
}
