//! Tests the relay's cuts, delays and losses against echo servers.

use rollcall_harness::ports::PortBlock;
use rollcall_harness::wait::until;

use super::*;

const HANG_TIMEOUT: Duration = Duration::from_secs(120);

/// A network of three nodes. Node 0 is this process, and nodes 1 and 2 echo what they receive.
struct EchoNet {
    net: FaultyNetwork,
    relay_ports: [u16; 3],
    _ports: PortBlock,
}

impl EchoNet {
    async fn start() -> Self {
        let echo = TcpListener::bind("127.0.0.1:0").await.expect("failed to bind");
        let echo_port = echo.local_addr().expect("failed to get the local address").port();
        let mut ports = PortBlock::reserve();
        let relay_ports = std::array::from_fn(|_| ports.take(1));
        let net = FaultyNetwork::start(&relay_ports, &[echo_port; 3]).await.expect("failed to start the relays");
        net.register_process(0, std::process::id());
        tokio::spawn(async move {
            while let Ok((mut stream, _)) = echo.accept().await {
                tokio::spawn(async move {
                    let (mut input, mut output) = stream.split();
                    tokio::io::copy(&mut input, &mut output).await
                });
            }
        });
        Self { net, relay_ports, _ports: ports }
    }

    async fn connect(&self, node: usize) -> TcpStream {
        TcpStream::connect(("127.0.0.1", self.relay_ports[node])).await.expect("failed to connect to the relay")
    }

    /// Asserts that nothing arrives on `stream` while later bytes make several round trips to node 2.
    async fn assert_silent(&self, stream: &TcpStream) {
        let mut control = self.connect(2).await;
        for _ in 0..10 {
            assert_echoes(&mut control).await;
        }
        assert_eq!(stream.try_read(&mut [0]).map_err(|error| error.kind()), Err(std::io::ErrorKind::WouldBlock));
    }
}

async fn send(stream: &mut TcpStream) {
    stream.write_all(b"x").await.expect("failed to write");
}

/// Returns the next byte, or `None` if the connection is closed.
async fn receive(stream: &mut TcpStream) -> Option<u8> {
    tokio::time::timeout(HANG_TIMEOUT, stream.read_u8()).await.expect("timed out waiting for a byte or a close").ok()
}

async fn assert_echoes(stream: &mut TcpStream) {
    send(stream).await;
    assert_eq!(receive(stream).await, Some(b'x'));
}

#[tokio::test]
async fn bytes_are_held_while_one_direction_is_cut_and_arrive_after_healing() {
    let echo = EchoNet::start().await;
    let mut stream = echo.connect(1).await;
    assert_echoes(&mut stream).await;
    for (from, to) in [(0, 1), (1, 0)] {
        echo.net.set(from, to, LinkCondition::CUT);
        send(&mut stream).await;
        echo.assert_silent(&stream).await;
        echo.net.heal();
        assert_eq!(receive(&mut stream).await, Some(b'x'));
    }
}

#[tokio::test]
async fn connection_opened_during_a_cut_is_silent_and_closed_after_healing() {
    let echo = EchoNet::start().await;
    let mut older = echo.connect(1).await;
    assert_echoes(&mut older).await;
    echo.net.set_all_links_of(1, LinkCondition::CUT);

    // The relay subscribes to the link's condition when it has identified the new connection.
    let link = &echo.net.links[1];
    let subscribers_before = link.receiver_count();
    let mut newer = echo.connect(1).await;
    send(&mut newer).await;
    until("the relay has seen the connection", HANG_TIMEOUT, || async {
        if link.receiver_count() > subscribers_before { Ok(()) } else { Err("not yet".to_owned()) }
    })
    .await;
    echo.assert_silent(&newer).await;

    echo.net.heal();
    assert_eq!(receive(&mut newer).await, None);
    assert_echoes(&mut older).await;
}

#[tokio::test]
async fn slow_link_delays_bytes() {
    let delay = Duration::from_millis(100);
    let echo = EchoNet::start().await;
    let mut stream = echo.connect(1).await;
    echo.net.set(0, 1, LinkCondition { delay, ..LinkCondition::GOOD });
    let started = Instant::now();
    assert_echoes(&mut stream).await;
    assert!(started.elapsed() >= delay);
}

#[test]
fn loss_costs_retransmissions() {
    assert_eq!(LinkCondition::GOOD.sample_delay(), Duration::ZERO);
    assert_eq!(LinkCondition { loss: 1.0, ..LinkCondition::GOOD }.sample_delay(), RETRANSMISSION_TIMEOUT * 7);
}
