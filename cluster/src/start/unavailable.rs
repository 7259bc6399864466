//! Answers the RPC port while a node cannot open its data, to learn the addresses of the nodes that call it.

use std::convert::Infallible;
use std::future::{pending, ready};

use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::metadata::MetadataMap;
use tower::service_fn;

use crate::transport::identity::RecentCallers;
use crate::transport::socket::IncomingConnections;

/// Records the caller of each request, and rejects it, so that the other nodes see at once that this one is down. It never
/// returns, and closes its connections when it is dropped.
pub(super) async fn reject_requests(connections: &mut IncomingConnections, callers: RecentCallers) -> Infallible {
    let service = service_fn(move |request: Request<Body>| {
        callers.record(&MetadataMap::from_headers(request.into_parts().0.headers), None);
        let response: Response<Body> = Status::unavailable("this node cannot open its data yet").into_http();
        ready(Ok::<_, Infallible>(response))
    });
    // Only a server with a shutdown signal closes its connections when it is dropped.
    let serving =
        tonic::transport::Server::builder().serve_with_incoming_shutdown(service, &mut connections.grpc, pending());
    let closing_links = async { while connections.links.recv().await.is_some() {} };
    if let (Err(error), ()) = tokio::join!(serving, closing_links) {
        tracing::error!(%error, "node RPC server failed");
    }
    pending().await
}
