//! The HTTP interface for operators and their programs. Each route is declared once, for the server and for the document
//! `/api/v1/openapi.json`.
//!
//! This file lists the routes and their roles. The handlers are below it, grouped by what they are about; all of them get an [`AdminState`]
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
mod routes;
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
use utoipa_axum::{router::UtoipaMethodRouterExt as _, routes};

use auth::role::Role::{Admin, Metrics, Operator, Viewer};
use cluster::{activity, backup, changes, inside, nodes};
use registry::{access, ca_certificates, check, clients, device_certificates, dry_run, sinks};
use sessions::{connection, import, many, packets};

pub use auth::role::Role;
pub use problem::Problem;
pub use routes::ApiRoutes;
pub use state::AdminState;

use rollcall_core::system_topics::census::{FIGURES, Figures};
use rollcall_http::server::WebServer;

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
    cluster.answer_with(relay::answering(state.clone(), documented(extra).into_parts().0.route(FIGURES, get(figures))));
}

/// All routes, and the live page.
pub fn router(state: AdminState, extra: ApiRoutes) -> Router {
    let routes = page::add(signin::add(emqx::add(documented(extra))), state.static_files);
    let (routes, document, roles) = routes.into_parts();
    let document: Arc<str> = document.to_json().unwrap_or_default().into();
    routes
        .fallback(async |uri: Uri| Problem::unknown_route(uri.path()))
        .method_not_allowed_fallback(async |method: Method, uri: Uri| {
            Problem::method_not_allowed(method.as_str(), uri.path())
        })
        .layer(axum::Extension(openapi::Document(document)))
        .layer(middleware::from_fn_with_state((state.clone(), Arc::new(roles)), auth::check))
        .layer(middleware::from_fn(emqx::errors::translate))
        // Below the check of tokens: consumers show a key of their own.
        .route(pull::PATH, post(pull::serve).layer(DefaultBodyLimit::max(pull::MAX_BODY_BYTES)))
        .with_state(state)
}

/// The paths of all routes for programs, with parameters as `{name}`.
pub fn paths(extra: ApiRoutes) -> Vec<String> {
    emqx::add(documented(extra)).into_parts().2.into_paths()
}

/// The routes in the OpenAPI document. Operators keep the cluster running and see messages; only admins decide who may do what.
fn documented(extra: ApiRoutes) -> ApiRoutes {
    ApiRoutes::new()
        .public(routes!(health::healthz))
        .public(routes!(health::readyz))
        .requiring(Metrics, routes!(health::metrics))
        .requiring(Viewer, routes!(openapi::document))
        // Somebody whose session has just ended can sign out, too.
        .public(routes!(signin::signin, signin::sign_out))
        .requiring(Viewer, routes!(signin::sign_in))
        .requiring(Viewer, routes!(audit::audit))
        .merge(cluster_routes())
        .merge(client_routes())
        .merge(access_routes())
        .merge(sink_routes())
        .merge(extra)
}

fn cluster_routes() -> ApiRoutes {
    ApiRoutes::new()
        .requiring(Viewer, routes!(cluster::cluster))
        .requiring(Viewer, routes!(cluster::limits))
        .requiring(Admin, routes!(cluster::set_limits))
        .requiring(Viewer, routes!(activity::activity))
        .requiring(Admin, routes!(backup::backup))
        .requiring(Viewer, routes!(changes::change))
        .requiring(Viewer, routes!(nodes::nodes))
        .requiring(Admin, routes!(nodes::remove))
        .requiring(Operator, routes!(nodes::drain))
        .requiring(Operator, routes!(nodes::rebalance))
        .requiring(Admin, routes!(nodes::reload))
        // The log names topics.
        .requiring(Operator, routes!(inside::log))
        .requiring(Viewer, routes!(inside::configuration))
}

fn client_routes() -> ApiRoutes {
    ApiRoutes::new()
        .requiring(Viewer, routes!(sessions::sessions))
        .requiring(Admin, routes!(many::change))
        .requiring(Viewer, routes!(sessions::session))
        .requiring(Operator, routes!(sessions::kick))
        .requiring(Viewer, routes!(connection::connection))
        .requiring(Operator, routes!(packets::packets))
        .requiring(Viewer, routes!(events::events))
        .requiring(Viewer, routes!(reasons::reasons))
        .requiring(Operator, routes!(publish::publish).layer(DefaultBodyLimit::max(publish::MOST_BODY)))
        .requiring(Operator, routes!(messages::messages))
        .requiring(Operator, routes!(retained::retained, retained::clear))
        .requiring(Admin, routes!(import::import).layer(DefaultBodyLimit::max(import::MOST_BODY)))
}

fn access_routes() -> ApiRoutes {
    ApiRoutes::new()
        .requiring(Viewer, routes!(check::check))
        .requiring(Viewer, routes!(dry_run::dry_run))
        .requiring(Viewer, routes!(access::users))
        .requiring(Viewer, routes!(access::user))
        .requiring(Admin, routes!(access::set_user, access::remove_user))
        .requiring(Viewer, routes!(access::policies))
        .requiring(Viewer, routes!(access::policy))
        .requiring(Admin, routes!(access::set_policy, access::remove_policy))
        .requiring(Viewer, routes!(access::block_rules))
        .requiring(Viewer, routes!(access::block_rule))
        .requiring(Admin, routes!(access::set_block_rule, access::remove_block_rule))
        .requiring(Viewer, routes!(access::client_groups))
        .requiring(Viewer, routes!(access::client_group))
        .requiring(Admin, routes!(access::set_client_group, access::remove_client_group))
        .requiring(Viewer, routes!(access::topic_spaces))
        .requiring(Viewer, routes!(access::topic_space))
        .requiring(Admin, routes!(access::set_topic_space, access::remove_topic_space))
        .requiring(Viewer, routes!(access::permission_bindings))
        .requiring(Viewer, routes!(access::permission_binding))
        .requiring(Admin, routes!(access::set_permission_binding, access::remove_permission_binding))
        .requiring(Viewer, routes!(clients::clients))
        .requiring(Viewer, routes!(clients::client))
        .requiring(Admin, routes!(clients::set_client, clients::remove_client))
        .requiring(Viewer, routes!(ca_certificates::authorities))
        .requiring(Admin, routes!(ca_certificates::add_authority))
        .requiring(Admin, routes!(ca_certificates::registration_code))
        .requiring(Viewer, routes!(ca_certificates::authority))
        .requiring(Admin, routes!(ca_certificates::remove_authority))
        .requiring(Admin, routes!(ca_certificates::switch_authority))
        .requiring(Admin, routes!(ca_certificates::set_crl))
        .requiring(Viewer, routes!(device_certificates::devices))
        .requiring(Admin, routes!(device_certificates::add_device))
        .requiring(Viewer, routes!(device_certificates::device))
        .requiring(Admin, routes!(device_certificates::remove_device))
        .requiring(Admin, routes!(device_certificates::change_device))
}

fn sink_routes() -> ApiRoutes {
    ApiRoutes::new()
        // The handlers of these three leave out what viewers may not see of messages.
        .requiring(Viewer, routes!(sinks::sinks))
        .requiring(Viewer, routes!(sinks::sink))
        .requiring(Viewer, routes!(sinks::dead_letters))
        .requiring(Admin, routes!(sinks::set_sink, sinks::remove_sink))
        .requiring(Admin, routes!(sinks::remove_dead))
        .requiring(Operator, routes!(sinks::retry))
        .requiring(Operator, routes!(sinks::control::pause_sink))
        .requiring(Operator, routes!(sinks::control::resume_sink))
        .requiring(Operator, routes!(sinks::control::replay_sink))
        .requiring(Operator, routes!(sinks::control::test_sink))
        // Webhooks get this as a link, with a code instead of a token.
        .public(routes!(sinks::validate))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn operators_keep_the_cluster_running_and_do_not_decide_who_may_do_what() {
        let (_, _, roles) = documented(ApiRoutes::new()).into_parts();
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
            assert_eq!(roles.required(&method, Some(&format!("/api/v1/{route}"))), role, "{method} {route}");
        }
    }
}
