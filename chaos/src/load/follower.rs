//! For P11: a subscriber that stays at its node, comes back when it loses its connection, and writes down every value that comes.

use std::time::Duration;

use tokio::sync::watch;

use crate::history::Arrival;
use crate::load::Scene;
use crate::load::visit::{Visit, clean};
use crate::mqtt::link::Lost;
use crate::mqtt::wire::{Publish, Version};

/// Before the topics of all values.
pub const VALUES: &str = "values/";
/// Before it pings: shorter than the keep alive.
const SILENCE: Duration = Duration::from_secs(10);
const AGAIN: Duration = Duration::from_millis(50);

pub async fn follow(scene: Scene, node: usize, mut over: watch::Receiver<bool>) {
    let following = async {
        loop {
            // Whatever ended it, it comes back.
            let _ = be_there(&scene, node).await;
            tokio::time::sleep(AGAIN).await;
        }
    };
    tokio::select! {
        () = following => {}
        _ = over.wait_for(|over| *over) => {}
    }
}

async fn be_there(scene: &Scene, node: usize) -> Result<(), Lost> {
    let mut visit = Visit::open(scene, node, &clean(format!("follower-{node}"), Version::V5)).await?;
    visit.subscribe(&format!("{VALUES}#"), 1).await?;
    loop {
        match visit.find(SILENCE, |message| Some(arrival(scene, node, message))).await? {
            Some(arrival) => scene.recorder.add(|history| history.arrivals.push(arrival)),
            None => visit.ping().await?,
        }
    }
}

fn arrival(scene: &Scene, node: usize, message: &Publish) -> Arrival {
    let topic = message.topic.clone();
    let text = String::from_utf8_lossy(&message.payload).into_owned();
    Arrival { node, topic, text, at: scene.recorder.now() }
}
