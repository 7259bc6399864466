//! What the nodes and the clients see of the simulation.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::task::Waker;
use std::time::Duration;

use rollcall_chaos::sockets::{self, ByteStream};
use rollcall_platform::environment::{
    self, BlockingOutput, BlockingWork, BoxFuture, DiskSpace, ProposalFault, SimulatedListener, SimulatedStream,
    Simulator,
};
use rollcall_util::net::TcpStream;
use tokio::time::sleep;

use crate::network::{Listener, NETWORK, Stream};
use crate::{clock, disk, machines};

const MAX_BLOCKING_DELAY_MS: u64 = 2;
/// About the time of two commits.
const MAX_PROPOSAL_DELAY_MS: u64 = 40;

/// Puts the simulator under the nodes and the clients.
pub fn install() {
    environment::install_simulator(&SimulatedEnvironment);
    sockets::SIMULATED_DIALER.get_or_init(|| {
        |address| {
            Box::pin(async move {
                let stream = TcpStream::connect(address).await?;
                let local = stream.local_addr()?;
                Ok((Box::new(stream) as Box<dyn ByteStream>, local))
            })
        }
    });
}

struct SimulatedEnvironment;

impl Simulator for SimulatedEnvironment {
    fn time_since_boot(&self) -> Duration {
        clock::UPTIME_AT_START + clock::now()
    }

    fn bind(&self, address: SocketAddr) -> io::Result<Box<dyn SimulatedListener>> {
        Ok(Box::new(Listener::bind(address)?))
    }

    fn connect(&self, address: SocketAddr) -> BoxFuture<io::Result<Box<dyn SimulatedStream>>> {
        Box::pin(Stream::connect(address))
    }

    fn disk_space(&self, path: &Path) -> io::Result<DiskSpace> {
        disk::space(clock::current_node().unwrap(), path)
    }

    fn used_memory_percent(&self) -> u64 {
        clock::current_node().map_or(0, machines::used_memory_percent)
    }

    fn feature_level(&self) -> Option<u32> {
        match clock::current_node() {
            Some(node) => machines::feature_level(node),
            // The operator's tools are those of the newest installed version.
            None => machines::all().into_iter().filter_map(machines::feature_level).max(),
        }
    }

    fn next_proposal_fault(&self) -> Option<ProposalFault> {
        let percent = NETWORK.lock().faulty_proposal_percent;
        (percent > 0 && rand::random_ratio(percent, 100)).then(|| {
            let delay = Duration::from_millis(rand::random_range(1..=MAX_PROPOSAL_DELAY_MS));
            let faults = [
                ProposalFault::LostRequest,
                ProposalFault::LostResponse,
                ProposalFault::Delayed(delay),
                ProposalFault::Repeated(delay),
            ];
            faults[rand::random_range(0..faults.len())]
        })
    }

    fn run_blocking(&self, work: BlockingWork) -> BoxFuture<BlockingOutput> {
        Box::pin(async move {
            sleep(Duration::from_millis(rand::random_range(0..=MAX_BLOCKING_DELAY_MS))).await;
            let node = clock::current_node().unwrap();
            let syncs_before = disk::sync_count(node);
            let output = work();
            if disk::sync_count(node) > syncs_before {
                disk::wait_for_sync(node).await;
            }
            output
        })
    }

    fn spawn_disk_worker(&self, write: Box<dyn FnMut() + Send>) -> Waker {
        disk::worker::spawn(clock::current_node().unwrap(), write)
    }
}
