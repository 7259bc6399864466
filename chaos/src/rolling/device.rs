//! The permanently connected clients of the `rolling` command. After a disconnect, each reconnects immediately to the
//! server that the broker named, or else to the next node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::Semaphore;

use crate::history::{RunTime, SessionResumption};
use crate::load::LoadContext;
use crate::load::recorded::{RecordedConnection, clean_connect};
use crate::mqtt::wire::{ConnectPacket, MqttVersion};

/// The time between a device's pings: shorter than the keep alive.
const PING_INTERVAL: Duration = Duration::from_secs(40);
/// The delay before a refused client tries the next node.
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// The Session Expiry Interval of the devices with persistent sessions: longer than the run.
const SESSION_EXPIRY_SECS: u32 = 24 * 3_600;

/// The number of connected devices and their reconnect times, shared by all devices.
pub struct DeviceStats {
    pub connected: AtomicUsize,
    reconnect_times: Mutex<Vec<Duration>>,
    /// Limits how many devices make their first connect at the same time.
    first_connect_permits: Semaphore,
}

impl DeviceStats {
    pub fn new(max_concurrent_connects: usize) -> Self {
        Self {
            connected: AtomicUsize::new(0),
            reconnect_times: Mutex::default(),
            first_connect_permits: Semaphore::new(max_concurrent_connects),
        }
    }

    pub fn reconnect_times(&self) -> Vec<Duration> {
        self.reconnect_times.lock().clone()
    }
}

/// One client that reconnects whenever its connection ends.
pub struct ReconnectingDevice {
    connect: ConnectPacket,
    context: LoadContext,
    stats: Arc<DeviceStats>,
    node: usize,
    disconnected_at: Option<RunTime>,
}

impl ReconnectingDevice {
    pub fn new(number: usize, context: &LoadContext, stats: &Arc<DeviceStats>) -> Self {
        // Two in five are persistent. Some of both kinds use MQTT 3.1.1.
        let persistent = number % 5 < 2;
        let is_v311 = matches!(number % 10, 0 | 3);
        let version = if is_v311 { MqttVersion::V311 } else { MqttVersion::V5 };
        let session_expiry_secs = if persistent { SESSION_EXPIRY_SECS } else { 0 };
        let connect = ConnectPacket {
            clean_start: !persistent,
            session_expiry_secs,
            ..clean_connect(format!("device-{number}"), version)
        };
        let node = number % context.active_node_count();
        let context = context.clone();
        let stats = Arc::clone(stats);
        Self { connect, context, stats, node, disconnected_at: None }
    }

    /// Keeps the device connected until the workload stops.
    pub async fn run(mut self) {
        while self.context.is_running() {
            match self.try_connect().await {
                None => {
                    self.node = (self.node + 1) % self.context.active_node_count();
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
                Some(connection) => {
                    self.stats.connected.fetch_add(1, Ordering::Relaxed);
                    self.stay_online(connection).await;
                    self.stats.connected.fetch_sub(1, Ordering::Relaxed);
                }
            }
        }
    }

    async fn try_connect(&self) -> Option<RecordedConnection> {
        let stats = Arc::clone(&self.stats);
        let _permit =
            if self.disconnected_at.is_none() { stats.first_connect_permits.acquire().await.ok() } else { None };
        let mut connection = RecordedConnection::open(&self.context, self.node, &self.connect).await.ok()?;
        match self.disconnected_at {
            Some(disconnected_at) => {
                stats.reconnect_times.lock().push(connection.granted_at() - disconnected_at);
                if !self.connect.clean_start {
                    let client_id = self.connect.client_id.clone();
                    let resumption = SessionResumption {
                        client_id,
                        disconnected_at,
                        resumed_at: connection.granted_at(),
                        session_present: connection.session_present,
                    };
                    self.context.recorder.update(|history| history.resumptions.push(resumption));
                }
            }
            None if !self.connect.clean_start => connection.subscribe(&self.connect.client_id, 1).await.ok()?,
            None => {}
        }
        Some(connection)
    }

    async fn stay_online(&mut self, mut connection: RecordedConnection) {
        let mut stop = self.context.stop.clone();
        let result = tokio::select! {
            closed = ping_until_closed(&mut connection) => Some(closed),
            _ = stop.wait_for(|stop| *stop) => None,
        };
        if result.is_none() {
            connection.disconnect().await;
            return;
        }
        self.disconnected_at = Some(connection.ended_at());
        let redirect =
            connection.server_reference.as_deref().and_then(|address| address.rsplit(':').next()?.parse::<u16>().ok());
        let redirect = redirect.and_then(|port| self.context.mqtt_ports.iter().position(|known| *known == port));
        self.node = redirect.unwrap_or((self.node + 1) % self.context.active_node_count());
    }
}

async fn ping_until_closed(connection: &mut RecordedConnection) {
    while connection.idle_for(PING_INTERVAL).await.is_ok() && connection.ping().await.is_ok() {}
}
