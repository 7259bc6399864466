//! The HTTP interface for operators and their programs. Each route is declared once, for the server and for the document
//! `/api/v1/openapi.json`.
//!
//! This file lists the routes. The handlers are below it, grouped by what they are about; all of them get an [`AdminState`]
//! and answer errors as a [`Problem`].

mod audit;
mod auth;
mod cluster;
mod condition;
mod emqx;
#[cfg(test)]
mod event_schema;
mod events;
pub mod extract;
mod health;
pub mod message;
mod messages;
mod metrics;
mod openapi;
mod page;
pub mod paging;
mod problem;
mod publish;
mod pull;
mod reasons;
pub mod registry;
mod relay;
pub mod reloader;
mod retained;
mod sessions;
mod signin;
mod state;
mod warnings;

use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, State},
    http::{Method, Uri},
    middleware,
    routing::{get, post},
};
use metrics_exporter_prometheus::PrometheusHandle;
use rollcall_cluster::Cluster;
use utoipa_axum::{router::OpenApiRouter, routes};

use cluster::{activity, backup, changes, inside, nodes};
use registry::{access, ca_certificates, check, clients, device_certificates, dry_run, sinks};
use sessions::{connection, many, packets};

pub use problem::Problem;
pub use state::AdminState;

use rollcall_core::system_topics::census::{FIGURES, Figures};
use rollcall_http::server::WebServer;

/// Routes that another crate adds to the API. They get the same access control, audit log and documentation as all others.
pub type ApiRoutes = OpenApiRouter<AdminState>;

/// Serves until the future is dropped. Requests and streams that are still open then end with the runtime.
pub async fn serve(server: WebServer, state: AdminState, extra: ApiRoutes) -> Infallible {
    let metrics = state.metrics.clone();
    tokio::select! {
        never = server.serve(router(state, extra)) => never,
        never = upkeep(metrics) => never,
    }
}

/// Histograms keep every sample until they are summed up. Without this, that would only happen when somebody asks for the
/// metrics.
async fn upkeep(metrics: PrometheusHandle) -> Infallible {
    const PERIOD: Duration = Duration::from_secs(5);
    loop {
        tokio::time::sleep(PERIOD).await;
        metrics.run_upkeep();
    }
}

/// From now on this node answers what others relay to it. Call it once, when the node has started.
pub fn answer_others(state: &AdminState, cluster: &Cluster, extra: ApiRoutes) {
    let figures = async |State(state): State<AdminState>| state.cluster().map(Figures::own).map(Json);
    cluster.answer_with(relay::answering(state.clone(), documented(extra).0.route(FIGURES, get(figures))));
}

/// All routes, and the live page.
pub fn router(state: AdminState, extra: ApiRoutes) -> Router {
    let (routes, document) = documented(extra);
    let document: Arc<str> = document.to_json().unwrap_or_default().into();
    signin::add(page::add(emqx::add(routes), state.static_files))
        .fallback(async |uri: Uri| Problem::unknown_route(uri.path()))
        .method_not_allowed_fallback(async |method: Method, uri: Uri| {
            Problem::method_not_allowed(method.as_str(), uri.path())
        })
        .layer(axum::Extension(openapi::Document(document)))
        .layer(middleware::from_fn_with_state(state.clone(), auth::check))
        .layer(middleware::from_fn(emqx::errors::translate))
        // Below the check of tokens: consumers show a key of their own.
        .route(pull::PATH, post(pull::serve))
        .with_state(state)
}

/// The routes, and the OpenAPI document about them.
fn documented(extra: ApiRoutes) -> (Router<AdminState>, utoipa::openapi::OpenApi) {
    let (routes, mut document) = routes(extra).split_for_parts();
    openapi::complete(&mut document);
    (routes, document)
}

/// The paths of all routes, with parameters as `{name}`.
pub fn paths(extra: ApiRoutes) -> Vec<String> {
    documented(extra).1.paths.paths.into_keys().chain(emqx::routes().map(|(path, _)| path.to_owned())).collect()
}

fn routes(extra: ApiRoutes) -> OpenApiRouter<AdminState> {
    OpenApiRouter::with_openapi(openapi::base())
        .routes(routes!(health::healthz))
        .routes(routes!(health::readyz))
        .routes(routes!(health::metrics))
        .routes(routes!(openapi::document))
        // Operators: who they are, and what they have changed.
        .routes(routes!(signin::signin, signin::sign_in, signin::sign_out))
        .routes(routes!(audit::audit))
        // The cluster and its nodes.
        .routes(routes!(cluster::cluster))
        .routes(routes!(cluster::limits, cluster::set_limits))
        .routes(routes!(activity::activity))
        .routes(routes!(backup::backup))
        .routes(routes!(changes::change))
        .routes(routes!(nodes::nodes))
        .routes(routes!(nodes::remove))
        .routes(routes!(nodes::drain))
        .routes(routes!(nodes::rebalance))
        .routes(routes!(nodes::reload))
        .routes(routes!(inside::log))
        .routes(routes!(inside::configuration))
        // What clients do.
        .routes(routes!(sessions::sessions, many::change))
        .routes(routes!(sessions::session, sessions::kick))
        .routes(routes!(connection::connection))
        .routes(routes!(packets::packets))
        .routes(routes!(events::events))
        .routes(routes!(reasons::reasons))
        .merge(OpenApiRouter::new().routes(routes!(publish::publish)).layer(DefaultBodyLimit::max(publish::MOST_BODY)))
        .routes(routes!(messages::messages))
        .routes(routes!(retained::retained, retained::clear))
        .merge(sessions::import::routes())
        // The registry: who may do what, and where events go.
        .routes(routes!(check::check))
        .routes(routes!(dry_run::dry_run))
        .routes(routes!(access::users))
        .routes(routes!(access::user, access::set_user, access::remove_user))
        .routes(routes!(access::policies))
        .routes(routes!(access::policy, access::set_policy, access::remove_policy))
        .routes(routes!(access::block_rules))
        .routes(routes!(access::block_rule, access::set_block_rule, access::remove_block_rule))
        .routes(routes!(access::client_groups))
        .routes(routes!(access::client_group, access::set_client_group, access::remove_client_group))
        .routes(routes!(access::topic_spaces))
        .routes(routes!(access::topic_space, access::set_topic_space, access::remove_topic_space))
        .routes(routes!(access::permission_bindings))
        .routes(routes!(access::permission_binding, access::set_permission_binding, access::remove_permission_binding))
        .routes(routes!(clients::clients))
        .routes(routes!(clients::client, clients::set_client, clients::remove_client))
        .routes(routes!(ca_certificates::authorities, ca_certificates::add_authority))
        .routes(routes!(ca_certificates::registration_code))
        .routes(routes!(ca_certificates::authority, ca_certificates::remove_authority))
        .routes(routes!(ca_certificates::switch_authority))
        .routes(routes!(ca_certificates::set_crl))
        .routes(routes!(device_certificates::devices, device_certificates::add_device))
        .routes(routes!(device_certificates::device, device_certificates::remove_device))
        .routes(routes!(device_certificates::change_device))
        .merge(sink_routes())
        .merge(extra)
}

fn sink_routes() -> OpenApiRouter<AdminState> {
    OpenApiRouter::new()
        .routes(routes!(sinks::sinks))
        .routes(routes!(sinks::sink, sinks::set_sink, sinks::remove_sink))
        .routes(routes!(sinks::dead_letters, sinks::remove_dead))
        .routes(routes!(sinks::retry))
        .routes(routes!(sinks::control::pause_sink))
        .routes(routes!(sinks::control::resume_sink))
        .routes(routes!(sinks::control::replay_sink))
        .routes(routes!(sinks::control::test_sink))
        .routes(routes!(sinks::validate))
}
