//! Generates the flood: connections that log in as an existing user with a wrong password.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::flood::valid_logins::KNOWN_USERNAME;
use crate::load::recorded::clean_connect;
use crate::mqtt::link::{ConnectionError, MqttConnection};
use crate::mqtt::wire::{ConnectPacket, Login, MqttVersion};
use crate::sockets;

/// The loopback address from which all invalid logins come.
pub const FLOOD_SOURCE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// The number of clients that send the invalid logins. Each has one attempt in progress at a time.
const FLOOD_CLIENT_COUNT: u32 = 250;
/// The CONNACK reason code of a node that has lost contact with the leader, among others. Such a node cannot commit an event.
const SERVER_UNAVAILABLE: u8 = 0x88;

/// How the broker responded to the invalid logins.
#[derive(Debug, Default)]
pub struct FloodCounts {
    pub refused: u64,
    pub accepted: u64,
    /// Attempts that may have no event: the connection failed before a CONNACK, or the node was unavailable.
    pub unknown: u64,
}

/// Sends `rate` invalid logins per second for `duration`, spread over the nodes.
///
/// # Errors
/// Fails if a client task panics.
pub async fn flood(ports: Arc<[u16]>, rate: u32, duration: Duration) -> anyhow::Result<FloodCounts> {
    let started = Instant::now();
    let period = Duration::from_secs(1) * FLOOD_CLIENT_COUNT / rate;
    let mut attackers = JoinSet::new();
    for attacker in 0..FLOOD_CLIENT_COUNT {
        let ports = Arc::clone(&ports);
        attackers.spawn(async move {
            let mut counts = FloodCounts::default();
            let mut ticker = interval_at(started + period * attacker / FLOOD_CLIENT_COUNT, period);
            ticker.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for port in ports.iter().cycle().skip(attacker as usize) {
                ticker.tick().await;
                if started.elapsed() >= duration {
                    break;
                }
                match log_in(*port, attacker).await {
                    Ok(()) => counts.accepted += 1,
                    Err(ConnectionError::Refused(code)) if code != SERVER_UNAVAILABLE => counts.refused += 1,
                    Err(_) => counts.unknown += 1,
                }
            }
            counts
        });
    }
    let mut total = FloodCounts::default();
    while let Some(counts) = attackers.join_next().await {
        let FloodCounts { refused, accepted, unknown } = counts?;
        total.refused += refused;
        total.accepted += accepted;
        total.unknown += unknown;
    }
    Ok(total)
}

async fn log_in(port: u16, attacker: u32) -> Result<(), ConnectionError> {
    let login = Some(Login { username: KNOWN_USERNAME.into(), password: "wrong".into() });
    let connect = ConnectPacket { login, ..clean_connect(format!("bad-{attacker}"), MqttVersion::V5) };
    MqttConnection::open(Box::new(dial(port).await?), &connect).await.map(drop)
}

async fn dial(port: u16) -> std::io::Result<TcpStream> {
    let socket = sockets::bind_to(FLOOD_SOURCE_ADDRESS)?;
    // Without this, sockets in TIME_WAIT would use up the address's ports within seconds.
    socket.set_zero_linger()?;
    let stream = socket.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
