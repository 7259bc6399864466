//! Reads this node's files in the background, and repairs those that are damaged before anybody needs them.
//!
//! | damaged | repair |
//! |---|---|
//! | a snapshot | it is written again from memory |
//! | a segment of the log | snapshots take its place, and it is deleted |
//! | a segment of the events | it is written again from memory, or with the events of another node |

use std::io;
use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_proto::schema::node::EventsRequest;
use rollcall_storage::EventSegmentId;
use tokio::time::{sleep, timeout};

use crate::consensus::context::NodeContext;
use crate::node::blocking::run_blocking;

/// The shortest pause between two passes over all files.
const PASS_INTERVAL: Duration = Duration::from_secs(60);
/// The pause after a pass that has found damage. It doubles for as long as some is left, up to [`PASS_INTERVAL`].
const FIRST_RECHECK_INTERVAL: Duration = Duration::from_secs(1);
/// How long another node may take to send the events of one segment.
const FETCH_TIMEOUT: Duration = Duration::from_secs(10);

const WAL_LABEL: &str = "the write-ahead log";
const EVENT_LOG_LABEL: &str = "the event log";

pub(crate) struct DiskScrubber {
    context: Arc<NodeContext>,
    /// Damage is suspected or known, so this pass is not limited to `disk.scrub_rate`.
    is_urgent: bool,
}

impl DiskScrubber {
    pub(crate) async fn run(context: Arc<NodeContext>) {
        let mut scrubber = DiskScrubber { context, is_urgent: false };
        let mut recheck_interval = FIRST_RECHECK_INTERVAL;
        // The files were checked when they were opened.
        scrubber.pause(PASS_INTERVAL).await;
        loop {
            let is_intact = [scrubber.scrub_snapshots().await, scrubber.scrub_events().await, scrubber.scrub_log().await] == [true; 3];
            scrubber.is_urgent = false;
            // Not interrupted: a file that cannot be repaired may be asked for again and again.
            sleep(recheck_interval).await;
            if is_intact {
                recheck_interval = FIRST_RECHECK_INTERVAL;
                scrubber.pause(PASS_INTERVAL).await;
            } else {
                recheck_interval = PASS_INTERVAL.min(recheck_interval * 2);
                scrubber.is_urgent = recheck_interval < PASS_INTERVAL;
            }
        }
    }

    /// Ends early if damage is suspected.
    async fn pause(&mut self, time: Duration) {
        if !self.is_urgent {
            self.is_urgent = timeout(time, self.context.groups.damage().suspected.notified()).await.is_ok();
        }
    }

    /// Runs a check that returns the bytes read, and then pauses to keep the rate. Returns whether the file is intact.
    async fn check_file<E>(&mut self, part: &str, verify: impl FnOnce() -> Result<u64, E> + Send + 'static) -> bool
    where
        E: std::error::Error + Send + 'static,
    {
        match run_blocking(verify).await {
            Ok(Ok(bytes)) => {
                self.pause(Duration::from_secs_f64(bytes as f64 / self.context.config.scrub_bytes_per_second as f64)).await;
                true
            }
            Ok(Err(error)) => {
                self.context.groups.damage().record_damage(part, error);
                self.is_urgent = true;
                false
            }
            // The runtime is stopping.
            Err(_) => true,
        }
    }

    async fn scrub_snapshots(&mut self) -> bool {
        let mut is_intact = true;
        let groups = self.context.groups.clone();
        for group in groups.all() {
            let part = format!("the snapshot of group {}", group.group_id);
            let snapshots = group.snapshots.clone();
            if self.check_file(&part, move || snapshots.verify()).await {
                groups.damage().record_repair(&part);
                continue;
            }
            is_intact = false;
            if group.raft.trigger().snapshot().await.is_err() {
                // The shard has moved away, or the node is stopping.
                groups.damage().record_repair(&part);
            }
        }
        is_intact
    }

    async fn scrub_log(&mut self) -> bool {
        let mut is_intact = true;
        let log = self.context.groups.log().clone();
        for number in log.segments() {
            let reader = log.clone();
            if !self.check_file(WAL_LABEL, move || reader.verify(number)).await {
                is_intact = false;
                log.retire(number);
            }
        }
        if is_intact {
            self.context.groups.damage().record_repair(WAL_LABEL);
        }
        is_intact
    }

    async fn scrub_events(&mut self) -> bool {
        let mut is_intact = true;
        for segment in self.context.replica.feed().log().segments() {
            let replica = self.context.replica.clone();
            if !self.check_file(EVENT_LOG_LABEL, move || replica.feed().log().verify(segment)).await {
                is_intact = false;
                if let Err(error) = self.rewrite_events(segment).await {
                    tracing::warn!(%error, "a damaged file of the event log cannot be repaired yet");
                }
            }
        }
        if is_intact {
            self.context.groups.damage().record_repair(EVENT_LOG_LABEL);
        }
        is_intact
    }

    async fn rewrite_events(&self, segment: EventSegmentId) -> io::Result<()> {
        let replica = self.context.replica.clone();
        let Some(seqs) = run_blocking(move || replica.feed().log().seal(segment)).await?? else { return Ok(()) };
        let replica = self.context.replica.clone();
        // Events beyond the retention may be gone everywhere else.
        let retained = replica.feed().first().0.clamp(seqs.start, seqs.end)..seqs.end;
        let events = match replica.feed().encoded_from_memory(retained.clone()) {
            Some(events) => events,
            None => self.fetch_events(retained).await?,
        };
        run_blocking(move || replica.feed().log().rewrite(segment, &events)).await?
    }

    async fn fetch_events(&self, seqs: Range<u64>) -> io::Result<Vec<(u64, Bytes)>> {
        let replica = &self.context.replica;
        let addresses: Vec<String> = replica
            .roster()
            .nodes()
            .filter(|node| node.id() != replica.node_id())
            .map(|node| node.rpc_address.clone())
            .collect();
        for address in addresses {
            if let Ok(Some(events)) = timeout(FETCH_TIMEOUT, self.fetch_events_from(&address, seqs.clone())).await {
                return Ok(events);
            }
        }
        Err(io::Error::other(format!("no other node has sent the events {seqs:?}")))
    }

    /// `None` unless that node sends all of them.
    async fn fetch_events_from(&self, address: &str, seqs: Range<u64>) -> Option<Vec<(u64, Bytes)>> {
        let mut client = self.context.peers.dedicated_client(address).ok()?;
        let request = EventsRequest { after_seq: seqs.start - 1, until_seq: seqs.end - 1 };
        let mut chunks = client.events(request).await.ok()?.into_inner();
        let mut events = Vec::new();
        while let Some(chunk) = chunks.message().await.ok()? {
            events.extend(chunk.seqs.into_iter().zip(chunk.records).filter(|(seq, _)| seqs.contains(seq)));
        }
        (events.len() == seqs.count()).then_some(events)
    }
}
