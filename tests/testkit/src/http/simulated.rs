//! Sends a request over the simulator's network, on which reqwest cannot open connections.

use std::error::Error;
use std::net::Ipv4Addr;

use hyper::client::conn::http1;
use hyper::header::HOST;
use hyper_util::rt::TokioIo;
use reqwest::{Body, Request, Response, ResponseBuilderExt as _};
use rollcall_util::net::TcpStream;

use crate::client::HANG_TIMEOUT;

/// Returns the response as soon as its headers have arrived.
pub async fn execute(request: Request) -> Result<Response, Box<dyn Error + Send + Sync>> {
    let url = request.url().clone();
    let mut request = hyper::Request::<Body>::try_from(request)?;
    *request.uri_mut() = request.uri().path_and_query().ok_or("the URL has no path")?.clone().into();
    request.headers_mut().entry(HOST).or_insert(url.authority().parse()?);

    let stream = TcpStream::connect((Ipv4Addr::LOCALHOST, url.port().ok_or("the URL has no port")?).into()).await?;
    let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
    tokio::spawn(connection);
    let (head, body) = tokio::time::timeout(HANG_TIMEOUT, sender.send_request(request)).await??.into_parts();

    let mut response = hyper::Response::builder().status(head.status).url(url).body(Body::wrap(body))?;
    *response.headers_mut() = head.headers;
    Ok(response.into())
}
