//! A client that behaves as devices do: it leaves a retained `offline` as its will, says `online` when it is there, and comes
//! and goes without waiting for anything. What it has said last is what stays, for those who listen and for those who ask.

use std::time::Duration;

use bytes::Bytes;
use rand::rngs::SmallRng;
use rand::{Rng as _, SeedableRng as _};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use tokio::time::timeout;

use super::broker::Says;
use super::record::Phase;
use super::visit::{Gone, Scene, Visit, Wish};

const TOPIC: &str = "appliance";
/// Seconds for which its session outlives a connection.
const EXPIRY: u32 = 3;
/// Away for no longer than this, it finds its session.
const SOON: Duration = Duration::from_millis(2_000);
/// How long what it has said last may take to its follower.
const HEARD: Duration = Duration::from_secs(20);
/// Between two looks at that.
const LOOK: Duration = Duration::from_millis(20);
/// How long nothing else may come after it.
const QUIET: Duration = Duration::from_millis(500);

fn wish(number: u64) -> Wish {
    let will = Message {
        topic: TOPIC.into(),
        payload: format!("offline {number}").into(),
        qos: QoS::AtLeastOnce,
        retain: true,
        properties: None,
        publisher: TOPIC.into(),
        expires_at: None,
        retained_at: 0,
        recipient: None,
    };
    Wish { expiry: EXPIRY, will: Some(will), ..Wish::persistent(TOPIC.into()) }
}

pub(super) async fn works(scene: Scene, seed: u64, followed: tokio::sync::oneshot::Receiver<()>) {
    let mut rng = SmallRng::seed_from_u64(seed);
    if followed.await.is_err() {
        return;
    }
    let mut number = 0;
    let mut left = None;
    let mut current = None::<Visit>;
    let mut older = tokio::task::JoinSet::new();
    loop {
        number += 1;
        let is_last = !scene.record.is_working();
        let node = scene.any_node(&mut rng);
        let opened = scene.open(node, wish(number), &mut rng).await;
        // Whoever is refused may have had a session for a moment, and left it.
        let Ok(mut visit) = opened else {
            left = None;
            current = None;
            scene.pause(&mut rng, 20..120).await;
            continue;
        };
        let away = left.take().map(|left| scene.record.now() - left);
        if away.is_some_and(|away| away < SOON) && !visit.present {
            finding(&scene, format!("P12: a session of {EXPIRY} s was gone after {:?}", away.unwrap_or_default()));
        }
        if let (Some(old), Some(granted)) = (current.take(), visit.log.granted) {
            older.spawn_local(old.superseded(granted));
        }
        let online = Bytes::from(format!("online {number}"));
        let said = visit.publish(TOPIC, online.clone(), true).await;
        if is_last && said.is_ok() {
            stands(&scene, &online, &mut rng).await;
            visit.leave().await;
            older.join_all().await;
            return;
        }
        scene.pause(&mut rng, 0..120).await;
        let now = scene.record.now();
        match rng.random_range(0..3) {
            _ if said.is_err() => drop(visit),
            0 => {
                visit.leave_at_once();
                left = Some(now);
            }
            1 => {
                drop(visit);
                left = Some(now);
            }
            // It connects again while this connection is still open.
            _ => current = Some(visit),
        }
    }
}

/// What was acknowledged last is what the follower has heard last, and what every node tells who asks.
async fn stands(scene: &Scene, online: &Bytes, rng: &mut SmallRng) {
    let heard = async {
        while *scene.shown.lock() != *online {
            tokio::time::sleep(LOOK).await;
        }
    };
    if timeout(HEARD, heard).await.is_err() {
        let last = scene.shown.lock().clone();
        return finding(scene, format!("P11: {online:?} was acknowledged, {last:?} is what was heard last"));
    }
    tokio::time::sleep(QUIET).await;
    let last = scene.shown.lock().clone();
    if last != *online {
        finding(scene, format!("P11: {last:?} came behind {online:?}"));
    }
    for node in 0..scene.nodes {
        let asked = async {
            let mut reader = scene.open(node, Wish::clean(format!("asker-{node}")), rng).await?;
            reader.subscribe(TOPIC, QoS::AtLeastOnce).await?;
            let (_, kept, _) = reader.message().await?;
            reader.leave().await;
            Ok::<_, Gone>(kept)
        };
        match timeout(HEARD, asked).await {
            Ok(Ok(kept)) if kept != *online => {
                finding(scene, format!("P11: {online:?} was acknowledged, node {node} has kept {kept:?}"));
            }
            Ok(_) => {}
            Err(_) => finding(scene, format!("P11: {online:?} was acknowledged, node {node} has kept nothing")),
        }
    }
}

fn finding(scene: &Scene, what: String) {
    scene.record.add(|history| history.findings.push(what));
}

/// A persistent session that hears all of it, in order.
pub(super) async fn follows(scene: Scene, seed: u64, following: tokio::sync::oneshot::Sender<()>) {
    let mut rng = SmallRng::seed_from_u64(seed);
    let mut following = Some(following);
    let mut asked = false;
    let mut done = 0;
    let mut phase = scene.record.phase.subscribe();
    loop {
        let node = scene.any_node(&mut rng);
        let Ok(mut visit) = scene.open(node, Wish::persistent("follower".into()), &mut rng).await else {
            scene.pause(&mut rng, 20..120).await;
            continue;
        };
        if following.is_some() {
            let heard = visit.subscribe(TOPIC, QoS::AtLeastOnce).await;
            if std::mem::replace(&mut asked, true) {
                // The session may have had it already: then it makes no event.
                visit.log.subscribed.pop();
            }
            if heard.is_err() {
                continue;
            }
            following.take().map(|told| told.send(()));
        }
        tokio::select! {
            _ = listen(&scene, &mut visit, &mut done) => {}
            _ = phase.wait_for(|phase| *phase == Phase::Closing) => return visit.leave().await,
        }
    }
}

/// `done` is the position of the last message that was heard: what is sent again is no news.
async fn listen(scene: &Scene, visit: &mut Visit, done: &mut u64) -> Gone {
    loop {
        let (payload, position) = match visit.message().await {
            Ok((_, payload, Some(position))) => (payload, position),
            Ok(_) => continue,
            Err(gone) => return gone,
        };
        if position > *done {
            *done = position;
            *scene.shown.lock() = payload;
        }
        if let Err(gone) = visit.say(Says::Acknowledge(position)) {
            return gone;
        }
    }
}
