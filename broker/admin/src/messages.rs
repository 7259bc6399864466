//! Messages as they are published, for somebody who looks on.

use std::collections::VecDeque;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::{ConnectInfo, State};
use axum::{Extension, response::Response};
use bytes::{BufMut as _, Bytes, BytesMut};
use bytestring::ByteString;
use futures_util::stream;
use parking_lot::Mutex;
use rollcall_core::connection::reader::{self, Retained, Wanted};
use rollcall_core::router::own_session::OwnSession;
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::QoS;
use rollcall_proto::topic::{self, Filter};
use rollcall_util::clock::wall_ms;
use serde::Serialize;
use tokio::sync::{Notify, OwnedSemaphorePermit};
use tokio::task::JoinSet;
use tokio::time::{sleep, timeout};
use utoipa::{IntoParams, ToSchema};

use super::{
    events::{KEEP_ALIVE, STILL_HERE, streamed},
    extract::QueryOf,
    message::MessageView,
    problem::Problem,
    state::{AdminState, MOST_READERS},
};

const MOST_FILTERS: usize = 100;
/// Bytes of a payload that are sent.
const MOST_PAYLOAD: usize = 1 << 20;
/// Bytes that wait for a client that is slow. What comes then is dropped, and counted.
const MOST_WAITING: usize = 8 << 20;
/// For so long messages are gathered, so that many go out together.
const GATHERING: Duration = Duration::from_millis(20);

#[derive(IntoParams)]
#[into_params(parameter_in = Query)]
#[allow(dead_code, reason = "it only describes the query, whose names may be repeated")]
struct MessagesQuery {
    /// A topic, or a filter such as `plant/7/#`. Repeat it for up to 100 filters.
    filter: Vec<String>,
    /// The highest QoS at which messages come: 0, 1 or 2. One for all filters, or one for each of them. By default 2, so
    /// that each message has the QoS it was published with.
    qos: Option<Vec<u8>>,
    /// Whether the messages that are retained already come, too.
    retained: Option<bool>,
}

/// A message in a stream.
#[derive(Debug, Serialize, ToSchema)]
pub struct ReceivedView {
    #[serde(flatten)]
    message: MessageView,
    /// Whether only the first megabyte of the payload is here.
    truncated: bool,
    /// Whether it was published as retained.
    retain: bool,
    /// When this node got the message, in milliseconds since 1970. Null if it was retained before the stream began.
    received_at: Option<u64>,
}

/// Streams messages from all nodes as they are published.
///
/// Each is a `data` line with JSON. If the client reads too slowly, messages are dropped: then there is an event `dropped`, which
/// says how many. Messages for a single client are not in the stream, nor are lifecycle events.
///
/// The stream has a session of its own, with a client id that begins with `$messages/`. It counts towards no limit and is not
/// among the sessions, but there are events about it.
#[utoipa::path(
    get, path = "/api/v1/messages", tag = "messages", params(MessagesQuery),
    responses(
        (status = 200, description = "A stream of messages", body = ReceivedView, content_type = "text/event-stream"),
        (status = 400, description = "A filter is missing or not valid, or a query parameter is unknown", body = Problem, content_type = "application/problem+json"),
        (status = 503, description = "The node cannot serve clients, or has too many streams", body = Problem, content_type = "application/problem+json"),
    )
)]
pub(super) async fn messages(
    State(state): State<AdminState>,
    peer: Option<Extension<ConnectInfo<SocketAddr>>>,
    QueryOf(query): QueryOf<Vec<(String, String)>>,
) -> Result<Response, Problem> {
    let wanted = wanted(&query)?;
    let cluster = state.cluster()?;
    cluster.readiness().map_err(|why| Problem::not_ready(why.to_string()))?;
    let permit = state.readers.clone().try_acquire_owned();
    let permit = permit.map_err(|_| Problem::too_many_readers(MOST_READERS))?;
    let peername = peer.map(|Extension(ConnectInfo(peer))| peer.to_string()).unwrap_or_default();
    let (session, retained) = reader::open(cluster, state.router()?, peername, wanted).await?;
    let waiting = Arc::new(Waiting::default());
    let mut reading = JoinSet::new();
    reading.spawn(read(session, retained, waiting.clone()));
    let reader = Reader { waiting, _reading: reading, _permit: permit };
    let pieces = stream::unfold(reader, |reader| async move { Some((reader.waiting.take().await?, reader)) });
    Ok(streamed("messages", pieces))
}

/// One stream. Its session ends when this is dropped.
struct Reader {
    waiting: Arc<Waiting>,
    _reading: JoinSet<()>,
    _permit: OwnedSemaphorePermit,
}

fn wanted(query: &[(String, String)]) -> Result<Wanted, Problem> {
    let mut filters = Vec::new();
    let mut qos = Vec::new();
    let mut retained = false;
    for (name, value) in query {
        let refuse = |why: &str| Problem::bad_request(format!("{name}={value}: {why}"));
        match name.as_str() {
            "filter" => {
                let filter = Filter::parse(value).map_err(|error| refuse(&error.to_string()))?;
                if filter.group.is_some() {
                    return Err(refuse("a shared subscription would take messages from its other members"));
                }
                if topic::is_event_topic(value) {
                    return Err(refuse("GET /api/v1/events has the events"));
                }
                filters.push(ByteString::from(value.as_str()));
            }
            "qos" => {
                let given = value.parse().ok().and_then(QoS::from_bits);
                qos.push(given.ok_or_else(|| refuse("it must be 0, 1 or 2"))?);
            }
            "retained" => retained = value.parse().map_err(|_| refuse("it must be true or false"))?,
            _ => return Err(refuse("there is no such parameter; use filter, qos and retained")),
        }
    }
    if filters.is_empty() || filters.len() > MOST_FILTERS {
        return Err(Problem::bad_request(format!(
            "filter: send 1 to {MOST_FILTERS} of them, such as filter=plant/%23"
        )));
    }
    let qos = match *qos {
        [] => vec![QoS::ExactlyOnce; filters.len()],
        [one] => vec![one; filters.len()],
        _ if qos.len() == filters.len() => qos,
        _ => return Err(Problem::bad_request("qos: send one for all filters, or one for each")),
    };
    Ok(Wanted { filters: filters.into_iter().zip(qos).collect(), retained })
}

/// Writes down what comes, until the session ends.
async fn read(session: OwnSession, mut retained: Retained, waiting: Arc<Waiting>) {
    let live = async {
        let mut messages = VecDeque::new();
        loop {
            session.mailbox.changed().await;
            let end = session.mailbox.take(&mut messages);
            messages.drain(..).for_each(|delivery| waiting.put(&delivery, Some(wall_ms())));
            if end.is_some() {
                return;
            }
        }
    };
    let before = async {
        loop {
            waiting.room().await;
            let Some(page) = retained.next().await else { break };
            page.iter().for_each(|delivery| waiting.put(delivery, None));
        }
        std::future::pending().await
    };
    tokio::select! {
        () = live => {}
        () = before => {}
    }
    waiting.end();
}

/// What is written for the client, and not sent yet.
#[derive(Default)]
struct Waiting {
    inside: Mutex<Inside>,
    filled: Notify,
    emptied: Notify,
}

#[derive(Default)]
struct Inside {
    text: BytesMut,
    /// Messages for which there was no room after the text.
    dropped: u64,
    is_over: bool,
}

impl Waiting {
    fn put(&self, delivery: &Delivery, received_at: Option<u64>) {
        {
            let mut inside = self.inside.lock();
            if inside.text.len() >= MOST_WAITING {
                inside.dropped += 1;
                return;
            }
            let message = &delivery.message;
            let view = ReceivedView {
                message: MessageView::new(message, delivery.qos, MOST_PAYLOAD),
                truncated: message.payload.len() > MOST_PAYLOAD,
                retain: delivery.retain,
                received_at,
            };
            write(&mut inside.text, &view);
        }
        self.filled.notify_one();
    }

    /// Waits until half of the room is free.
    async fn room(&self) {
        while self.inside.lock().text.len() > MOST_WAITING / 2 {
            self.emptied.notified().await;
        }
    }

    fn end(&self) {
        self.inside.lock().is_over = true;
        self.filled.notify_one();
    }

    /// Everything that waits, or a comment that keeps the connection open. `None` at the end.
    async fn take(&self) -> Option<Bytes> {
        while self.is_empty() {
            if timeout(KEEP_ALIVE, self.filled.notified()).await.is_err() {
                return Some(Bytes::from_static(STILL_HERE));
            }
        }
        sleep(GATHERING).await;
        let mut inside = self.inside.lock();
        let mut text = inside.text.split();
        let dropped = std::mem::take(&mut inside.dropped);
        if dropped > 0 {
            text.put_slice(b"event: dropped\n");
            write(&mut text, &serde_json::json!({ "dropped": dropped }));
        }
        self.emptied.notify_one();
        (!text.is_empty()).then(|| text.freeze())
    }

    /// Whether there is nothing to take yet.
    fn is_empty(&self) -> bool {
        let inside = self.inside.lock();
        inside.text.is_empty() && !inside.is_over
    }
}

fn write(text: &mut BytesMut, data: &impl Serialize) {
    text.put_slice(b"data: ");
    // It has only strings and numbers, and there is room for them.
    if let Err(error) = serde_json::to_writer((&mut *text).writer(), data) {
        tracing::error!(%error, "a message cannot be written as JSON");
    }
    text.put_slice(b"\n\n");
}
