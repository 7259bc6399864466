//! The sockets under the node links, plain or encrypted, on both ends.

use std::future::Future;
use std::io;
use std::net::SocketAddr;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use std::time::Duration;

use rollcall_util::supervisor::Supervisor;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _, ReadBuf};
use tokio::net::{TcpListener, TcpStream, lookup_host};
use tokio::sync::{Semaphore, mpsc};
use tokio::time::{sleep, timeout};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::server::Connected;

use crate::node::tls::Tls;
use crate::transport::guests::Guests;
use crate::transport::log_once::LogOnce;

/// After an accept that failed for want of something, such as file descriptors.
const ACCEPT_AGAIN: Duration = Duration::from_millis(50);
/// Connections that may be shaking hands at once; the others wait in the kernel.
const HANDSHAKES: usize = 256;
/// The same for one address, so that silent callers do not keep all the others waiting; more are closed at once.
const HANDSHAKES_EACH: usize = 32;
/// The first byte of a TLS handshake.
const HANDSHAKE: u8 = 0x16;
/// How long a caller that is refused may take to hear why, and how much of what it still says is read meanwhile.
const PARTING: Duration = Duration::from_secs(1);
const UNHEARD: u64 = 64 << 10;

pub(crate) trait Duplex: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> Duplex for T {}

/// One end of a link.
pub(crate) enum Wire {
    Plain(TcpStream),
    Encrypted(Box<dyn Duplex>),
}

impl Connected for Wire {
    type ConnectInfo = ();

    fn connect_info(&self) {}
}

impl AsyncRead for Wire {
    fn poll_read(self: Pin<&mut Self>, task: &mut Context<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Wire::Plain(stream) => Pin::new(stream).poll_read(task, into),
            Wire::Encrypted(stream) => Pin::new(stream).poll_read(task, into),
        }
    }
}

impl AsyncWrite for Wire {
    fn poll_write(self: Pin<&mut Self>, task: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Wire::Plain(stream) => Pin::new(stream).poll_write(task, bytes),
            Wire::Encrypted(stream) => Pin::new(stream).poll_write(task, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Wire::Plain(stream) => Pin::new(stream).poll_flush(task),
            Wire::Encrypted(stream) => Pin::new(stream).poll_flush(task),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, task: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Wire::Plain(stream) => Pin::new(stream).poll_shutdown(task),
            Wire::Encrypted(stream) => Pin::new(stream).poll_shutdown(task),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        task: &mut Context<'_>,
        bytes: &[io::IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Wire::Plain(stream) => Pin::new(stream).poll_write_vectored(task, bytes),
            Wire::Encrypted(stream) => Pin::new(stream).poll_write_vectored(task, bytes),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Wire::Plain(stream) => stream.is_write_vectored(),
            Wire::Encrypted(stream) => stream.is_write_vectored(),
        }
    }
}

/// Connects to `address`, a host and a port. Over TLS the host is the name that the other's certificate must bear.
pub(crate) async fn connect(address: String, tls: Option<Arc<Tls>>, patience: Duration) -> io::Result<Wire> {
    #[cfg(all(test, target_os = "linux"))]
    if crate::simulation::is_on() {
        return crate::simulation::connect(address).await;
    }
    let found: Vec<SocketAddr> = lookup_host(&address).await?.collect();
    let stream = first_to_answer(&found, patience).await?;
    stream.set_nodelay(true)?;
    let Some(tls) = tls else { return Ok(Wire::Plain(stream)) };
    let host = address.rsplit_once(':').map_or(&*address, |(host, _)| host);
    let host = host.trim_start_matches('[').trim_end_matches(']');
    let name = ServerName::try_from(host.to_owned()).map_err(|error| io::Error::other(format!("{host}: {error}")))?;
    let encrypted = tls.connector().connect(name, stream).await;
    let encrypted = encrypted.map_err(|error| io::Error::new(error.kind(), format!("TLS to {address}: {error}")))?;
    Ok(Wire::Encrypted(Box::new(encrypted)))
}

/// One after the other, each for its part of the time: one that is silent leaves enough for the next.
async fn first_to_answer(addresses: &[SocketAddr], patience: Duration) -> io::Result<TcpStream> {
    let mut failed = io::Error::other("its name has no address");
    for address in addresses {
        match timeout(patience / addresses.len() as u32, TcpStream::connect(address)).await {
            Ok(Ok(stream)) => return Ok(stream),
            Ok(Err(error)) => failed = error,
            Err(elapsed) => failed = elapsed.into(),
        }
    }
    Err(failed)
}

/// The connections of other nodes, each as far as it needs to be for gRPC.
pub(crate) fn accept(
    listener: TcpListener,
    tls: Option<Arc<Tls>>,
    patience: Duration,
    supervisor: &Supervisor,
) -> ReceiverStream<io::Result<Wire>> {
    let (accepted, wires) = mpsc::channel(HANDSHAKES);
    supervisor.spawn("node listener", async move {
        let places = Arc::new(Semaphore::new(HANDSHAKES));
        let guests = Guests::default();
        let told = LogOnce::default();
        // Never closed.
        while let Ok(place) = places.clone().acquire_owned().await {
            let (stream, from) = match listener.accept().await {
                Ok(accepted) => accepted,
                Err(error) => {
                    tracing::warn!(%error, "cannot accept another node; a limit of the system may be reached");
                    sleep(ACCEPT_AGAIN).await;
                    continue;
                }
            };
            let guest = guests.enter(from.ip(), HANDSHAKES_EACH);
            let tls = tls.clone();
            let accepted = accepted.clone();
            let told = told.clone();
            tokio::spawn(async move {
                let welcomed = match guest {
                    Some(_) => within(patience, welcome(stream, tls)).await,
                    None => Err(Refused::silently("too many from its address have not finished their handshakes")),
                };
                match welcomed {
                    Ok(wire) => {
                        // The server has ended with this node.
                        let _ = accepted.send(Ok(wire)).await;
                    }
                    Err(Refused { why, parting }) => {
                        if told.is_new(&from.ip().to_string(), &why.to_string()) {
                            tracing::warn!(%from, %why, "a connection to the port for other nodes was refused");
                        }
                        if let Some((stream, last_words)) = parting {
                            part(stream, &last_words).await;
                        }
                    }
                }
                drop((guest, place));
            });
        }
    });
    ReceiverStream::new(wires)
}

/// A caller that may not come in.
struct Refused {
    why: io::Error,
    /// What it is still told.
    parting: Option<(TcpStream, Vec<u8>)>,
}

impl Refused {
    fn silently(why: &str) -> Self {
        io::Error::other(why).into()
    }
}

impl From<io::Error> for Refused {
    fn from(why: io::Error) -> Self {
        Refused { why, parting: None }
    }
}

async fn within<T>(patience: Duration, waited: impl Future<Output = Result<T, Refused>>) -> Result<T, Refused> {
    timeout(patience, waited).await.unwrap_or_else(|_| Err(Refused::silently("its handshake takes too long")))
}

async fn welcome(stream: TcpStream, tls: Option<Arc<Tls>>) -> Result<Wire, Refused> {
    stream.set_nodelay(true)?;
    let mut first = [0];
    let encrypted = stream.peek(&mut first).await? == 1 && first[0] == HANDSHAKE;
    let refused = |why: &str, stream, last_words| {
        Err(Refused { why: io::Error::other(why), parting: Some((stream, last_words)) })
    };
    match tls {
        Some(tls) if encrypted => match tls.acceptor().accept(stream).into_fallible().await {
            Ok(stream) => Ok(Wire::Encrypted(Box::new(stream))),
            // The alert that says why is written already.
            Err((why, stream)) => Err(Refused { why, parting: Some((stream, Vec::new())) }),
        },
        Some(_) => {
            let why = "it does not speak TLS, and this node does: give it cluster.tls too";
            refused(why, stream, go_away("this node speaks TLS: give the caller cluster.tls too"))
        }
        None if encrypted => {
            refused("it speaks TLS, and this node does not: give this one cluster.tls too", stream, Vec::new())
        }
        None => Ok(Wire::Plain(stream)),
    }
}

/// The HTTP/2 frames that say it: SETTINGS, as every connection begins, then GOAWAY with INADEQUATE_SECURITY and why (RFC 9113, 6.5 and 6.8).
fn go_away(why: &str) -> Vec<u8> {
    let mut frames = vec![0, 0, 0, 4, 0, 0, 0, 0, 0];
    frames.extend([0, 0, 8 + why.len() as u8, 7, 0, 0, 0, 0, 0]);
    frames.extend([0, 0, 0, 0, 0, 0, 0, 0xC]);
    frames.extend(why.bytes());
    frames
}

/// A socket that is closed with something unread resets the connection, and what was said last is lost.
async fn part(mut stream: TcpStream, last_words: &[u8]) {
    let parting = async {
        stream.write_all(last_words).await?;
        stream.shutdown().await?;
        tokio::io::copy(&mut stream.take(UNHEARD), &mut tokio::io::sink()).await
    };
    // Who does not listen to the end has no claim to it.
    let _ = timeout(PARTING, parting).await;
}

#[cfg(test)]
mod tests {
    use tokio::net::TcpSocket;
    use tokio_stream::StreamExt as _;

    use super::*;

    #[tokio::test]
    async fn a_name_with_a_silent_address_is_reached_by_another() {
        let bind = || {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
            socket
        };
        let full = bind().listen(0).expect("a listener");
        let silent = full.local_addr().expect("an address");
        let mut waiting = Vec::new();
        // Until its queue is full, and it answers nobody any more.
        while let Ok(stream) = timeout(Duration::from_millis(200), TcpStream::connect(silent)).await {
            waiting.push(stream.expect("a connection"));
        }
        let error = first_to_answer(&[silent], Duration::from_millis(100)).await.expect_err("nobody answers");
        assert_eq!(error.kind(), io::ErrorKind::TimedOut);
        let listener = bind().listen(8).expect("a listener");
        let open = listener.local_addr().expect("an address");
        let reached = first_to_answer(&[silent, open], Duration::from_secs(1)).await.expect("the other answers");
        assert_eq!(reached.peer_addr().expect("an address"), open);
    }

    #[tokio::test]
    async fn silent_callers_keep_nobody_else_waiting() {
        const PATIENCE: Duration = Duration::from_secs(600);
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let address = listener.local_addr().expect("an address");
        let mut wires = accept(listener, None, PATIENCE, &Supervisor::default());
        let mut silent = Vec::new();
        for _ in 0..HANDSHAKES + HANDSHAKES_EACH {
            let socket = TcpSocket::new_v4().expect("a socket");
            socket.bind(([127, 0, 0, 2], 0).into()).expect("another address of this machine");
            silent.push(socket.connect(address).await.expect("a connection"));
        }
        let mut other = TcpStream::connect(address).await.expect("a connection");
        other.write_all(b"P").await.expect("written");
        let welcomed = timeout(Duration::from_secs(10), wires.next()).await.expect("in time");
        let Some(Ok(Wire::Plain(welcomed))) = welcomed else { panic!("not accepted") };
        assert_eq!(welcomed.peer_addr().expect("an address"), other.local_addr().expect("an address"));
    }
}
