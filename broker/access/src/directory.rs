//! This node's view of the access data in the registry: users, clients and certificates, and the rules compiled from
//! policies.
//!
//! The directory is notified of registry changes, recompiles what they affect, and reports which connected clients must
//! be checked again.

pub mod changes;
mod first_logins;
pub mod registered;

use std::collections::{BTreeMap, HashMap};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use arc_swap::ArcSwap;
use bytes::Bytes;
use parking_lot::Mutex;
use rollcall_cluster::Cluster;
use rollcall_config as config;
use rollcall_proto::client_id::ClientId;
use rollcall_state::roster::{RegistryChange, Roster};
use rollcall_util::clock::wall_ms;
use serde::de::DeserializeOwned;
use tokio::sync::Notify;
use tokio::time::sleep;

use super::certificate::ocsp::OcspClient;
use super::certificate::trust::TrustStore;
use super::client::{ClientEntry, ClientState, client_key};
use super::files::current::{ActiveFiles, FileUser};
use super::files::stored::FILES_SECTION;
use super::space::resolve_bindings;
use super::{
    AccessRequest, Account, BLOCK_RULES_SECTION, BlockRule, CA_CERTIFICATES_SECTION, CLIENT_GROUPS_SECTION,
    CLIENTS_SECTION, ClientPermissions, CompiledRules, DEVICE_CERTIFICATES_SECTION, LoginError, NO_ATTRIBUTES,
    PERMISSION_BINDINGS_SECTION, POLICIES_SECTION, PeerCertificate, Policy, Principal, Proof, Refusal, RuleDecision,
    TOPIC_SPACES_SECTION, USERS_SECTION,
};
use crate::DeviceRegistry;
use crate::registry::{parse_entry, parse_section, parse_value};
use changes::AccessChanges;
use first_logins::FirstLoginQueue;

/// How long registry changes are collected before connected clients are checked again.
const CHANGE_DEBOUNCE_INTERVAL: Duration = Duration::from_millis(100);

/// On-demand rule compilation may use at most the elapsed time divided by this. The limit matters when many rules
/// change constantly.
const COMPILE_BUDGET_DIVISOR: u32 = 10;

/// How far compilation may run ahead of its time budget. This equals one second of compiling, so that a thread that was
/// merely descheduled does not exhaust the budget.
const MAX_COMPILE_BUDGET_DEBT: Duration = Duration::from_secs(10);

/// The rules version that was compiled last, and the state of the time budget for compiling.
#[derive(Clone, Copy)]
struct LastCompilation {
    version: u64,
    /// The time until which past compilations have used up the budget.
    budget_used_until: Instant,
}

/// The client for which [`AccessDirectory::decide`] evaluates a request.
#[derive(Clone, Copy, Debug)]
pub struct AssumedIdentity<'a> {
    pub client_id: &'a str,
    pub username: Option<&'a str>,
    /// Whether the client has authenticated as that user.
    pub is_proven: bool,
    pub address: IpAddr,
    pub listener: &'a str,
}

/// Looks up users, clients and certificates in the registry, and evaluates policies and block rules.
pub struct AccessDirectory {
    /// `None` if OCSP is turned off.
    pub(super) ocsp_client: Option<OcspClient>,
    pub cluster: Cluster,
    pub(super) files: ActiveFiles,
    /// The names and ports of this node's listeners.
    listeners: Vec<(String, u16)>,
    rules: ArcSwap<CompiledRules>,
    /// The current `access.default`, for checks without a connection.
    allows_by_default: AtomicBool,
    /// Incremented whenever the rules in the registry change.
    rules_version: AtomicU64,
    /// Incremented whenever the rules are compiled. Until then, the previous rules stay in effect.
    generation: AtomicU64,
    revocations: AtomicU64,
    last_compilation: Mutex<Option<LastCompilation>>,
    /// Built on demand, and reset to `None` when the certificate authorities change.
    trust_store: Mutex<Option<Arc<TrustStore>>>,
    /// Maps each allowed thumbprint to the name of its registered client. Built on demand.
    thumbprints: Mutex<Option<HashMap<String, String>>>,
    pub(super) devices: Option<Arc<dyn DeviceRegistry>>,
    first_logins: Mutex<FirstLoginQueue>,
    changes: Mutex<AccessChanges>,
    changed: Notify,
    changes_applied: Notify,
}

impl AccessDirectory {
    pub fn new(config: &config::Config, cluster: Cluster, devices: Option<Arc<dyn DeviceRegistry>>) -> Self {
        let ocsp_client = (config.access.ocsp != config::OcspMode::Off).then(|| OcspClient::new(&config.access));
        let listeners = config.listeners.iter().map(|(name, listener)| (name.clone(), listener.bind.port())).collect();
        AccessDirectory {
            ocsp_client,
            cluster,
            files: ActiveFiles::default(),
            listeners,
            rules: ArcSwap::default(),
            allows_by_default: AtomicBool::new(config.access.default == config::AccessDefault::Allow),
            rules_version: AtomicU64::default(),
            generation: AtomicU64::default(),
            revocations: AtomicU64::default(),
            last_compilation: Mutex::default(),
            trust_store: Mutex::default(),
            thumbprints: Mutex::default(),
            devices,
            first_logins: Mutex::default(),
            changes: Mutex::default(),
            changed: Notify::new(),
            changes_applied: Notify::new(),
        }
    }

    /// Adopts `access.default` after a reload.
    pub fn set_default(&self, default: config::AccessDefault) {
        self.allows_by_default.store(default == config::AccessDefault::Allow, Ordering::Relaxed);
    }

    pub(super) fn allows_by_default(&self) -> bool {
        self.allows_by_default.load(Ordering::Relaxed)
    }

    /// Returns the names of the listeners that a session with the local address `sockname` may be on.
    ///
    /// Sessions only record the address, so if no listener of this node has its port, all listeners are returned.
    pub fn listeners_at(&self, sockname: &str) -> Vec<&str> {
        let port = sockname.parse::<SocketAddr>().ok().map(|address| address.port());
        let is_known = self.listeners.iter().any(|(_, listener_port)| Some(*listener_port) == port);
        let possible = self.listeners.iter().filter(|(_, listener_port)| !is_known || Some(*listener_port) == port);
        possible.map(|(name, _)| name.as_str()).collect()
    }

    pub(super) fn has_listener(&self, name: &str) -> bool {
        self.listeners.iter().any(|(own, _)| own == name)
    }

    /// Records that a registry entry was written or removed.
    pub fn on_entry_changed(&self, change: &RegistryChange) {
        if &*change.section == FILES_SECTION {
            return self.on_files_changed();
        }
        {
            let mut changes = self.changes.lock();
            let values = [&change.before, &change.after].into_iter().flatten();
            match &*change.section {
                USERS_SECTION => drop(changes.users.insert(change.name.clone())),
                CLIENTS_SECTION => {
                    changes.registered_clients.insert(change.name.clone());
                    *self.thumbprints.lock() = None;
                }
                CLIENT_GROUPS_SECTION | TOPIC_SPACES_SECTION | PERMISSION_BINDINGS_SECTION => {
                    self.mark_rules_outdated();
                    changes.affects_all = true;
                }
                DEVICE_CERTIFICATES_SECTION => drop(changes.certificates.insert(change.name.clone())),
                POLICIES_SECTION => {
                    self.mark_rules_outdated();
                    values.for_each(|rule| {
                        changes.add_subject(parse_value(rule).as_ref().and_then(Policy::exact_subject))
                    });
                }
                BLOCK_RULES_SECTION => {
                    self.forget_cached_logins();
                    self.mark_rules_outdated();
                    values.for_each(|rule| {
                        changes.add_blocked_subject(parse_value(rule).as_ref().and_then(BlockRule::exact_subject))
                    });
                }
                CA_CERTIFICATES_SECTION => {
                    *self.trust_store.lock() = None;
                    changes.affects_all = true;
                }
                _ => {
                    let device = self.devices.as_ref().and_then(|devices| devices.on_entry_changed(change));
                    let Some(username) = device else { return };
                    changes.device_usernames.insert(username);
                }
            }
        }
        self.changed.notify_one();
    }

    /// Discards all derived state after the whole roster was replaced, for example by a snapshot.
    pub fn on_registry_replaced(&self) {
        self.forget_cached_logins();
        *self.trust_store.lock() = None;
        *self.thumbprints.lock() = None;
        if let Some(devices) = &self.devices {
            devices.on_registry_replaced();
        }
        self.on_files_changed();
    }

    /// Records that a users file or an ACL file has changed, which may affect any client.
    pub(super) fn on_files_changed(&self) {
        self.files.invalidate();
        self.mark_rules_outdated();
        self.changes.lock().affects_all = true;
        self.changed.notify_one();
    }

    /// Has the next login of every client ask the database or HTTP server again. A device that was kicked or blocked can
    /// return under any client id, and under any name that the server takes for its own.
    pub fn forget_cached_logins(&self) {
        self.revocations.fetch_add(1, Ordering::AcqRel);
    }

    /// Returns how often [`Self::forget_cached_logins`] has been called.
    pub(super) fn revocations(&self) -> u64 {
        self.revocations.load(Ordering::Acquire)
    }

    fn mark_rules_outdated(&self) {
        self.rules_version.fetch_add(1, Ordering::AcqRel);
    }

    /// Waits for registry changes that affect clients. The changes are already in effect when this returns.
    pub async fn next_changes(&self) -> AccessChanges {
        loop {
            self.changed.notified().await;
            sleep(CHANGE_DEBOUNCE_INTERVAL).await;
            let mut changes = std::mem::take(&mut *self.changes.lock());
            if let Some(devices) = &self.devices {
                changes.add_gateways(&**devices);
            }
            self.compile(|_| true);
            self.changes_applied.notify_one();
            if !changes.is_empty() {
                return changes;
            }
        }
    }

    /// Waits until [`Self::next_changes`] has applied changes since the last call. Only one task may call it.
    pub async fn wait_for_applied_changes(&self) {
        self.changes_applied.notified().await;
    }

    /// Like [`Self::rules`], but without the time budget.
    pub(super) fn latest_rules(&self) -> Arc<CompiledRules> {
        self.compile(|_| true);
        self.rules.load_full()
    }

    /// Returns the compiled rules.
    ///
    /// An operator expects a new rule to apply to the very next client, so outdated rules are recompiled first, as far
    /// as the time budget allows.
    pub fn rules(&self) -> Arc<CompiledRules> {
        // No budget may delay this, or a client would be judged as if the cluster had no tenants.
        if self.rules.load().has_tenants() != self.cluster.has_tenants() {
            self.mark_rules_outdated();
            return self.latest_rules();
        }
        self.compile(|last| last.budget_used_until <= Instant::now() + MAX_COMPILE_BUDGET_DEBT);
        self.rules.load_full()
    }

    /// Compiles the rules, unless they are unchanged or `is_due` returns false for the last compilation.
    fn compile(&self, is_due: impl Fn(LastCompilation) -> bool) {
        let mut compiled = self.last_compilation.lock();
        let version = self.rules_version.load(Ordering::Acquire);
        let began = Instant::now();
        if compiled.is_some_and(|last| last.version == version || !is_due(last)) {
            return;
        }
        // Cloning the roster is cheap, and avoids holding its lock while compiling.
        let roster = self.cluster.roster().clone();
        self.rules.store(Arc::new(compile_rules(&roster, &self.files)));
        self.generation.fetch_add(1, Ordering::AcqRel);
        let budget_start = compiled.map_or(began, |last| last.budget_used_until.max(began));
        *compiled = Some(LastCompilation {
            version,
            budget_used_until: budget_start + began.elapsed() * COMPILE_BUDGET_DIVISOR,
        });
    }

    /// Returns whether a block rule or a policy explicitly denies the request. For [`AccessRequest::Connect`], only
    /// block rules count.
    pub fn denies(&self, principal: Principal<'_>, request: AccessRequest<'_>) -> bool {
        self.rules().denies(principal, wall_ms(), request)
    }

    /// Returns a counter that increases whenever the result of [`Self::admit`] may have changed for any client.
    pub fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Returns the name of the registered client that may present the certificate with this thumbprint.
    pub fn client_with_thumbprint(&self, thumbprint: &str) -> Option<String> {
        let mut owners = self.thumbprints.lock();
        let owners = owners.get_or_insert_with(|| {
            let roster = self.cluster.roster().clone();
            let clients = parse_section::<ClientEntry>(&roster, CLIENTS_SECTION).into_iter();
            let certificates =
                clients.filter_map(|(_, entry)| Some((entry.name, entry.client.certificate?.allowed_thumbprints)));
            let pairs = certificates.flat_map(|(name, thumbprints)| {
                thumbprints.into_iter().map(move |thumbprint| (thumbprint.to_lowercase(), name.clone()))
            });
            pairs.collect()
        });
        owners.get(thumbprint).cloned()
    }

    /// Returns the trust store, and builds it first if necessary.
    pub(super) fn trust_store(&self) -> Arc<TrustStore> {
        let mut trust = self.trust_store.lock();
        if let Some(trust) = &*trust {
            return trust.clone();
        }
        // Cloning the roster is cheap, and avoids holding its lock while parsing certificates.
        let roster = self.cluster.roster().clone();
        trust.insert(Arc::new(TrustStore::new(&roster))).clone()
    }

    /// Reads and parses a registry entry. An entry that cannot be parsed is treated as missing.
    pub fn entry<T: DeserializeOwned>(&self, section: &str, name: &str) -> Option<T> {
        let value = self.cluster.roster().registry().get(section, name).cloned()?;
        parse_entry(section, name, &value)
    }

    /// Returns a user's serialized account. The listener's users file takes precedence over the registry.
    pub fn account(&self, listener: &str, username: &str) -> Option<Bytes> {
        self.files
            .account(&self.cluster, listener, username)
            .or_else(|| self.cluster.roster().registry().get(USERS_SECTION, username).cloned())
    }

    /// Returns the configuration key of a users file that has this user.
    pub fn file_with_user(&self, username: &str) -> Option<String> {
        self.files.file_with_user(&self.cluster, username).map(|id| id.to_string())
    }

    /// Returns the first `count` users of all users files whose names follow `after`.
    pub fn file_users(&self, after: Option<&str>, count: usize) -> BTreeMap<String, FileUser> {
        self.files.users_after(&self.cluster, after, count)
    }

    /// Returns whether the user's account on this listener is a superuser's.
    pub(super) fn is_superuser(&self, listener: &str, username: Option<&str>) -> bool {
        username.and_then(|name| self.account(listener, name)).is_some_and(|account| Account::is_superuser(&account))
    }

    /// Returns the entry of the registered client that a connection has authenticated as, if any.
    ///
    /// If the entry requires a certificate, the certificate proves the name. Otherwise the entry only applies if
    /// `proved_name`, the username that the credentials have proved, is exactly its name.
    ///
    /// # Errors
    /// Returns [`Refusal::Disabled`] for a disabled client, and [`LoginError::CertificateMismatch`] if the certificate does
    /// not match.
    pub fn authenticate_client(
        &self,
        name: Option<&str>,
        certificate: Option<&PeerCertificate>,
        proved_name: Option<&str>,
    ) -> Result<Option<ClientEntry>, LoginError> {
        // A certificate without a known issuer is only valid together with a client entry that lists it.
        let has_unknown_issuer = certificate.is_some_and(|certificate| certificate.is_trusted_by_thumbprint);
        let no_entry = if has_unknown_issuer { Err(LoginError::CertificateMismatch) } else { Ok(None) };
        let name = name.filter(|name| !name.is_empty()).or(certificate.map(|certificate| &*certificate.common_name));
        let Some(entry) = name.and_then(|name| self.entry::<ClientEntry>(CLIENTS_SECTION, &client_key(name))) else {
            return no_entry;
        };
        if entry.client.state == ClientState::Disabled {
            return Err(Refusal::Disabled.into());
        }
        match (&entry.client.certificate, certificate) {
            (Some(requirement), Some(certificate)) if requirement.is_satisfied_by(&entry.name, certificate) => {
                Ok(Some(entry))
            }
            (Some(_), _) => Err(LoginError::CertificateMismatch),
            (None, _) if entry.is_named(proved_name) && !has_unknown_issuer => Ok(Some(entry)),
            (None, _) => no_entry,
        }
    }

    /// Returns whether a client id is the name of a registered client, or has the session of a login that proved a name.
    pub(super) fn is_client_id_of_proved_name(&self, client_id: &str) -> bool {
        let registered = self.entry::<ClientEntry>(CLIENTS_SECTION, &client_key(client_id));
        registered.is_some_and(|entry| entry.name == client_id)
            || self.cluster.roster().sessions().has_proved_name(ClientId::from_validated(client_id))
    }

    /// Evaluates one request for a client that need not be connected, and reports the deciding rule. See
    /// [`CompiledRules::decide`]. `granted` is what the database adds to the client's login.
    pub fn decide(
        &self,
        identity: AssumedIdentity<'_>,
        granted: &Proof,
        allows_by_default: bool,
        request: AccessRequest<'_>,
    ) -> RuleDecision {
        let AssumedIdentity { client_id, username, is_proven, address, listener } = identity;
        let proven_username = username.filter(|_| is_proven);
        let client = proven_username.and_then(|name| self.entry::<ClientEntry>(CLIENTS_SECTION, &client_key(name)));
        if let Some(entry) = client.as_ref().filter(|entry| entry.client.state == ClientState::Disabled) {
            return RuleDecision {
                is_allowed: false,
                decided_by: format!("the entry of the client {}, which is disabled", entry.name),
                entry: Some((CLIENTS_SECTION, entry.name.clone())),
            };
        }
        let client = client.filter(|entry| entry.client.certificate.is_some() || entry.is_named(proven_username));
        let variables = client.as_ref().map(ClientEntry::variables).unwrap_or_default();
        let attributes = [&variables, &NO_ATTRIBUTES, &NO_ATTRIBUTES];
        let principal = Principal {
            client_id,
            username,
            is_proven,
            is_superuser: granted.is_superuser || self.is_superuser(listener, proven_username),
            address,
            listener,
            attributes,
            client: client.as_ref(),
            policies: &granted.policies,
        };
        self.rules().decide(principal, allows_by_default, wall_ms(), request)
    }

    /// Checks that a client may connect, and returns its permissions.
    ///
    /// # Errors
    /// See [`CompiledRules::admit`]. Also returns [`Refusal::Busy`] while a configured users file or ACL file has never
    /// been loaded.
    pub fn admit(&self, principal: Principal<'_>, allows_by_default: bool) -> Result<ClientPermissions, LoginError> {
        if self.files.has_unavailable_file(&self.cluster) {
            return Err(Refusal::Busy.into());
        }
        self.rules().admit(principal, allows_by_default, wall_ms())
    }
}

/// Compiles the policies, block rules and permission bindings in `roster` and in the active ACL files.
pub(super) fn compile_rules(roster: &Roster, files: &ActiveFiles) -> CompiledRules {
    let groups = parse_section(roster, CLIENT_GROUPS_SECTION);
    let spaces = parse_section(roster, TOPIC_SPACES_SECTION);
    let grants = resolve_bindings(groups, spaces, parse_section(roster, PERMISSION_BINDINGS_SECTION));
    let mut policies = parse_section(roster, POLICIES_SECTION);
    policies.extend(files.policies(roster));
    CompiledRules::new(policies, parse_section(roster, BLOCK_RULES_SECTION), grants).with_tenants(roster.has_tenants())
}
