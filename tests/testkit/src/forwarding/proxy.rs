//! A TCP proxy on loopback that stalls or refuses connections on request.

use std::net::SocketAddr;

use tokio::io::copy_bidirectional;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinSet;

/// How the proxy treats its connections.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ProxyMode {
    Forward,
    /// Connections stay open, and no byte passes.
    Stall,
    /// Closes all connections, and each new one.
    Refuse,
}

/// A TCP proxy whose [`ProxyMode`] can be changed at any time. It stops when it is dropped.
pub struct FaultProxy {
    pub address: SocketAddr,
    mode: watch::Sender<ProxyMode>,
    _task: JoinSet<()>,
}

impl FaultProxy {
    pub async fn start(target: SocketAddr) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
        let address = listener.local_addr().expect("failed to get the local address");
        let (mode, watched) = watch::channel(ProxyMode::Forward);
        let accepting = async move {
            let mut connections = JoinSet::new();
            while let Ok((client, _)) = listener.accept().await {
                while connections.try_join_next().is_some() {}
                connections.spawn(relay(client, target, watched.clone()));
            }
        };
        FaultProxy { address, mode, _task: JoinSet::from_iter([accepting]) }
    }

    pub fn set(&self, mode: ProxyMode) {
        self.mode.send_replace(mode);
    }
}

async fn relay(mut client: TcpStream, target: SocketAddr, mut mode: watch::Receiver<ProxyMode>) {
    let mut copying = std::pin::pin!(async {
        let mut server = TcpStream::connect(target).await?;
        client.set_nodelay(true).and(server.set_nodelay(true))?;
        copy_bidirectional(&mut client, &mut server).await
    });
    loop {
        let current = *mode.borrow_and_update();
        if current == ProxyMode::Refuse {
            return;
        }
        tokio::select! {
            _ = &mut copying, if current == ProxyMode::Forward => return,
            changed = mode.changed() => if changed.is_err() { return },
        }
    }
}
