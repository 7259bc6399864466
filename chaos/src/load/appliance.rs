//! For P11 and P12: an appliance as people have them at home. It says `online` on the topic on which its will says `offline`, and
//! whatever ends its connection, it connects again at once, on any node.

use std::time::Duration;

use rand::Rng;
use rand::rngs::SmallRng;
use tokio::task::JoinSet;

use crate::history::{At, Goodbye, Lifetime};
use crate::load::Scene;
use crate::load::author::Author;
use crate::load::comparison::compare;
use crate::load::follower::VALUES;
use crate::load::visit::{Visit, clean};
use crate::mqtt::link::Lost;
use crate::mqtt::wire::{Connect, Version, Will};

/// Seconds that a session outlives its connection.
const EXPIRY: std::ops::Range<u32> = 3..8;
/// Seconds; the next connection comes sooner, or the will does.
const LONGEST_DELAY: u32 = 2;
/// How long an older connection is watched: longer than a fence and a fault.
const WATCHED: Duration = Duration::from_secs(60);
const STAYS_MS: std::ops::Range<u64> = 0..500;
/// A node that stood still may answer once before it closes its connections.
const SURE: Duration = Duration::from_millis(500);
/// To be there in the end: the crowd may have taken all connections for a moment.
const LAST_TRIES: usize = 20;
const AGAIN: Duration = Duration::from_millis(200);

pub async fn work(scene: Scene, number: usize, mut rng: SmallRng) {
    let mut appliance = Appliance {
        author: Author::new(&scene, format!("{VALUES}appliance-{number}")),
        client_id: format!("appliance-{number}"),
        scene,
        connections: 0,
        goodbye: None,
        session: None,
        open: None,
        older: JoinSet::new(),
    };
    while appliance.scene.working() {
        appliance.connect_and_leave(&mut rng).await;
    }
    appliance.stay(&mut rng).await;
}

struct Appliance {
    scene: Scene,
    client_id: String,
    author: Author,
    connections: u64,
    /// A proper end of the last connection; the next CONNACK completes it.
    goodbye: Option<Goodbye>,
    /// When the last connection ended, and for how many seconds its session lives on.
    session: Option<(At, u32)>,
    /// A connection that the next one takes over from.
    open: Option<Visit>,
    older: JoinSet<()>,
}

impl Appliance {
    async fn connect_and_leave(&mut self, rng: &mut SmallRng) {
        let Ok((mut visit, expiry)) = self.connect(rng).await else {
            return self.scene.pause(rng, 20..150).await;
        };
        let stayed = self.be_there(&mut visit, rng).await;
        self.author.leaves(&self.offline(), visit.alive());
        let peer = visit.peer().to_owned();
        let node = visit.node();
        let changed = match rng.random_range(0..10) {
            0..3 => None,
            3 if expiry > 0 => Some(0),
            4 if expiry > 0 => Some(rng.random_range(EXPIRY)),
            5..8 => {
                self.session = Some((visit.vanish(), expiry));
                return;
            }
            _ => {
                // If it is gone already, the next connection takes over from nobody.
                self.open = stayed.is_ok().then_some(visit);
                return;
            }
        };
        // Nobody may have heard of the change if the node dies.
        let expiry = changed.map_or(expiry, |changed| changed.min(expiry));
        let said = visit.hang_up(changed).await;
        // What is said on a broken connection may be lost.
        if stayed.is_ok() {
            self.session = Some((said, expiry));
            let client_id = self.client_id.clone();
            let topic = self.author.topic().to_owned();
            let will = self.offline();
            let next_node = node;
            let next = said;
            self.goodbye = Some(Goodbye { client_id, peer, node, said, next_node, next, topic, will, outlived: false });
        }
    }

    fn offline(&self) -> String {
        format!("offline {}", self.connections)
    }

    async fn connect(&mut self, rng: &mut SmallRng) -> Result<(Visit, u32), Lost> {
        self.connections += 1;
        let expiry = if rng.random_bool(0.3) { 0 } else { rng.random_range(EXPIRY) };
        let delay = if rng.random_bool(0.6) { 0 } else { rng.random_range(1..=LONGEST_DELAY) };
        let topic = self.author.topic().to_owned();
        let payload = self.offline().into_bytes();
        let will = Some(Will { qos: 1, retain: true, topic, payload, delay });
        let clean_start = rng.random_bool(0.2);
        let connect = Connect { clean: clean_start, expiry, will, ..clean(self.client_id.clone(), Version::V5) };
        let session = self.session.take();
        let asked = self.scene.recorder.now();
        let visit = match Visit::open(&self.scene, self.scene.any_node(rng), &connect).await {
            Ok(visit) => visit,
            Err(lost) => {
                // Its claim may have been granted all the same, until the next one is.
                self.author.leaves(&self.offline(), asked);
                return Err(lost);
            }
        };
        let granted = visit.granted();
        self.author.connected(granted);
        if let Some(old) = self.open.take() {
            self.older.spawn(old.superseded(granted, WATCHED));
        }
        while self.older.try_join_next().is_some() {}
        let ended = session.is_some_and(|(_, expiry)| expiry == 0);
        if let Some(goodbye) = self.goodbye.take() {
            let goodbye =
                Goodbye { next_node: visit.node(), next: granted, outlived: ended && visit.resumed, ..goodbye };
            self.scene.recorder.add(|history| history.goodbyes.push(goodbye));
        }
        if let Some((left, expiry)) = session.filter(|_| !clean_start && !ended) {
            let what = format!("the session of {}", self.client_id);
            let lives = Duration::from_secs(expiry.into());
            let present = visit.resumed;
            let lifetime = Lifetime { what, lives, began: (left, left), asked, answered: granted, present };
            self.scene.recorder.add(|history| history.lifetimes.push(lifetime));
        }
        Ok((visit, expiry))
    }

    async fn be_there(&mut self, visit: &mut Visit, rng: &mut SmallRng) -> Result<(), Lost> {
        let online = format!("online {}", self.connections);
        self.author.publish(visit, &online).await?;
        if rng.random_bool(0.2) {
            self.compare(visit, &online, rng).await?;
        } else {
            visit.stay(Duration::from_millis(rng.random_range(STAYS_MS))).await?;
        }
        visit.ping().await
    }

    /// Says nothing if the connection is lost meanwhile, for then the will is due.
    async fn compare(&self, visit: &mut Visit, online: &str, rng: &mut SmallRng) -> Result<(), Lost> {
        let comparison = tokio::select! {
            comparison = compare(&self.scene, self.author.topic(), Some(online), rng) => comparison,
            lost = visit.stay_on() => return Err(lost),
        };
        visit.ping().await?;
        visit.stay(SURE).await?;
        visit.ping().await?;
        self.scene.recorder.add(|history| history.comparisons.push(comparison));
        Ok(())
    }

    /// Once more when all is healed.
    async fn stay(mut self, rng: &mut SmallRng) {
        for _ in 0..LAST_TRIES {
            let Ok((mut visit, _)) = self.connect(rng).await else {
                tokio::time::sleep(AGAIN).await;
                continue;
            };
            let online = format!("online {}", self.connections);
            let stayed = async {
                self.author.publish(&mut visit, &online).await?;
                self.compare(&mut visit, &online, rng).await
            };
            let stayed: Result<(), Lost> = stayed.await;
            self.author.leaves(&self.offline(), visit.alive());
            visit.leave().await;
            if stayed.is_ok() {
                break;
            }
        }
        self.older.join_all().await;
    }
}
