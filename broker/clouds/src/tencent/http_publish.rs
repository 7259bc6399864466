//! Publishing over HTTP as in Tencent Cloud's TDMQ for MQTT: `POST /topics/TOPIC` on a WebSocket listener's port.
//!
//! Each request is authenticated and authorized like a CONNECT and a PUBLISH. It claims no session, so a client with
//! the same id stays connected, and there are no lifecycle events.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, Query, State};
use axum::http::{HeaderMap, StatusCode, header};
use axum::response::{IntoResponse, Response};
use axum::routing::post;
use base64::Engine as _;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use bytestring::ByteString;
use futures_util::StreamExt as _;
use parking_lot::Mutex;
use rollcall_access::PeerCertificate;
use rollcall_access::quota::RateQuota;
use rollcall_admin::http::server::{HttpConnection, serve_connection};
use rollcall_cluster::{ClusterError, HandshakePermit};
use rollcall_core::accounting::drop_cause::DropCause;
use rollcall_core::connection::{AdmissionError, ListenerContext, NewConnection, SessionlessClient};
use rollcall_core::listener::handshake::AcceptedConnection;
use rollcall_core::listener::transport::LayeredStream;
use rollcall_core::memory::RequestReservation;
use rollcall_core::router::{DelayError, InternalPublish};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Connect, Publish, QoS, Version};
use rollcall_proto::properties::{ConnectProperties, PublishProperties, UserProperties};
use rollcall_proto::reason::DisconnectReason;
use rollcall_proto::session::SessionConfig;
use rollcall_proto::topic;
use rollcall_util::clock::boottime;
use tokio::task::JoinError;
use tokio::time::{sleep, timeout};

use crate::tencent::p2p_recipient;

/// How long the cluster may take to accept a message. It is shorter than the usual timeout of HTTP clients.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);
/// A body up to this size is never refused for lack of memory.
const MAX_UNRESERVED_BODY_BYTES: usize = 64 << 10;

/// The state of one HTTP connection, which can publish many messages.
struct HttpPublisher {
    listener: Arc<ListenerContext>,
    connection_id: u64,
    peername: SocketAddr,
    certificate: Option<Arc<PeerCertificate>>,
    /// The publish rate limit of this connection.
    quota: Mutex<Option<RateQuota>>,
    /// Counts towards the limit of unauthenticated connections per address, until the first request has authenticated.
    handshake_permit: Mutex<Option<HandshakePermit>>,
}

/// Why a message was not published. The error's text is the body of the response.
#[derive(Debug, thiserror::Error)]
enum HttpPublishError {
    #[error("{name}: {reason}")]
    InvalidParameter { name: String, reason: String },
    /// Only the status is reported, so that it reveals no more than an MQTT client would learn.
    #[error("{}", .0.canonical_reason().unwrap_or_default())]
    Rejected(StatusCode),
    #[error(transparent)]
    NodeNotReady(AdmissionError),
    #[error(transparent)]
    ClusterUnavailable(ClusterError),
    #[error("other large requests are using the memory of this node: publish it again in a moment")]
    NoMemory,
    #[error("not accepted in time: publish it again")]
    Timeout,
    #[error(transparent)]
    TaskFailed(JoinError),
}

impl IntoResponse for HttpPublishError {
    fn into_response(self) -> Response {
        let status = match self {
            Self::InvalidParameter { .. } => StatusCode::BAD_REQUEST,
            Self::Rejected(status) => status,
            Self::NodeNotReady(_) | Self::ClusterUnavailable(_) | Self::NoMemory | Self::Timeout => {
                StatusCode::SERVICE_UNAVAILABLE
            }
            Self::TaskFailed(_) => StatusCode::INTERNAL_SERVER_ERROR,
        };
        let challenge =
            (status == StatusCode::UNAUTHORIZED).then_some([(header::WWW_AUTHENTICATE, "Basic realm=\"MQTT\"")]);
        (status, challenge, format!("{self}\n")).into_response()
    }
}

fn invalid_parameter(name: &str, reason: impl ToString) -> HttpPublishError {
    HttpPublishError::InvalidParameter { name: name.to_owned(), reason: reason.to_string() }
}

/// Serves an HTTP connection until the client closes it.
pub async fn serve(connection: NewConnection<Box<dyn LayeredStream>>) {
    let NewConnection { listener, connection_number: connection_id, established, handshake_permit } = connection;
    let AcceptedConnection { transport, peername, certificate, .. } = established;
    let quota = Mutex::new(RateQuota::new(&listener.publish_rates.load().per_client));
    let publisher = Arc::new(HttpPublisher {
        listener,
        connection_id,
        peername,
        certificate,
        quota,
        handshake_permit: Mutex::new(Some(handshake_permit)),
    });
    let routes = Router::new().route("/topics/{*topic}", post(handle_publish_request)).with_state(publisher);
    if let Err(error) = serve_connection(transport, HttpConnection::new(peername, routes)).await {
        tracing::debug!(%peername, %error, "HTTP connection failed");
    }
}

async fn handle_publish_request(
    State(publisher): State<Arc<HttpPublisher>>,
    Path(topic): Path<String>,
    Query(query): Query<Vec<(String, String)>>,
    headers: HeaderMap,
    body: Body,
) -> Response {
    match publisher.publish(topic, &PublishQuery(query), &headers, body).await {
        Ok(()) => [("x-message-id", format!("{:032X}", rand::random::<u128>()))].into_response(),
        Err(error) => error.into_response(),
    }
}

impl HttpPublisher {
    async fn publish(
        &self,
        topic: String,
        query: &PublishQuery,
        headers: &HeaderMap,
        body: Body,
    ) -> Result<(), HttpPublishError> {
        let (payload, reservation) = self.read_payload(body).await?;
        let connect = self.build_connect(query, headers)?;
        let peername = self.listener.forwarding_proxies.client_address(self.peername, headers);
        let peername = peername.map_err(|error| invalid_parameter("Forwarded", error))?;
        let mut client = self.admit(connect, peername).await?;
        drop(self.handshake_permit.lock().take());
        let mut message =
            query.build_message(topic, payload, client.client_id().clone(), &self.listener.session_config)?;
        message.username = client.username.clone();
        client.map_message(&mut message);
        let router = self.listener.router.clone();
        let delay =
            if self.listener.session_config.delayed_publishing { router.take_delay(&mut message) } else { Ok(None) };
        let mut delay = delay.map_err(|error| invalid_parameter("topic", error))?;
        if !client
            .may_publish(&message)
            .await
            .map_err(|_| HttpPublishError::Rejected(StatusCode::SERVICE_UNAVAILABLE))?
        {
            self.listener.router.count_drop(client.client_id(), DropCause::PublishForbidden);
            return Err(HttpPublishError::Rejected(StatusCode::FORBIDDEN));
        }
        let connection_delay_ms =
            self.quota.lock().as_mut().map_or(0, |quota| quota.charge_publish(&message, boottime()));
        let listener_delay_ms = self.listener.publish_rates.load().shared.charge_publish(&message, boottime());
        sleep(Duration::from_millis(connection_delay_ms.max(listener_delay_ms))).await;
        client.wait_for_tenant_rates(&message).await;
        let client_id = self.listener.router.direct_recipient(&message.topic, p2p_recipient);
        message.retain &= client_id.is_none();
        if let Some(details) = &mut delay {
            if client_id.is_some() {
                return Err(invalid_parameter("topic", DelayError::DirectMessage));
            }
            details.publisher = Some(client.delayed_publisher(&self.listener, &message));
        }
        let publish = InternalPublish { delay, ..message.into() };
        let publishing = async move {
            let _reservation = reservation;
            if let Some(mut routed) = router.publish_prepared(client_id.as_deref(), publish).await? {
                routed.wait_for_confirmation().await?;
            }
            Ok::<_, ClusterError>(())
        };
        // Spawn a task, so that an HTTP client that disconnects cannot leave the message half delivered.
        match tokio::spawn(timeout(PUBLISH_TIMEOUT, publishing)).await {
            Ok(Ok(published)) => published.map_err(HttpPublishError::ClusterUnavailable),
            Ok(Err(_)) => Err(HttpPublishError::Timeout),
            Err(error) => Err(HttpPublishError::TaskFailed(error)),
        }
    }

    /// Reads a request's body, and reserves the node's memory for a large one as it arrives.
    async fn read_payload(&self, body: Body) -> Result<(Bytes, RequestReservation), HttpPublishError> {
        let mut reservation = self.listener.memory.large_requests.begin_request(None);
        let mut payload = Vec::new();
        let mut parts = body.into_data_stream();
        while let Some(part) = parts.next().await {
            let part = part.map_err(|error| invalid_parameter("body", error))?;
            if payload.len() + part.len() > self.listener.session_config.max_packet_bytes as usize {
                return Err(HttpPublishError::Rejected(StatusCode::PAYLOAD_TOO_LARGE));
            }
            payload.extend_from_slice(&part);
            if payload.len() > MAX_UNRESERVED_BODY_BYTES && !reservation.try_grow_to(payload.capacity() as u64) {
                return Err(HttpPublishError::NoMemory);
            }
        }
        Ok((payload.into_boxed_slice().into(), reservation))
    }

    /// Builds the CONNECT that an MQTT client with the same credentials would send.
    fn build_connect(&self, query: &PublishQuery, headers: &HeaderMap) -> Result<Connect, HttpPublishError> {
        if query.0.iter().any(|(_, value)| value.contains('\0')) {
            return Err(invalid_parameter("query", "MQTT has no U+0000"));
        }
        let common_name = self.certificate.as_ref().map(|certificate| certificate.common_name.to_string());
        let client_id = query.get("client_id").map(str::to_owned).or(common_name.filter(|name| !name.is_empty()));
        let (username, password) = match headers.get(header::AUTHORIZATION) {
            None => (query.get("username").map(ByteString::from), None),
            Some(value) => {
                let credentials = value.to_str().ok().and_then(parse_basic_auth);
                let (username, password) = credentials.ok_or(HttpPublishError::Rejected(StatusCode::UNAUTHORIZED))?;
                (Some(username), Some(password))
            }
        };
        Ok(Connect {
            version: Version::V5,
            is_bridge: false,
            clean_start: true,
            keep_alive: 0,
            client_id: client_id.unwrap_or_else(|| format!("http-{}", self.connection_id)).into(),
            username,
            password,
            will: None,
            properties: ConnectProperties::default(),
        })
    }

    /// Authenticates the client as the listener would for a CONNECT.
    async fn admit(&self, connect: Connect, peername: SocketAddr) -> Result<SessionlessClient, HttpPublishError> {
        let admitted = SessionlessClient::admit(&self.listener, connect, self.certificate.clone(), peername.ip()).await;
        admitted.map_err(|error| match error {
            AdmissionError::NotReady(_) | AdmissionError::NoLease => HttpPublishError::NodeNotReady(error),
            AdmissionError::RateLimited => HttpPublishError::Rejected(StatusCode::TOO_MANY_REQUESTS),
            AdmissionError::InvalidClientId => invalid_parameter("client_id", "the listener does not accept it"),
            AdmissionError::Refused(refusal) => {
                tracing::debug!(%peername, error = %refusal, "rejected HTTP publish");
                HttpPublishError::Rejected(match refusal.disconnect_reason() {
                    DisconnectReason::NotAuthenticated | DisconnectReason::AuthenticationExpired => {
                        StatusCode::UNAUTHORIZED
                    }
                    DisconnectReason::TooManyConnections => StatusCode::TOO_MANY_REQUESTS,
                    DisconnectReason::ServerInternalError => StatusCode::SERVICE_UNAVAILABLE,
                    _ => StatusCode::FORBIDDEN,
                })
            }
        })
    }
}

/// Parses the username and password of an `Authorization: Basic …` header [RFC 7617].
fn parse_basic_auth(header: &str) -> Option<(ByteString, Bytes)> {
    let (scheme, encoded) = header.split_once(' ')?;
    let decoded = BASE64_STANDARD.decode(encoded.trim()).ok().filter(|_| scheme.eq_ignore_ascii_case("basic"))?;
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    let username = std::str::from_utf8(&decoded[..colon]).ok()?;
    Some((username.into(), decoded[colon + 1..].to_vec().into()))
}

/// The query parameters. Names are case-insensitive, because the platform's documentation spells some in two ways.
struct PublishQuery(Vec<(String, String)>);

impl PublishQuery {
    fn get(&self, name: &str) -> Option<&str> {
        let found = self.0.iter().find(|(key, _)| key.eq_ignore_ascii_case(name));
        found.map(|(_, value)| value.as_str()).filter(|value| !value.is_empty())
    }

    /// Converts a parameter with `parse`. Returns `None` if it is absent. `allowed` describes the valid values for the
    /// error.
    fn parse_parameter<T>(
        &self,
        name: &str,
        allowed: &str,
        parse: impl Fn(&str) -> Option<T>,
    ) -> Result<Option<T>, HttpPublishError> {
        let value = self
            .get(name)
            .map(|text| parse(text).ok_or_else(|| invalid_parameter(name, format!("{text:?} is not {allowed}"))));
        value.transpose()
    }

    fn build_message(
        &self,
        topic: String,
        payload: Bytes,
        publisher: ClientIdBuf,
        config: &SessionConfig,
    ) -> Result<Message, HttpPublishError> {
        topic::validate_name(&topic).map_err(|error| invalid_parameter("topic", error))?;
        if config.refuses_topic(&topic) {
            return Err(invalid_parameter("topic", "it has a control character or a noncharacter (strict_topics)"));
        }
        let qos = self.parse_parameter("qos", "0, 1 or 2", |text| QoS::from_bits(text.parse().ok()?))?;
        let qos = qos.unwrap_or(QoS::AtLeastOnce);
        if qos > config.max_qos {
            return Err(invalid_parameter("qos", "the listener does not accept it (max_qos)"));
        }
        let retain = self.parse_parameter("retained", "true or false", |text| text.parse().ok())?.unwrap_or(false);
        if retain && !config.retain_available {
            return Err(invalid_parameter("retained", "the listener does not accept it (retain)"));
        }
        let response_topic = self.get("ResponseTopic").map(ByteString::from);
        if let Some(topic) = &response_topic {
            topic::validate_name(topic).map_err(|error| invalid_parameter("ResponseTopic", error))?;
        }
        let is_text = |text: &str| matches!(text, "0" | "1").then_some(text == "1");
        let properties = PublishProperties {
            payload_format: self.parse_parameter("PayloadFormatIndicator", "0 or 1", is_text)?,
            message_expiry: self
                .parse_parameter("MessageExpiryInterval", "a number of seconds", |text| text.parse().ok())?,
            response_topic,
            correlation_data: self.get("CorrelationData").map(|text| Bytes::copy_from_slice(text.as_bytes())),
            user: self.user_properties()?,
            content_type: self.get("ContentType").map(ByteString::from),
            ..PublishProperties::default()
        };
        if properties.payload_format == Some(true) && std::str::from_utf8(&payload).is_err() {
            return Err(invalid_parameter("PayloadFormatIndicator", "the payload is not UTF-8"));
        }
        let topic = topic.into();
        let properties = Some(Box::new(properties));
        let publish = Publish { dup: false, qos, retain, topic, packet_id: None, properties, payload };
        let message = Message::from_publish(publish, publisher, boottime());
        if message.content_len() > config.max_packet_bytes as usize {
            return Err(HttpPublishError::Rejected(StatusCode::PAYLOAD_TOO_LARGE));
        }
        Ok(message)
    }

    /// Collects `UserProp.N.Key` and `UserProp.N.Value`, ordered by N.
    fn user_properties(&self) -> Result<UserProperties, HttpPublishError> {
        let mut pairs = BTreeMap::<u32, (ByteString, ByteString)>::new();
        for (name, value) in &self.0 {
            let lower = name.to_ascii_lowercase();
            let Some(rest) = lower.strip_prefix("userprop.") else { continue };
            let part = rest.split_once('.').and_then(|(number, part)| Some((number.parse().ok()?, part)));
            match part {
                Some((number, "key")) => pairs.entry(number).or_default().0 = value.as_str().into(),
                Some((number, "value")) => pairs.entry(number).or_default().1 = value.as_str().into(),
                _ => return Err(invalid_parameter(name, "write UserProp.N.Key and UserProp.N.Value")),
            }
        }
        Ok(pairs.into_values().collect())
    }
}
