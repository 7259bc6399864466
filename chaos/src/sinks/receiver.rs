//! A webhook endpoint that fails on demand, and tracks which events have arrived.

use std::collections::{HashMap, HashSet};
use std::sync::Arc;

use parking_lot::Mutex;
use rollcall_harness::http_server::{HttpServer, Method, Request, StatusCode};
use rollcall_harness::receiver::parse_events;
use serde_json::Value;

/// How the webhook handles requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiverMode {
    /// Records the events and responds with success.
    Accept,
    /// Responds with this status and records nothing.
    Reject(u16),
    /// Records the events and never responds.
    NeverRespond,
    /// Refuses connections.
    Offline,
}

/// The events that have arrived. Only their sequence numbers are kept, because a run can deliver millions.
#[derive(Debug, Default)]
pub struct Deliveries {
    /// The number of events, including duplicates.
    pub total: u64,
    pub seen: HashSet<u64>,
    /// The highest sequence number for each client.
    latest: HashMap<String, u64>,
    /// Events that first arrived after a later event of the same client.
    pub late: Vec<(String, u64)>,
}

impl Deliveries {
    /// Records the arrival of an event. A malformed one is ignored, so the final check reports it as missing.
    fn record(&mut self, event: &Value) {
        let Some(seq) = event["sequence"].as_str().and_then(|text| text.parse().ok()) else { return };
        let Some(client) = event["subject"].as_str() else { return };
        self.total += 1;
        if self.seen.insert(seq) {
            let latest = self.latest.entry(client.to_owned()).or_default();
            if seq < *latest {
                self.late.push((client.to_owned(), seq));
            }
            *latest = seq.max(*latest);
        }
    }
}

/// A webhook endpoint whose [`ReceiverMode`] can be changed at any time.
pub struct FaultyReceiver {
    pub deliveries: Arc<Mutex<Deliveries>>,
    mode: Arc<Mutex<ReceiverMode>>,
    server: HttpServer,
}

impl FaultyReceiver {
    pub async fn start(initial_mode: ReceiverMode) -> Self {
        let deliveries = Arc::new(Mutex::default());
        let mode = Arc::new(Mutex::new(initial_mode));
        let handler = {
            let deliveries = Arc::clone(&deliveries);
            let mode = Arc::clone(&mode);
            move |request| respond(request, *mode.lock(), Arc::clone(&deliveries))
        };
        let mut receiver = Self { deliveries, mode, server: HttpServer::start(handler).await };
        receiver.set_mode(initial_mode).await;
        receiver
    }

    pub fn port(&self) -> u16 {
        self.server.port()
    }

    pub async fn set_mode(&mut self, mode: ReceiverMode) {
        *self.mode.lock() = mode;
        if mode == ReceiverMode::Offline {
            self.server.go_offline().await;
        } else {
            self.server.go_online().await;
        }
    }
}

async fn respond(request: Request, mode: ReceiverMode, deliveries: Arc<Mutex<Deliveries>>) -> StatusCode {
    if request.method() == Method::OPTIONS {
        return StatusCode::METHOD_NOT_ALLOWED;
    }
    if matches!(mode, ReceiverMode::Accept | ReceiverMode::NeverRespond) {
        for event in parse_events(request.body()).unwrap_or_default() {
            deliveries.lock().record(&event);
        }
    }
    match mode {
        ReceiverMode::Accept => StatusCode::NO_CONTENT,
        ReceiverMode::Reject(status) => StatusCode::from_u16(status).expect("a valid status code"),
        ReceiverMode::NeverRespond | ReceiverMode::Offline => std::future::pending().await,
    }
}
