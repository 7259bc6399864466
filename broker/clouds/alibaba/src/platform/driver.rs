//! Notifies devices about new firmware, at the rate of each campaign. The node that leads does this. When another one
//! leads, it goes on from what the registry holds.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use futures_util::future::join_all;
use rollcall_access::registry::parsed;
use rollcall_state::roster::Roster;
use rollcall_util::clock::wall_ms;

use super::Platform;
use super::campaign::{CAMPAIGNS, Campaign, Entry, Stage, State, UPGRADES, Upgrade, upgrade_name, versions};
use super::firmware::{Firmware, firmware};
use crate::device::DeviceId;

/// Between two looks at the running campaigns.
const LOOK: Duration = Duration::from_millis(200);
/// What one notification takes from [`Run::allowance`].
const ONE: u64 = 1_000;
/// Devices that are looked at before the next campaign has its turn.
const PAGE: usize = 5_000;

/// The progress of one campaign through its devices. It begins again at the first device after each round.
struct Run {
    began: u64,
    /// The last device that was looked at.
    after: Option<String>,
    /// In this round, a device was found that has yet to be notified or is upgrading.
    is_awaited: bool,
    /// A device of the product has reported its version. Before that, the campaign cannot be finished.
    has_devices: bool,
    /// How many devices may be notified now, in thousandths.
    allowance: u64,
}

/// What has to be done about one device.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Due {
    Nothing,
    /// It is upgrading, or offline.
    Later,
    Notify,
    /// The node that led before has noted that it was notified, but may have died before that was done.
    NotifyAgain,
    /// It has not reported anything for too long.
    GiveUp,
    /// It runs the new version, but the registry does not say so yet.
    Succeeded,
}

impl Platform {
    pub(super) async fn drive(self: Arc<Self>) {
        let mut runs = BTreeMap::<String, Run>::new();
        let mut pace = self.cluster.replica().pace(LOOK);
        loop {
            pace.next_look(!runs.is_empty()).await;
            let running = self.running();
            runs.retain(|name, _| running.iter().any(|(running, _)| running == name));
            for (name, entry) in running {
                let new = Run { began: wall_ms(), after: None, is_awaited: false, has_devices: false, allowance: 0 };
                self.step(runs.entry(name.clone()).or_insert(new), &name, entry).await;
            }
        }
    }

    /// The running campaigns; none if another node leads.
    fn running(&self) -> Vec<(String, Entry)> {
        if self.cluster.leading().is_none() || self.cluster.readiness().is_err() {
            return Vec::new();
        }
        let roster = self.cluster.roster();
        let entries = roster.entries(CAMPAIGNS, None);
        let entries = entries.filter_map(|(name, value)| Some((name.to_owned(), parsed::<Entry>(value)?)));
        entries.filter(|(_, entry)| entry.stage == Stage::Running).collect()
    }

    async fn step(&self, run: &mut Run, name: &str, entry: Entry) {
        let campaign = &entry.campaign;
        let roster = self.roster();
        // The firmware was removed. Operators see that in the campaign.
        let Some(firmware) = firmware(&roster, &campaign.product_key, &campaign.version) else { return };
        let each_look = u64::from(campaign.rate) * LOOK.as_millis() as u64;
        run.allowance = (run.allowance + each_look).min(u64::from(campaign.rate) * ONE);
        let (work, is_round_over) = self.gather(run, &roster, (name, campaign), firmware.module.as_deref());
        if is_round_over && !std::mem::take(&mut run.is_awaited) && run.has_devices {
            self.finish(name, &entry).await;
        }
        join_all(work.into_iter().map(|(device, due)| self.carry_out(name, campaign, &firmware, device, due))).await;
    }

    /// What has to be done about the next devices, and whether the round is over. It stops when no more devices may be
    /// notified now.
    fn gather(
        &self,
        run: &mut Run,
        roster: &Roster,
        (name, campaign): (&str, &Campaign),
        module: Option<&str>,
    ) -> (Vec<(DeviceId, Due)>, bool) {
        let begin = format!("{}/", campaign.product_key);
        let after = run.after.take();
        let mut last = after.clone();
        let mut work = Vec::new();
        let mut devices = versions(roster, &begin, module, after.as_deref());
        for _ in 0..PAGE {
            let Some((place, device, version)) = devices.next() else { return (work, true) };
            run.has_devices = true;
            let due = self.due(roster, run.began, (name, campaign), &device, &version.version);
            run.is_awaited |= matches!(due, Due::Later | Due::Notify | Due::NotifyAgain);
            if matches!(due, Due::Notify | Due::NotifyAgain) {
                if run.allowance < ONE {
                    break;
                }
                run.allowance -= ONE;
            }
            last = Some(place.to_owned());
            if !matches!(due, Due::Nothing | Due::Later) {
                work.push((device, due));
            }
        }
        run.after = last;
        (work, false)
    }

    fn due(
        &self,
        roster: &Roster,
        began: u64,
        (name, campaign): (&str, &Campaign),
        device: &DeviceId,
        version: &str,
    ) -> Due {
        let upgrade = roster.entry(UPGRADES, &upgrade_name(name, device)).and_then(parsed::<Upgrade>);
        let is_online = || {
            let session = roster.session_of_device(&device.username());
            session.is_some_and(|(_, session)| session.owner.is_some())
        };
        match upgrade {
            None if !campaign.wants(name, device, version) => Due::Nothing,
            None if is_online() => Due::Notify,
            None => Due::Later,
            Some(upgrade) if !upgrade.is_under_way() => Due::Nothing,
            Some(_) if version == campaign.version => Due::Succeeded,
            Some(upgrade) if upgrade.changed_at + self.config.upgrade_timeout.as_millis() as u64 <= wall_ms() => {
                Due::GiveUp
            }
            Some(upgrade) if upgrade.state == State::Notified && upgrade.changed_at < began && is_online() => {
                Due::NotifyAgain
            }
            Some(_) => Due::Later,
        }
    }

    async fn carry_out(&self, name: &str, campaign: &Campaign, firmware: &Firmware, device: DeviceId, due: Due) {
        match due {
            Due::Nothing | Due::Later => {}
            // The entry is written first, because the device's reports are added to it.
            Due::Notify => {
                if self.write(UPGRADES, &upgrade_name(name, &device), None, &Upgrade::new(State::Notified)).await {
                    self.notify(&device, &campaign.version, firmware).await;
                }
            }
            Due::NotifyAgain => {
                let again =
                    |upgrade: &Upgrade| (upgrade.state == State::Notified).then(|| Upgrade::new(State::Notified));
                self.change(name, &device, again).await;
                self.notify(&device, &campaign.version, firmware).await;
            }
            Due::GiveUp => {
                let detail = "it said nothing for too long (devices.upgrade_timeout)".to_owned();
                let fail = |upgrade: &Upgrade| {
                    let failed = Upgrade { detail: detail.clone(), step: upgrade.step, ..Upgrade::new(State::Failed) };
                    upgrade.is_under_way().then_some(failed)
                };
                self.change(name, &device, fail).await;
            }
            Due::Succeeded => {
                let succeed = |upgrade: &Upgrade| upgrade.is_under_way().then(|| Upgrade::new(State::Succeeded));
                self.change(name, &device, succeed).await;
            }
        }
    }

    /// After a round in which there was no device to wait for.
    async fn finish(&self, name: &str, entry: &Entry) {
        let before = self.cluster.roster().entry(CAMPAIGNS, name).cloned();
        if before.as_ref().and_then(parsed::<Entry>).as_ref() == Some(entry) {
            let finished = Entry { stage: Stage::Finished, ..entry.clone() };
            if self.write(CAMPAIGNS, name, before, &finished).await {
                tracing::info!(campaign = name, "every device has its firmware, or has failed");
            }
        }
    }
}
