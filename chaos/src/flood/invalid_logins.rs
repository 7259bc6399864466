//! The flood: connections that show a wrong password of a user that there is.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::flood::valid_logins::KNOWN_USERNAME;
use crate::load::recorded::clean_connect;
use crate::mqtt::link::{MqttConnection, ConnectionError};
use crate::mqtt::wire::{ConnectPacket, Login, MqttVersion};
use crate::sockets;

/// Where all of it comes from.
pub const FLOOD_SOURCE_ADDRESS: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Attempts under way at once.
const FLOOD_CLIENT_COUNT: u32 = 250;

#[derive(Debug, Default)]
pub struct FloodCounts {
    pub refused: u64,
    pub accepted: u64,
    /// Those that broke before their answer.
    pub unknown: u64,
}

/// # Errors
/// An attacker panicked.
pub async fn flood(ports: Arc<[u16]>, rate: u32, duration: Duration) -> Result<FloodCounts, String> {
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
                    Err(ConnectionError::Refused(_)) => counts.refused += 1,
                    Err(ConnectionError::Closed(_) | ConnectionError::Disconnected(_) | ConnectionError::Malformed(_)) => counts.unknown += 1,
                }
            }
            counts
        });
    }
    let mut total = FloodCounts::default();
    while let Some(counts) = attackers.join_next().await {
        let FloodCounts { refused, accepted, unknown } = counts.map_err(|error| error.to_string())?;
        total.refused = total.refused + refused;
        total.accepted = total.accepted + accepted;
        total.unknown = total.unknown + unknown;
    }
    Ok(total)
}

async fn log_in(port: u16, attacker: u32) -> Result<(), ConnectionError> {
    let login = Some(Login { username: KNOWN_USERNAME.into(), password: "wrong".into() });
    let connect = ConnectPacket { login, ..clean_connect(format!("bad-{attacker}"), MqttVersion::V5) };
    MqttConnection::open(dial(port).await?, &connect).await.map(drop)
}

async fn dial(port: u16) -> std::io::Result<TcpStream> {
    let socket = sockets::bind_to(FLOOD_SOURCE_ADDRESS)?;
    // Else the address is out of ports within seconds, each waiting for late packets.
    socket.set_zero_linger()?;
    let stream = socket.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
