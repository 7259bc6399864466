//! `rmqtt PORT IN_FLIGHT`: runs RMQTT for the broker comparison, without plugins and with the allocator of its own
//! server.

use rmqtt::context::ServerContext;
use rmqtt::net::Builder;
use rmqtt::server::MqttServer;

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

#[tokio::main]
async fn main() -> rmqtt::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let port = arguments.next().expect("missing argument PORT");
    let in_flight = arguments.next().expect("missing argument IN_FLIGHT");
    let address = format!("127.0.0.1:{port}").parse()?;
    let listener = Builder::new().name("tcp").laddr(address).max_inflight(in_flight.parse()?);
    MqttServer::new(ServerContext::new().build().await).listener(listener.bind()?.tcp()?).build().run().await
}
