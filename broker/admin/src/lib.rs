//! The admin HTTP API, for operators and their programs.
//!
//! This file lists the routes and the role that each requires. A route is declared once, for both the router and the
//! OpenAPI document at `/api/v1/openapi.json`. The handlers are in the modules, grouped by resource. Each extracts the
//! parts of the [`AdminState`] that it uses, and returns errors as a [`Problem`].

mod audit;
mod auth;
mod body_budget;
mod cluster;
mod condition;
mod deferred;
mod delayed;
mod document;
mod emqx;
#[cfg(test)]
mod event_schema;
mod events;
pub mod extract;
mod health;
pub mod http;
mod memory;
pub mod message;
mod message_stream;
mod metrics;
mod openapi;
pub mod paging;
mod permits;
mod presence;
mod problem;
mod publish;
mod pull;
mod query_time;
mod reasons;
mod receipts;
pub mod registry;
mod relay;
pub mod reloader;
mod resources;
pub mod responses;
mod retained;
mod routes;
mod sessions;
mod settings;
mod shared_groups;
mod signin;
mod state;
mod stats;
mod streaming;
mod subscriptions;
mod tenants;
mod top;
mod warnings;
mod web_ui;

use std::collections::BTreeSet;
use std::{convert::Infallible, sync::Arc, time::Duration};

use axum::{
    Json, Router,
    extract::{DefaultBodyLimit, State},
    http::{Method, Uri},
    middleware,
    routing::{get, post},
};
use futures_util::future::BoxFuture;
use metrics_exporter_prometheus::PrometheusHandle;
use rollcall_cluster::Cluster;
use utoipa_axum::{router::UtoipaMethodRouterExt as _, routes};

use auth::middleware::{AuthMiddlewareState, authorize_and_audit_request};
use auth::role::Role::{Admin, Metrics, Operator, Viewer};
use body_budget::{BodyBudget, charge_bodies};
use cluster::{activity, backup, changes, diagnostics, nodes, reload};
use registry::users::import as user_import;
use registry::{access, access_check, ca_certificates, clients, device_certificates, dry_run, sinks};
use sessions::{bulk, connection, drops, import, messages, packets};

pub use audit::backup::restore_audit_log;
pub use auth::role::{RequiredRolesByRoute, Role};
pub use body_budget::BodyCharge;
pub use deferred::Deferred;
pub use problem::Problem;
pub use rollcall_api::warnings::WarningKind;
pub use routes::ApiRoutes;
pub use state::AdminState;

use rollcall_core::system_topics::cluster_stats::{NODE_STATS_PATH, NodeStats};

use crate::http::server::HttpServer;

/// Serves the admin HTTP API and runs the metrics upkeep until the future is dropped. Requests and streams that are
/// still open then end with the runtime.
pub fn serve(server: HttpServer, state: AdminState, extra_routes: ApiRoutes) -> BoxFuture<'static, Infallible> {
    // As a public `async fn`, this would compile every handler into the crate's unit tests too.
    Box::pin(async move {
        let metrics = state.part();
        tokio::select! {
            never = server.serve(router(state, extra_routes)) => never,
            never = run_metrics_upkeep(metrics) => never,
        }
    })
}

/// Periodically drains the Prometheus recorder's histograms. They keep every sample until then, and would grow without
/// bound if nobody scraped the metrics.
async fn run_metrics_upkeep(metrics: PrometheusHandle) -> Infallible {
    const METRICS_UPKEEP_INTERVAL: Duration = Duration::from_secs(5);
    loop {
        tokio::time::sleep(METRICS_UPKEEP_INTERVAL).await;
        metrics.run_upkeep();
    }
}

/// Registers the handler for the admin API requests that other nodes relay to this one. Call it once, after the node
/// has started.
pub fn serve_relayed_requests(state: &AdminState, cluster: &Cluster, extra_routes: ApiRoutes) {
    let routes = openapi_documented_routes(extra_routes).into_parts().0.merge(node_to_node_routes());
    let router = routes.with_state(state.for_relayed_requests());
    cluster.members().set_relay_handler(relay::build_relayed_request_handler(router));
}

/// Returns the routes with which a node answers for its share of the cluster's figures. They are not served over HTTP.
fn node_to_node_routes() -> Router<AdminState> {
    let local_stats = async |State(cluster): State<Deferred<Cluster>>| cluster.get().map(NodeStats::local).map(Json);
    Router::new()
        .route(NODE_STATS_PATH, get(local_stats))
        .route(stats::NODE_TOTALS_PATH, get(stats::get_node_totals))
        .route(top::NODE_TOP_CLIENTS_PATH, get(top::get_node_top_clients))
        .route(top::NODE_TOP_TOPICS_PATH, get(top::get_node_top_topics))
        .route(sessions::problems::NODE_PROBLEMS_PATH, get(sessions::problems::get_node_problems))
        .route(drops::NODE_DROPS_PATH, get(drops::get_node_drops))
        .route(messages::NODE_INBOX_PATH, get(messages::query_local_connection))
        .route(presence::last_seen::NODE_SILENCES_PATH, get(presence::last_seen::get_node_silences))
        .route(warnings::NODE_REPORT_PATH, get(warnings::get_node_report))
        .route(reload::NODE_RELOAD_PATH, get(reload::reload_for_peer))
}

/// Builds the router with all API routes, `extra_routes` from other crates, and the web UI.
pub fn router(state: AdminState, extra_routes: ApiRoutes) -> Router {
    let documented = extra_routes.clone();
    let build_document = move || openapi_documented_routes(documented.clone()).into_document();
    let document = Arc::new(openapi::LazyDocument::new(build_document));
    let routes =
        web_ui::add_routes(signin::add_routes(emqx::add_routes(openapi_documented_routes(extra_routes))), state.part());
    let (routes, roles) = routes.into_parts();
    let body_budget = BodyBudget::new(state.part::<Arc<settings::ApiSettings>>().max_memory_bytes);
    let charge_bodies = middleware::from_fn_with_state(body_budget, charge_bodies);
    let auth_state =
        AuthMiddlewareState { credentials: state.part(), cluster: state.part(), roles, journal: state.part() };
    routes
        .fallback(async |uri: Uri| Problem::unknown_route(uri.path()))
        .method_not_allowed_fallback(async |method: Method, uri: Uri| {
            Problem::method_not_allowed(method.as_str(), uri.path())
        })
        .layer(axum::Extension(document))
        .layer(charge_bodies.clone())
        .layer(middleware::from_fn_with_state(Arc::new(auth_state), authorize_and_audit_request))
        .layer(middleware::from_fn(emqx::errors::convert_problems_to_emqx_errors))
        // Added after the layers, so that it bypasses the role check: pull consumers authenticate with their sink's
        // access key.
        .route(
            pull::EVENT_GRID_PULL_PATH,
            post(pull::handle_event_grid_pull_request)
                .layer((charge_bodies, DefaultBodyLimit::max(pull::MAX_BODY_BYTES))),
        )
        .with_state(state)
}

/// Returns the documented and the EMQX routes, with the roles that they require.
pub fn required_roles(extra_routes: ApiRoutes) -> RequiredRolesByRoute {
    emqx::add_routes(openapi_documented_routes(extra_routes)).into_parts().1
}

/// Returns the names that different schemas share among the built-in routes and `extra_routes`.
pub fn schema_name_collisions(extra_routes: ApiRoutes) -> BTreeSet<String> {
    openapi_documented_routes(extra_routes).schema_name_collisions()
}

/// Returns the routes that are in the OpenAPI document, each with its required role. Operators run the cluster and see
/// messages, but only admins change access control.
fn openapi_documented_routes(extra_routes: ApiRoutes) -> ApiRoutes {
    ApiRoutes::new()
        .add_public_route(routes!(health::healthz))
        .add_public_route(routes!(health::readyz))
        .route(Metrics, routes!(health::get_prometheus_metrics))
        .route(Viewer, routes!(openapi::get_openapi_document))
        // Public, so that a user whose session has just expired can still sign out.
        .add_public_route(routes!(signin::get_sign_in_status, signin::sign_out))
        .route(Viewer, routes!(signin::exchange_token_for_session_cookie))
        .route(Viewer, routes!(audit::list_audit_entries))
        .merge(cluster_and_node_routes())
        .merge(session_and_message_routes())
        .merge(traffic_routes())
        .merge(presence_routes())
        .merge(shared_group_routes())
        .merge(access_control_routes())
        .merge(tenant_routes())
        .merge(sink_routes())
        .merge(document_routes())
        .merge(extra_routes)
}

fn cluster_and_node_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(cluster::get_cluster_status))
        .route(Viewer, routes!(cluster::get_connection_limits))
        .route(Admin, routes!(cluster::set_connection_limits))
        .route(Viewer, routes!(cluster::shards::list_shards))
        .route(Admin, routes!(cluster::shards::change_shards))
        .route(Viewer, routes!(activity::list_node_load_history))
        .route(Admin, routes!(backup::download_backup))
        .route(Viewer, routes!(changes::get_undecided_write_outcome))
        .route(Viewer, routes!(nodes::list_nodes))
        .route(Admin, routes!(nodes::remove_node))
        .route(Operator, routes!(nodes::drain_node))
        .route(Operator, routes!(nodes::rebalance_clients))
        .route(Admin, routes!(reload::reload_local_config))
        .route(Admin, routes!(reload::reload_all))
        .route(Admin, routes!(cluster::upgrade::finalize_upgrade))
        // The log may contain topics, which viewers must not see.
        .route(Operator, routes!(diagnostics::get_node_log_tail))
        .route(Viewer, routes!(diagnostics::get_node_configuration))
}

fn session_and_message_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(sessions::list_sessions))
        .route(Admin, routes!(bulk::disconnect_block_or_forget_clients))
        .route(Viewer, routes!(sessions::get_session_details))
        .route(Operator, routes!(sessions::disconnect_client))
        .route(Viewer, routes!(connection::get_client_connection_details))
        .route(Viewer, routes!(drops::list_client_drops))
        // The handler leaves out topics and payloads for viewers.
        .route(Viewer, routes!(messages::list_session_messages))
        .route(Operator, routes!(messages::cancel_session_message))
        .route(Viewer, routes!(receipts::get_receipt_settings))
        .route(Admin, routes!(receipts::set_receipt_settings))
        .route(Operator, routes!(packets::stream_live_client_packets))
        .route(Viewer, routes!(events::list_or_stream_events))
        .route(Viewer, routes!(reasons::list_disconnect_reasons))
        .route(Operator, routes!(publish::publish_mqtt_message).layer(DefaultBodyLimit::max(publish::MAX_BODY_BYTES)))
        .route(Operator, routes!(message_stream::stream_messages))
        .route(Operator, routes!(retained::list_retained, retained::clear_retained))
        .route(Operator, routes!(delayed::list_delayed_messages, delayed::cancel_delayed_messages))
        .route(Operator, routes!(delayed::cancel_delayed_message))
        .route(
            Admin,
            routes!(import::import_data_from_other_broker).layer(DefaultBodyLimit::max(import::MAX_BODY_BYTES)),
        )
}

fn traffic_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(stats::get_cluster_totals))
        .with_extension(stats::TotalsCache::default())
        .route(Viewer, routes!(subscriptions::list_subscriptions))
        .route(Viewer, routes!(sessions::problems::list_client_problems))
        .route(Viewer, routes!(top::list_top_clients))
        // Viewers must not see topics.
        .route(Operator, routes!(top::list_top_topics))
}

fn presence_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(presence::list::list_presence))
        .route(Viewer, routes!(presence::records::get_presence))
        .route(Admin, routes!(presence::retire::retire_client))
        .route(Viewer, routes!(presence::outages::list_outages))
        .route(Viewer, routes!(presence::history::get_presence_history))
        .route(Viewer, routes!(presence::groups::list_presence_groups))
        .route(Viewer, routes!(presence::groups::get_presence_group))
        .route(Admin, routes!(presence::groups::set_presence_group, presence::groups::remove_presence_group))
        .route(Viewer, routes!(presence::uptime::get_presence_group_uptime))
}

fn shared_group_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(shared_groups::list_shared_groups))
        .route(Viewer, routes!(shared_groups::get_shared_group))
        .route(Admin, routes!(shared_groups::declaration::declare_shared_group))
        .route(Admin, routes!(shared_groups::declaration::delete_shared_group))
        .route(Admin, routes!(shared_groups::purge_shared_group))
        // These two handlers leave out the content of messages for viewers.
        .route(Viewer, routes!(shared_groups::messages::list_shared_group_messages))
        .route(Viewer, routes!(shared_groups::messages::list_shared_group_dead_letters))
        .route(Operator, routes!(shared_groups::messages::retry_shared_group_dead_letters))
        .route(Admin, routes!(shared_groups::messages::discard_shared_group_dead_letters))
}

fn access_control_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(access_check::check_access))
        .route(Viewer, routes!(access::get_access_settings))
        .route(Viewer, routes!(dry_run::preview_access_change_disconnects))
        .route(Viewer, routes!(registry::users::list::list_users))
        .route(Admin, routes!(user_import::import_users).layer(DefaultBodyLimit::max(user_import::MAX_BODY_BYTES)))
        .route(Viewer, routes!(access::get_user))
        .route(Admin, routes!(access::set_user, access::remove_user))
        .route(Viewer, routes!(access::list_policies))
        .route(Viewer, routes!(access::get_policy))
        .route(Admin, routes!(access::set_policy, access::remove_policy))
        .route(Viewer, routes!(access::list_block_rules))
        .route(Viewer, routes!(access::get_block_rule))
        .route(Admin, routes!(access::set_block_rule, access::remove_block_rule))
        .route(Viewer, routes!(access::list_client_groups))
        .route(Viewer, routes!(access::get_client_group))
        .route(Admin, routes!(access::set_client_group, access::remove_client_group))
        .route(Viewer, routes!(access::list_topic_spaces))
        .route(Viewer, routes!(access::get_topic_space))
        .route(Admin, routes!(access::set_topic_space, access::remove_topic_space))
        .route(Viewer, routes!(access::list_permission_bindings))
        .route(Viewer, routes!(access::get_permission_binding))
        .route(Admin, routes!(access::set_permission_binding, access::remove_permission_binding))
        .route(Viewer, routes!(clients::list_registered_clients))
        .route(Viewer, routes!(clients::get_registered_client))
        .route(Admin, routes!(clients::upsert_registered_client, clients::remove_registered_client_and_sessions))
        .route(Viewer, routes!(ca_certificates::list_ca_certificates))
        .route(Admin, routes!(ca_certificates::register_ca))
        .route(Admin, routes!(ca_certificates::get_or_create_registration_code))
        .route(Viewer, routes!(ca_certificates::get_ca_certificate))
        .route(Admin, routes!(ca_certificates::remove_ca_certificate))
        .route(Admin, routes!(ca_certificates::activate_or_deactivate_ca))
        .route(Admin, routes!(ca_certificates::set_ca_revocation_list))
        .route(Viewer, routes!(device_certificates::list_device_certificates))
        .route(Admin, routes!(device_certificates::register_device_certificate))
        .route(Viewer, routes!(device_certificates::get_device_certificate))
        .route(Admin, routes!(device_certificates::remove_device_certificate))
        .route(Admin, routes!(device_certificates::set_device_certificate_status))
}

fn tenant_routes() -> ApiRoutes {
    ApiRoutes::new()
        .route(Viewer, routes!(tenants::list_tenants))
        .route(Viewer, routes!(tenants::get_tenant))
        .route(Admin, routes!(tenants::set_tenant, tenants::remove_tenant))
}

fn document_routes() -> ApiRoutes {
    ApiRoutes::new()
        // The handler gives password hashes only to admins.
        .route(Viewer, routes!(document::export_document))
        .route(Viewer, routes!(document::get_document_schema))
        // A diff tells whether a secret is the stored one.
        .route(Admin, routes!(document::diff_document).layer(DefaultBodyLimit::max(document::MAX_BODY_BYTES)))
        .route(Admin, routes!(document::apply_document).layer(DefaultBodyLimit::max(document::MAX_BODY_BYTES)))
}

fn sink_routes() -> ApiRoutes {
    ApiRoutes::new()
        // These three handlers redact message content for viewers.
        .route(Viewer, routes!(sinks::list_sinks))
        .route(Viewer, routes!(sinks::get_sink))
        .route(Viewer, routes!(sinks::list_dead_letters))
        .route(Admin, routes!(sinks::create_or_update_sink, sinks::remove_sink))
        .route(Admin, routes!(sinks::check_sink_connection))
        .route(Admin, routes!(sinks::trial::try_sink))
        .route(Admin, routes!(sinks::remove_dead_letters))
        .route(Operator, routes!(sinks::retry_dead_letters))
        .route(Operator, routes!(sinks::control::pause_sink))
        .route(Operator, routes!(sinks::control::resume_sink))
        .route(Operator, routes!(sinks::control::rewind_sink_for_replay))
        .route(Operator, routes!(sinks::control::send_test_message_to_sink))
        // Webhooks receive this route as a link, which has a code instead of a token.
        .add_public_route(routes!(sinks::grant_webhook_delivery_permission))
}
