//! This node's view of the registry: the entries in the roster, and what was compiled from them.

pub mod changes;

use std::collections::HashMap;
use std::net::{IpAddr, SocketAddr};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_cluster::Cluster;
use rollcall_config as config;
use rollcall_state::roster::{Entered, Roster};
use rollcall_util::clock::wall_ms;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::certificate::ocsp::Responders;
use super::certificate::trust::Trust;
use super::client::{ClientState, Entry, key_of};
use super::files::current::Current;
use super::files::stored::FILES;
use super::space::grants;
use super::{
    Account, BLOCK_RULES, Block, CA_CERTIFICATES, CLIENT_GROUPS, CLIENTS, DEVICE_CERTIFICATES, Decision, NO_ATTRIBUTES,
    PERMISSION_BINDINGS, POLICIES, Policy, Refusal, Rights, Rules, Shown, TOPIC_SPACES, USERS, Who, Wish,
};
use crate::DeviceRegistry;
use crate::registry::{entries, entry, parsed};
use changes::Changes;

/// Changes are collected for this long before connections are looked at again.
const GATHERING: Duration = Duration::from_millis(100);

/// Where there are many rules that change all the time, compiling them for clients that connect takes no more than one part in
/// so many of the time.
const SHARE: u32 = 10;

/// Compiling may be so far ahead of its share. That is one second of compiling, so that a thread which was only kept
/// waiting does not use it up.
const AHEAD: Duration = Duration::from_secs(10);

#[derive(Clone, Copy)]
struct Compiled {
    version: u64,
    /// Compiling has used up its share of the time until then.
    share_until: Instant,
}

#[derive(Default)]
pub struct Directory {
    /// `None` if OCSP responders are not asked.
    pub(super) responders: Option<Responders>,
    /// Set once, before the first connection.
    pub(super) cluster: OnceLock<Cluster>,
    pub(super) files: Current,
    /// The names and ports of this node's listeners.
    listeners: Vec<(String, u16)>,
    rules: ArcSwap<Rules>,
    /// How often the rules have changed.
    version: AtomicU64,
    /// How often they were compiled: until then, everybody is judged by the old ones.
    generation: AtomicU64,
    compiled: Mutex<Option<Compiled>>,
    /// `None` until it is needed, and after authorities have changed.
    trust: Mutex<Option<Arc<Trust>>>,
    /// Thumbprints that clients in the registry may use instead of a certificate from a known authority, with the names of
    /// these clients; `None` until needed.
    thumbprints: Mutex<Option<HashMap<String, String>>>,
    pub(super) devices: Option<Arc<dyn DeviceRegistry>>,
    changes: Mutex<Changes>,
    changed: Notify,
}

impl Directory {
    pub fn new(config: &config::Config, devices: Option<Arc<dyn DeviceRegistry>>) -> Self {
        let responders = (config.access.ocsp != config::Ocsp::Off).then(|| Responders::new(&config.access));
        let listeners = config.listeners.iter().map(|(name, listener)| (name.clone(), listener.bind.port())).collect();
        Directory { responders, listeners, devices, ..Directory::default() }
    }

    /// The listeners that a session with this local address may be on. Sessions only record the address, so if none of this
    /// node's listeners has its port, it may be any of them.
    pub fn listeners_at(&self, sockname: &str) -> Vec<&str> {
        let port = sockname.parse::<SocketAddr>().ok().map(|address| address.port());
        let is_known = self.listeners.iter().any(|(_, own)| Some(*own) == port);
        let possible = self.listeners.iter().filter(|(_, own)| !is_known || Some(*own) == port);
        possible.map(|(name, _)| name.as_str()).collect()
    }

    /// A random number from the cluster's formation, which only operators know.
    pub(super) fn cluster_id(&self) -> u64 {
        self.cluster.get().map_or(0, |cluster| cluster.roster().cluster_id())
    }

    /// `None` until the node has joined its cluster.
    pub fn cluster(&self) -> Option<&Cluster> {
        self.cluster.get()
    }

    pub fn attach(&self, cluster: Cluster) {
        // Called once. A second cluster would be ignored.
        let _ = self.cluster.set(cluster);
        self.everything_changed();
    }

    /// An entry of the registry has been written or removed.
    pub fn entered(&self, entered: &Entered) {
        if &*entered.section == FILES {
            return self.files_changed();
        }
        {
            let mut changes = self.changes.lock();
            let values = [&entered.before, &entered.after].into_iter().flatten();
            match &*entered.section {
                USERS => drop(changes.users.insert(entered.name.clone())),
                CLIENTS => {
                    changes.registered.insert(entered.name.clone());
                    *self.thumbprints.lock() = None;
                }
                CLIENT_GROUPS | TOPIC_SPACES | PERMISSION_BINDINGS => {
                    self.rules_changed();
                    changes.everybody = true;
                }
                DEVICE_CERTIFICATES => drop(changes.certificates.insert(entered.name.clone())),
                POLICIES => {
                    self.rules_changed();
                    values.for_each(|rule| changes.add(parsed(rule).as_ref().and_then(Policy::named)));
                }
                BLOCK_RULES => {
                    self.rules_changed();
                    values.for_each(|rule| changes.add(parsed(rule).as_ref().and_then(Block::named)));
                }
                CA_CERTIFICATES => {
                    *self.trust.lock() = None;
                    changes.everybody = true;
                }
                _ => {
                    let device = self.devices.as_ref().and_then(|devices| devices.on_entry_changed(entered));
                    let Some(username) = device else { return };
                    changes.devices.insert(username);
                }
            }
        }
        self.changed.notify_one();
    }

    /// The whole roster was replaced, for example by a snapshot.
    pub fn everything_changed(&self) {
        *self.trust.lock() = None;
        *self.thumbprints.lock() = None;
        if let Some(devices) = &self.devices {
            devices.on_registry_replaced();
        }
        self.files_changed();
    }

    /// Any user or policy may be another one now.
    pub(super) fn files_changed(&self) {
        self.files.changed();
        self.rules_changed();
        self.changes.lock().everybody = true;
        self.changed.notify_one();
    }

    fn rules_changed(&self) {
        self.version.fetch_add(1, Ordering::AcqRel);
    }

    /// Waits for the next changes. They are in force when this returns.
    pub async fn changes(&self) -> Changes {
        loop {
            self.changed.notified().await;
            sleep(GATHERING).await;
            let mut changes = std::mem::take(&mut *self.changes.lock());
            if let Some(devices) = &self.devices {
                changes.add_gateways(&**devices);
            }
            self.compile(|_| true);
            if !changes.are_none() {
                return changes;
            }
        }
    }

    /// The compiled rules. Who has just entered one expects it to count for the next client, so outdated ones are compiled
    /// again first, as far as their share of the time allows.
    fn rules(&self) -> Arc<Rules> {
        self.compile(|last| last.share_until <= Instant::now() + AHEAD);
        self.rules.load_full()
    }

    /// Compiles the rules, unless nothing has changed since the last time or `is_due` says no to that time.
    fn compile(&self, is_due: impl Fn(Compiled) -> bool) {
        let Some(cluster) = self.cluster.get() else { return };
        let mut compiled = self.compiled.lock();
        let version = self.version.load(Ordering::Acquire);
        let began = Instant::now();
        if compiled.is_some_and(|last| last.version == version || !is_due(last)) {
            return;
        }
        // A copy is cheap, and does not hold the lock while the rules are compiled.
        let roster = cluster.roster().clone();
        self.rules.store(Arc::new(rules_of(&roster, &self.files)));
        self.generation.fetch_add(1, Ordering::AcqRel);
        let share_began = compiled.map_or(began, |last| last.share_until.max(began));
        *compiled = Some(Compiled { version, share_until: share_began + began.elapsed() * SHARE });
    }

    /// Whether a block rule or a policy explicitly denies the request. For [`Wish::Connect`], only block rules count.
    pub fn denies(&self, who: Who<'_>, wish: Wish<'_>) -> bool {
        self.rules().denies(who, wall_ms(), wish)
    }

    /// Rises whenever [`Self::admit`] may answer differently for anybody.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// The client in the registry that may show the certificate with this thumbprint.
    pub fn client_with_thumbprint(&self, thumbprint: &str) -> Option<String> {
        let cluster = self.cluster.get()?;
        let mut known = self.thumbprints.lock();
        let known = known.get_or_insert_with(|| {
            let roster = cluster.roster().clone();
            let clients = entries::<Entry>(&roster, CLIENTS).into_iter();
            let certificates =
                clients.filter_map(|(_, entry)| Some((entry.name, entry.client.certificate?.allowed_thumbprints)));
            let one_each = certificates.flat_map(|(name, thumbprints)| {
                thumbprints.into_iter().map(move |thumbprint| (thumbprint.to_lowercase(), name.clone()))
            });
            one_each.collect()
        });
        known.get(thumbprint).cloned()
    }

    /// The authorities in the registry.
    pub(super) fn trust(&self) -> Arc<Trust> {
        let mut trust = self.trust.lock();
        if let Some(trust) = &*trust {
            return trust.clone();
        }
        let Some(cluster) = self.cluster.get() else { return Arc::default() };
        // A copy is cheap, and does not hold the lock while certificates are parsed.
        let roster = cluster.roster().clone();
        trust.insert(Arc::new(Trust::new(&roster))).clone()
    }

    /// An entry of the registry. One that cannot be parsed counts as missing.
    pub fn entry<T: DeserializeOwned>(&self, section: &str, name: &str) -> Option<T> {
        let value = self.cluster.get()?.roster().entry(section, name).cloned()?;
        entry(section, name, &value)
    }

    /// The entry of a user, as it is stored. A user of the listener's file comes first.
    pub fn account(&self, listener: &str, username: &str) -> Option<Bytes> {
        let cluster = self.cluster.get()?;
        self.files.account(cluster, listener, username).or_else(|| cluster.roster().entry(USERS, username).cloned())
    }

    pub(super) fn is_superuser(&self, listener: &str, username: Option<&str>) -> bool {
        username.and_then(|name| self.account(listener, name)).is_some_and(|account| Account::is_superuser(&account))
    }

    /// The registry's entry of a client that has proved its name: by the certificate that the entry asks for, or
    /// otherwise by what it showed in its CONNECT (`is_proven`).
    ///
    /// # Errors
    /// [`Refusal::NotAuthenticated`]
    pub fn client(&self, name: Option<&str>, shown: Option<&Shown>, is_proven: bool) -> Result<Option<Entry>, Refusal> {
        // Only the client's entry can vouch for a certificate without a known issuer.
        let is_unissued = shown.is_some_and(|shown| shown.is_by_thumbprint);
        let none = if is_unissued { Err(Refusal::NotAuthenticated) } else { Ok(None) };
        let name = name.filter(|name| !name.is_empty()).or(shown.map(|shown| &*shown.common_name));
        let Some(entry) = name.and_then(|name| self.entry::<Entry>(CLIENTS, &key_of(name))) else { return none };
        if entry.client.state == ClientState::Disabled {
            return Err(Refusal::Disabled);
        }
        match (&entry.client.certificate, shown) {
            (Some(wanted), Some(shown)) if wanted.fits(&entry.name, shown) => Ok(Some(entry)),
            (Some(_), _) => Err(Refusal::NotAuthenticated),
            (None, _) if is_proven && !is_unissued => Ok(Some(entry)),
            (None, _) => none,
        }
    }

    /// As [`Rules::decide`], for a client that has proved its username and has connected from `address`.
    pub fn decide(
        &self,
        client_id: &str,
        username: Option<&str>,
        address: IpAddr,
        listener: &str,
        allows: bool,
        wish: Wish<'_>,
    ) -> Decision {
        let client = username.and_then(|name| self.entry::<Entry>(CLIENTS, &key_of(name)));
        if let Some(entry) = client.as_ref().filter(|entry| entry.client.state == ClientState::Disabled) {
            return Decision {
                is_allowed: false,
                by: Some(format!("the entry of the client {}, which is disabled", entry.name)),
                entry: Some((CLIENTS, entry.name.clone())),
            };
        }
        let variables = client.as_ref().map(Entry::variables).unwrap_or_default();
        let attributes = [&variables, &NO_ATTRIBUTES, &NO_ATTRIBUTES];
        let who = Who {
            client_id,
            username,
            is_proven: true,
            is_superuser: self.is_superuser(listener, username),
            address,
            listener,
            attributes,
            client: client.as_ref(),
            policies: &[],
        };
        self.rules().decide(who, allows, wall_ms(), wish)
    }

    /// # Errors
    /// As [`Rules::admit`]; [`Refusal::Busy`] while a file of users or permissions is missing.
    pub fn admit(&self, who: Who<'_>, allows: bool) -> Result<Rights, Refusal> {
        if self.cluster.get().is_some_and(|cluster| self.files.is_incomplete(cluster)) {
            return Err(Refusal::Busy);
        }
        self.rules().admit(who, allows, wall_ms())
    }
}

pub(super) fn rules_of(roster: &Roster, files: &Current) -> Rules {
    let groups = entries(roster, CLIENT_GROUPS);
    let spaces = entries(roster, TOPIC_SPACES);
    let grants = grants(groups, spaces, entries(roster, PERMISSION_BINDINGS));
    let mut policies = entries(roster, POLICIES);
    policies.extend(files.policies(roster));
    Rules::new(policies, entries(roster, BLOCK_RULES), grants)
}
