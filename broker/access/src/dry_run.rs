//! Which clients a change of the registry would disconnect. The sessions are judged by the rules before and after it, and nothing is
//! changed.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use rollcall_proto::packet::QoS;
use rollcall_state::roster::{Roster, Session, SessionFilter};
use rollcall_util::clock::wall_ms;
use serde::Serialize;

use super::DeviceRegistry;
use super::client::{ClientState, Entry, key_of};
use super::directory::rules_of;
use super::{BLOCK_RULES, Block, CLIENTS, Directory, Effect, NO_ATTRIBUTES, POLICIES, Policy, Rules, USERS, Who};
use crate::registry::{entry, parsed};

/// An entry of the registry that would change.
pub struct Change {
    pub section: &'static str,
    pub name: String,
    /// As it would be stored; `None` if it is removed.
    pub value: Option<Bytes>,
}

/// The clients that a change would disconnect.
#[derive(Debug, Default, PartialEq, Eq, Serialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Disconnects {
    /// How many clients there are.
    pub count: u64,
    /// How many more may be disconnected. What they may do depends on their tokens or certificates, which are not known here.
    pub uncertain: u64,
    /// Some of their client ids.
    pub examples: Vec<String>,
    /// There are too many sessions to look at all of them in time: the numbers were calculated from some of them.
    pub estimated: bool,
}

/// Client ids that are named.
const EXAMPLES: usize = 10;
/// How long sessions are looked at.
const LONGEST: Duration = Duration::from_secs(1);
/// Sessions between two looks at the clock.
const STEP: usize = 1_000;

impl Directory {
    /// `allows`: whether clients may do what no policy is about.
    pub fn dry_run(&self, change: Change, allows: bool) -> Disconnects {
        let mut found = Disconnects::default();
        let Some(cluster) = self.cluster.get() else { return found };
        // A copy is cheap, and does not hold the lock.
        let roster = cluster.roster().clone();
        let Some(judge) = Judge::new(&roster, self, change, allows) else { return found };
        let online = SessionFilter { online: Some(true), ..SessionFilter::default() };
        let began = Instant::now();
        let mut looked_at = 0;
        let mut after = None;
        loop {
            let page = roster.list(&online, after.as_deref(), STEP);
            looked_at += page.items.len() as u64;
            page.items
                .into_iter()
                .for_each(|(client_id, session)| found.add(client_id, judge.fate(self, client_id, session)));
            after = page.next;
            if after.is_none() {
                return found;
            }
            if began.elapsed() > LONGEST {
                return found.of_all(looked_at, roster.connections());
            }
        }
    }
}

impl Disconnects {
    fn add(&mut self, client_id: &str, fate: Fate) {
        match fate {
            Fate::Stays => return,
            Fate::Uncertain => self.uncertain += 1,
            Fate::Leaves => self.count += 1,
        }
        if self.examples.len() < EXAMPLES {
            self.examples.push(client_id.to_owned());
        }
    }

    /// The order of sessions has nothing to do with what they are, so the first ones stand for all.
    fn of_all(self, looked_at: u64, connections: u64) -> Self {
        let all = |number: u64| (u128::from(number) * u128::from(connections) / u128::from(looked_at.max(1))) as u64;
        Disconnects { count: all(self.count), uncertain: all(self.uncertain), estimated: true, ..self }
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Fate {
    Stays,
    Uncertain,
    Leaves,
}

/// Who may lose something by the change.
enum Concerned {
    /// All of this user's clients: they would have to show their password again.
    User(String),
    /// Those that a new block rule hits at this time, in milliseconds since 1970.
    Blocked(Block, u64),
    /// Those that one of these is about: a policy that no longer allows something, or that denies something.
    ByPolicy(Vec<Policy>),
    /// A client of the registry, under this key.
    Client(String),
    /// All clients of the registry.
    Registered,
}

impl Concerned {
    /// `None` if the change takes nothing from anybody.
    fn new(before: Option<&Bytes>, change: &Change) -> Option<Self> {
        let after = change.value.as_ref();
        match change.section {
            USERS => Some(Concerned::User(change.name.clone())),
            _ if before == after => None,
            BLOCK_RULES => Some(Concerned::Blocked(parsed(after?)?, wall_ms())),
            POLICIES => {
                let with =
                    |value: Option<&Bytes>, effect| value.and_then(parsed::<Policy>).filter(|it| it.effect == effect);
                let taking = [with(before, Effect::Allow), with(after, Effect::Deny)];
                let taking: Vec<_> = taking.into_iter().flatten().collect();
                (!taking.is_empty()).then_some(Concerned::ByPolicy(taking))
            }
            CLIENTS => Some(Concerned::Client(change.name.clone())),
            _ => Some(Concerned::Registered),
        }
    }

    fn has(&self, who: Who<'_>, session: &Session) -> bool {
        match self {
            Concerned::User(name) => who.username == Some(name),
            Concerned::Blocked(block, now) => block.hits(who, *now),
            Concerned::ByPolicy(policies) => policies.iter().any(|policy| policy.is_about(who)),
            Concerned::Client(key) => who.username.is_some_and(|name| key_of(name) == *key),
            Concerned::Registered => session.registered,
        }
    }
}

struct Judge {
    concerned: Concerned,
    before: Registry,
    after: Registry,
    /// Whether clients may do what no policy is about.
    allows: bool,
}

impl Judge {
    fn new(roster: &Roster, directory: &Directory, change: Change, allows: bool) -> Option<Self> {
        let concerned = Concerned::new(roster.entry(change.section, &change.name), &change)?;
        let after = roster.clone().with_entry(change.section, &change.name, change.value);
        Some(Judge {
            concerned,
            before: Registry::new(roster.clone(), directory),
            after: Registry::new(after, directory),
            allows,
        })
    }

    fn fate(&self, directory: &Directory, client_id: &str, session: &Session) -> Fate {
        let listeners = directory.listeners_at(session.peer.sockname());
        let fates = listeners.into_iter().map(|listener| self.fate_on(listener, directory, client_id, session));
        fates.reduce(|one, other| if one == other { one } else { Fate::Uncertain }).unwrap_or(Fate::Stays)
    }

    fn fate_on(&self, listener: &str, directory: &Directory, client_id: &str, session: &Session) -> Fate {
        let peer = session.peer.peername().parse::<SocketAddr>();
        let address = peer.map_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED), |peer| peer.ip());
        let username = session.peer.username();
        let attributes = [&NO_ATTRIBUTES; 3];
        let who = Who {
            client_id,
            username,
            is_proven: true,
            is_superuser: false,
            address,
            listener,
            attributes,
            client: None,
            policies: &[],
        };
        if !self.concerned.has(who, session) {
            return Fate::Stays;
        }
        if matches!(self.concerned, Concerned::User(_) | Concerned::Blocked(..)) {
            return Fate::Leaves;
        }
        let who = Who { is_superuser: directory.is_superuser(listener, username), ..who };
        let allows = self.allows && !session.device;
        if self.after.lets_stay(who, session, allows) {
            Fate::Stays
        } else if self.before.lets_stay(who, session, allows) {
            Fate::Leaves
        } else {
            // It is connected for a reason that is not known here.
            Fate::Uncertain
        }
    }
}

/// All entries and rules, without or with the change.
struct Registry {
    roster: Roster,
    rules: Rules,
    devices: Option<Arc<dyn DeviceRegistry>>,
}

impl Registry {
    fn new(roster: Roster, directory: &Directory) -> Self {
        let rules = rules_of(&roster, &directory.files).quiet();
        Registry { roster, rules, devices: directory.devices.clone() }
    }

    /// Whether the client may be connected, and have all its subscriptions.
    fn lets_stay(&self, who: Who<'_>, session: &Session, allows: bool) -> bool {
        let name = who.username.unwrap_or_default();
        let key = key_of(name);
        let client = self.roster.entry(CLIENTS, &key).and_then(|value| entry::<Entry>(CLIENTS, &key, value));
        let is_disabled = client.as_ref().is_some_and(|entry| entry.client.state == ClientState::Disabled);
        if is_disabled || session.registered && client.is_none() {
            return false;
        }
        let client = client.filter(|_| session.registered);
        let variables = client.as_ref().map(Entry::variables).unwrap_or_default();
        let device = self.devices.as_ref().filter(|_| session.device).and_then(|devices| devices.grants(name));
        let (own, policies) = device.as_ref().map_or((&NO_ATTRIBUTES, &[][..]), |(own, policies)| (own, &**policies));
        let attributes = [&variables, own, &NO_ATTRIBUTES];
        let who = Who { attributes, client: client.as_ref(), policies, ..who };
        let Ok(rights) = self.rules.admit(who, allows, wall_ms()) else { return false };
        let may = |qos: u32, filter| rights.may_subscribe(filter, QoS::from_bits(qos as u8).unwrap_or_default());
        rights.are_unlimited() || session.subscriptions.iter().all(|(filter, options)| may(options.qos, filter))
    }
}
