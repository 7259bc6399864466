//! The flood: connections that show a wrong password of a user that there is.

use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::Duration;

use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio::time::{Instant, MissedTickBehavior, interval_at};

use crate::flood::good::KNOWN;
use crate::load::visit::clean;
use crate::mqtt::link::{Link, Lost};
use crate::mqtt::wire::{Connect, Login, Version};
use crate::sockets;

/// Where all of it comes from.
pub const SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);
/// Attempts under way at once.
const ATTACKERS: u32 = 250;

#[derive(Debug, Default)]
pub struct Answered {
    pub refused: u64,
    pub let_in: u64,
    /// Those that broke before their answer.
    pub unknown: u64,
}

/// # Errors
/// An attacker panicked.
pub async fn flood(ports: Arc<[u16]>, rate: u32, time: Duration) -> Result<Answered, String> {
    let begun = Instant::now();
    let every = Duration::from_secs(1) * ATTACKERS / rate;
    let mut attackers = JoinSet::new();
    for attacker in 0..ATTACKERS {
        let ports = Arc::clone(&ports);
        attackers.spawn(async move {
            let mut answered = Answered::default();
            let mut pace = interval_at(begun + every * attacker / ATTACKERS, every);
            pace.set_missed_tick_behavior(MissedTickBehavior::Delay);
            for port in ports.iter().cycle().skip(attacker as usize) {
                pace.tick().await;
                if begun.elapsed() >= time {
                    break;
                }
                match log_in(*port, attacker).await {
                    Ok(()) => answered.let_in += 1,
                    Err(Lost::Refused(_)) => answered.refused += 1,
                    Err(Lost::Gone(_) | Lost::Disconnected(_) | Lost::Malformed(_)) => answered.unknown += 1,
                }
            }
            answered
        });
    }
    let mut all = Answered::default();
    while let Some(answered) = attackers.join_next().await {
        let Answered { refused, let_in, unknown } = answered.map_err(|error| error.to_string())?;
        all.refused = all.refused + refused;
        all.let_in = all.let_in + let_in;
        all.unknown = all.unknown + unknown;
    }
    Ok(all)
}

async fn log_in(port: u16, attacker: u32) -> Result<(), Lost> {
    let login = Some(Login { username: KNOWN.into(), password: "wrong".into() });
    let connect = Connect { login, ..clean(format!("bad-{attacker}"), Version::V5) };
    Link::open(dial(port).await?, &connect).await.map(drop)
}

async fn dial(port: u16) -> std::io::Result<TcpStream> {
    let socket = sockets::from(SOURCE)?;
    // Else the address is out of ports within seconds, each waiting for late packets.
    socket.set_zero_linger()?;
    let stream = socket.connect(SocketAddr::from((Ipv4Addr::LOCALHOST, port))).await?;
    stream.set_nodelay(true)?;
    Ok(stream)
}
