//! The upgrade of an HTTP request to MQTT over WebSocket [MQTT 5.0 §6].

mod stream;

use std::net::SocketAddr;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio_tungstenite::tungstenite::Error;
use tokio_tungstenite::tungstenite::handshake::server::{ErrorResponse, Request, Response};
use tokio_tungstenite::tungstenite::http::{HeaderValue, StatusCode, header};
use tokio_tungstenite::tungstenite::protocol::WebSocketConfig;

use super::forwarded::ForwardingProxies;
pub use stream::WebSocketByteStream;

/// The accepted subprotocols, in order of preference. The first is the standard one [MQTT-6.0.0-3].
const MQTT_SUBPROTOCOLS: [&str; 2] = ["mqtt", "mqttv3.1"];
/// The value of `listeners.NAME.path` that accepts every path.
const ANY_PATH: &str = "*";

/// Performs the WebSocket upgrade for a client that requests MQTT at `path`. If `peername` is one of `proxies`, it is
/// replaced by the client's address.
///
/// # Errors
/// Returns an error if the client disconnects, or requests another path or subprotocol. In that case it gets an HTTP
/// error.
pub async fn accept<S>(
    stream: S,
    path: &str,
    proxies: &ForwardingProxies,
    peername: &mut SocketAddr,
) -> Result<WebSocketByteStream<S>, Box<Error>>
where
    S: AsyncRead + AsyncWrite + Unpin,
{
    let config = WebSocketConfig::default().read_buffer_size(0);
    // tungstenite dictates the error type.
    #[allow(clippy::result_large_err)]
    let check = |request: &Request, response: Response| {
        let client = proxies.client_address(*peername, request.headers());
        *peername = client.map_err(|error| refuse(StatusCode::BAD_REQUEST, &format!("{error}\n")))?;
        check_upgrade_request(request, response, path)
    };
    let inner = tokio_tungstenite::accept_hdr_async_with_config(stream, check, Some(config)).await;
    // No input is lost here, because the upgrade fails if it has read more than the request.
    Ok(WebSocketByteStream::new(inner.map_err(Box::new)?.into_inner()))
}

fn refuse(status: StatusCode, reason: &str) -> ErrorResponse {
    let mut refusal = ErrorResponse::new(Some(reason.to_owned()));
    *refusal.status_mut() = status;
    refusal
}

#[allow(clippy::result_large_err)]
fn check_upgrade_request(request: &Request, mut response: Response, path: &str) -> Result<Response, ErrorResponse> {
    if path != ANY_PATH && request.uri().path().trim_end_matches('/') != path.trim_end_matches('/') {
        return Err(refuse(StatusCode::NOT_FOUND, "MQTT is at another path of this listener\n"));
    }
    let offered = request.headers().get_all(header::SEC_WEBSOCKET_PROTOCOL).iter();
    let offered: Vec<&str> =
        offered.filter_map(|value| value.to_str().ok()).flat_map(|value| value.split(',').map(str::trim)).collect();
    let Some(chosen) = MQTT_SUBPROTOCOLS.into_iter().find(|known| offered.contains(known)) else {
        return Err(refuse(StatusCode::BAD_REQUEST, "ask for the subprotocol mqtt\n"));
    };
    response.headers_mut().insert(header::SEC_WEBSOCKET_PROTOCOL, HeaderValue::from_static(chosen));
    Ok(response)
}
