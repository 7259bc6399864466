//! The admin HTTP API, for operators and their programs.
//!
//! This file lists the routes and the role that each requires. A route is declared once, for both the router and the
//! OpenAPI document at `/api/v1/openapi.json`. The handlers are in the modules, grouped by resource. They share an
//! [`AdminState`] and return errors as a [`Problem`].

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
mod message_stream;
mod metrics;
mod openapi;
pub mod paging;
mod problem;
mod publish;
mod pull;
mod reasons;
pub mod registry;
mod relay;
pub mod reloader;
pub mod responses;
mod retained;
mod routes;
mod sessions;
mod signin;
mod state;
mod warnings;
mod web_ui;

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
use utoipa_axum::{router::UtoipaMethodRouterExt as _, routes};

use auth::role::Role::{Admin, Metrics, Operator, Viewer};
use cluster::{activity, backup, changes, diagnostics, nodes};
use registry::{access, access_check, ca_certificates, clients, device_certificates, dry_run, sinks};
use sessions::{bulk, connection, import, packets};

pub use auth::role::Role;
pub use problem::Problem;
pub use routes::ApiRoutes;
pub use state::AdminState;

use rollcall_core::system_topics::cluster_stats::{NODE_STATS_PATH, NodeStats};
use rollcall_http::server::HttpServer;

/// Serves the API until the future is dropped. Requests and streams that are still open then end with the runtime.
pub async fn serve(server: HttpServer, state: AdminState, extra_routes: ApiRoutes) -> Infallible {
    let metrics = state.metrics.clone();
    tokio::select! {
        never = server.serve(router(state, extra_routes)) => never,
        never = run_metrics_upkeep(metrics) => never,
    }
}

/// Periodically drains the histograms. They keep every sample until then, and would grow without bound if nobody
/// scraped the metrics.
async fn run_metrics_upkeep(metrics: PrometheusHandle) -> Infallible {
    const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
    loop {
        tokio::time::sleep(METRICS_UPKEEP_INTERVAL).await;
        metrics.run_upkeep();
    }
}

/// Starts serving the requests that other nodes relay to this one. Call it once, after the node has started.
pub fn serve_relayed_requests(state: &AdminState, cluster: &Cluster, extra_routes: ApiRoutes) {
    let local_stats = async |State(state): State<AdminState>| state.cluster().map(NodeStats::local).map(Json);
    cluster.set_relay_handler(relay::relay_handler(
        state.clone(),
        documented_routes(extra_routes).into_parts().0.route(NODE_STATS_PATH, get(local_stats)),
    ));
}

/// Builds the router with all API routes, `extra_routes` from other crates, and the web UI.
pub fn router(state: AdminState, extra_routes: ApiRoutes) -> Router {
    let routes =
        web_ui::add_routes(signin::add_routes(emqx::add_routes(documented_routes(extra_routes))), state.static_files);
    let (routes, document, roles) = routes.into_parts();
    let document: Arc<str> = document.to_json().unwrap_or_default().into();
    routes
        .fallback(async |uri: Uri| Problem::unknown_route(uri.path()))
        .method_not_allowed_fallback(async |method: Method, uri: Uri| {
            Problem::method_not_allowed(method.as_str(), uri.path())
        })
        .layer(axum::Extension(openapi::OpenApiJson(document)))
        .layer(middleware::from_fn_with_state((state.clone(), Arc::new(roles)), auth::authorize_request))
        .layer(middleware::from_fn(emqx::errors::translate_errors))
        // Added after the layers, so that it bypasses the role check: pull consumers authenticate with their sink's
        // access key.
        .route(pull::PULL_PATH, post(pull::handle_pull_request).layer(DefaultBodyLimit::max(pull::MAX_BODY_BYTES)))
        .with_state(state)
}

/// Returns the paths of all API routes, with parameters as `{name}`.
pub fn route_paths(extra_routes: ApiRoutes) -> Vec<String> {
    emqx::add_routes(documented_routes(extra_routes)).into_parts().2.into_paths()
}

/// The routes in the OpenAPI document. Operators run the cluster and see messages, but only admins change access
/// control.
fn documented_routes(extra_routes: ApiRoutes) -> ApiRoutes {
    ApiRoutes::new()
        .public_route(routes!(health::healthz))
        .public_route(routes!(health::readyz))
        .route(Metrics, routes!(health::metrics))
        .route(Viewer, routes!(openapi::get_openapi_document))
        // Public, so that a user whose session has just expired can still sign out.
        .public_route(routes!(signin::get_sign_in_status, signin::sign_out))
        .route(Viewer, routes!(signin::sign_in))
        .route(Viewer, routes!(audit::list_audit_entries))
        .merge(cluster_routes())
        .merge(client_routes())
        .merge(access_routes())
        .merge(sink_routes())
        .merge(extra_routes)
}

fn cluster_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(cluster::get_cluster))
        .route(Viewer, routes!(cluster::get_limits))
        .route(Admin, routes!(cluster::set_limits))
        .route(Viewer, routes!(activity::list_activity))
        .route(Admin, routes!(backup::download_backup))
        .route(Viewer, routes!(changes::get_change))
        .route(Viewer, routes!(nodes::list_nodes))
        .route(Admin, routes!(nodes::remove_node))
        .route(Operator, routes!(nodes::drain_node))
        .route(Operator, routes!(nodes::rebalance))
        .route(Admin, routes!(nodes::reload))
        // The log may contain topics, which viewers must not see.
        .route(Operator, routes!(diagnostics::get_node_log))
        .route(Viewer, routes!(diagnostics::get_node_configuration))
}

fn client_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(sessions::list_sessions))
        .route(Admin, routes!(bulk::apply_bulk_action))
        .route(Viewer, routes!(sessions::get_session))
        .route(Operator, routes!(sessions::kick_session))
        .route(Viewer, routes!(connection::get_connection))
        .route(Operator, routes!(packets::record_packets))
        .route(Viewer, routes!(events::list_events))
        .route(Viewer, routes!(reasons::list_reasons))
        .route(Operator, routes!(publish::publish).layer(DefaultBodyLimit::max(publish::MAX_BODY_BYTES)))
        .route(Operator, routes!(message_stream::stream_messages))
        .route(Operator, routes!(retained::list_retained, retained::clear_retained))
        .route(Admin, routes!(import::import).layer(DefaultBodyLimit::max(import::MAX_BODY_BYTES)))
}

fn access_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(access_check::check_access))
        .route(Viewer, routes!(dry_run::dry_run))
        .route(Viewer, routes!(access::users))
        .route(Viewer, routes!(access::user))
        .route(Admin, routes!(access::set_user, access::remove_user))
        .route(Viewer, routes!(access::policies))
        .route(Viewer, routes!(access::policy))
        .route(Admin, routes!(access::set_policy, access::remove_policy))
        .route(Viewer, routes!(access::block_rules))
        .route(Viewer, routes!(access::block_rule))
        .route(Admin, routes!(access::set_block_rule, access::remove_block_rule))
        .route(Viewer, routes!(access::client_groups))
        .route(Viewer, routes!(access::client_group))
        .route(Admin, routes!(access::set_client_group, access::remove_client_group))
        .route(Viewer, routes!(access::topic_spaces))
        .route(Viewer, routes!(access::topic_space))
        .route(Admin, routes!(access::set_topic_space, access::remove_topic_space))
        .route(Viewer, routes!(access::permission_bindings))
        .route(Viewer, routes!(access::permission_binding))
        .route(Admin, routes!(access::set_permission_binding, access::remove_permission_binding))
        .route(Viewer, routes!(clients::list_clients))
        .route(Viewer, routes!(clients::get_client))
        .route(Admin, routes!(clients::set_client, clients::remove_client))
        .route(Viewer, routes!(ca_certificates::list_authorities))
        .route(Admin, routes!(ca_certificates::add_authority))
        .route(Admin, routes!(ca_certificates::registration_code))
        .route(Viewer, routes!(ca_certificates::get_authority))
        .route(Admin, routes!(ca_certificates::remove_authority))
        .route(Admin, routes!(ca_certificates::switch_authority))
        .route(Admin, routes!(ca_certificates::set_crl))
        .route(Viewer, routes!(device_certificates::list_device_certificates))
        .route(Admin, routes!(device_certificates::add_device_certificate))
        .route(Viewer, routes!(device_certificates::get_device_certificate))
        .route(Admin, routes!(device_certificates::remove_device_certificate))
        .route(Admin, routes!(device_certificates::change_device_certificate))
}

fn sink_routes() -> ApiRoutes {
    ApiRoutes::new()
        // These three handlers redact message content for viewers.
        .route(Viewer, routes!(sinks::list_sinks))
        .route(Viewer, routes!(sinks::get_sink))
        .route(Viewer, routes!(sinks::list_dead_letters))
        .route(Admin, routes!(sinks::set_sink, sinks::remove_sink))
        .route(Admin, routes!(sinks::remove_dead_letters))
        .route(Operator, routes!(sinks::retry_dead_letters))
        .route(Operator, routes!(sinks::control::pause_sink))
        .route(Operator, routes!(sinks::control::resume_sink))
        .route(Operator, routes!(sinks::control::replay_sink))
        .route(Operator, routes!(sinks::control::test_sink))
        // Webhooks receive this route as a link, which has a code instead of a token.
        .public_route(routes!(sinks::validate_webhook))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operational_routes_need_operator_and_access_changes_need_admin() {
        let (_, _, roles) = documented_routes(ApiRoutes::new()).into_parts();
        for (method, route, role) in [
            (Method::DELETE, "sessions/{clientid}", Some(Operator)),
            (Method::POST, "nodes/{name}/drain", Some(Operator)),
            (Method::POST, "publish", Some(Operator)),
            (Method::GET, "retained", Some(Operator)),
            (Method::HEAD, "retained", Some(Operator)),
            (Method::POST, "sessions", Some(Admin)),
            (Method::DELETE, "nodes/{name}", Some(Admin)),
            (Method::PUT, "users/{name}", Some(Admin)),
            (Method::POST, "reload", Some(Admin)),
            (Method::GET, "backup", Some(Admin)),
            (Method::GET, "sessions", Some(Viewer)),
            (Method::GET, "signin", None),
            (Method::POST, "signin", Some(Viewer)),
        ] {
            assert_eq!(roles.required_role(&method, Some(&format!("/api/v1/{route}"))), role, "{method} {route}");
        }
    }
}
