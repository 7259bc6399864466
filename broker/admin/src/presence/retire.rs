//! The route that retires a device, and erases its history.

use axum::extract::State;
use axum::http::StatusCode;
use futures_util::future::try_join_all;
use rollcall_cluster::Cluster;
use rollcall_presence::PresenceFilter;
use rollcall_proto::tenant::Tenant;
use rollcall_schema::roster::ErasePresence;

use super::{PresenceQueries, QueryScope, run_query, unknown_client_problem};
use crate::deferred::Deferred;
use crate::extract::ApiPath;
use crate::problem::Problem;
use crate::responses::{ClusterUnavailable, NotFound};

/// Retires an offline client: erases its record and its history on all nodes, so that it counts in no group.
///
/// For a registered client or device, that covers all of its client ids. Its session, its registration, stored events and
/// backups stay.
#[utoipa::path(
    delete, operation_id = "retire_presence", path = "/api/v1/presence/{clientid}", tag = "presence",
    params(("clientid" = String, Path, description = "The client id, or the name of a registered client or device, percent-encoded")),
    responses(
        (status = 204, description = "The client was retired"),
        (status = 409, description = "The client is online, or some node's version cannot erase history"),
        NotFound, ClusterUnavailable,
    )
)]
pub(crate) async fn retire_client(
    State(cluster): State<Deferred<Cluster>>,
    State(presence): State<PresenceQueries>,
    ApiPath(client_id): ApiPath<String>,
) -> Result<StatusCode, Problem> {
    let planning = run_query(&presence, QueryScope::Client, move |view, registered| {
        let record = view.stored_client(&client_id, registered)?;
        let record = record.ok_or_else(|| unknown_client_problem(&client_id, view, None))?;
        let registered_name = record.registered_name.unwrap_or_default();
        if record.online || view.client(&registered_name, None, registered)?.is_some_and(|device| device.online) {
            return Err(Problem::conflict(format!("{client_id:?} is online: disconnect it first")).into());
        }
        Ok(ErasePresence { client_id, registered_name, one_time: None })
    });
    cluster.get()?.registry().erase_presence(planning.await?).await?;
    Ok(StatusCode::NO_CONTENT)
}

/// Erases the history of up to `limit` offline clients of a tenant, and returns their number.
pub(crate) async fn retire_clients_of(
    cluster: &Cluster,
    presence: &PresenceQueries,
    tenant: Tenant,
    limit: usize,
) -> Result<usize, Problem> {
    let listing = run_query(presence, QueryScope::Fleet, move |view, registered| {
        let prefix = Some(tenant.prefix());
        // A search also finds the ids that were only ever refused.
        let filter = PresenceFilter {
            client_id_prefix: prefix,
            search: prefix,
            online: Some(false),
            ..PresenceFilter::default()
        };
        Ok(view.list(&filter, registered, None, limit)?.items)
    });
    let clients = listing.await?;
    let erasing = clients.iter().map(|client| {
        cluster
            .registry()
            .erase_presence(ErasePresence { client_id: client.client_id.to_string(), ..ErasePresence::default() })
    });
    Ok(try_join_all(erasing).await?.len())
}
