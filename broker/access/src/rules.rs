//! All policies and block rules, compiled, and what one client may do by them.

use std::collections::HashMap;
use std::fmt;
use std::sync::atomic::{AtomicBool, Ordering};

use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{QoS, Will};
use rollcall_proto::topic::Filter;

use super::files::PolicyFile;
use super::policy::Action;
use super::policy::applied::Applied;
use super::space::Grant;
use super::who::Named;
use super::{BLOCK_RULES, Block, Effect, PERMISSION_BINDINGS, POLICIES, Policy, Refusal, Who};

/// Policies about one user or client are found by its name: where there are many policies, most are of this kind.
#[derive(Default)]
pub struct Rules {
    /// With their names, in the order in which they are tried.
    policies: Vec<(String, Policy)>,
    /// Places in `policies`.
    by_username: HashMap<String, Vec<usize>>,
    by_client_id: HashMap<String, Vec<usize>>,
    others: Vec<usize>,
    blocks: Vec<(String, Block)>,
    /// What clients in the registry may do in topic spaces.
    grants: Vec<Grant>,
    /// Whether it was logged that a variable has no value.
    is_logged: AtomicBool,
}

/// A policy about a client, and where it comes from.
struct About<'a> {
    source: Source<'a>,
    policy: &'a Policy,
}

#[derive(Clone, Copy)]
enum Source<'a> {
    Policy(&'a str),
    /// A policy of an ACL file.
    File(&'a str, &'a PolicyFile),
    /// A permission binding.
    Binding(&'a str),
    Token,
}

impl Source<'_> {
    fn entry(self) -> Option<(&'static str, String)> {
        match self {
            Source::Policy(name) => Some((POLICIES, name.to_owned())),
            Source::Binding(name) => Some((PERMISSION_BINDINGS, name.to_owned())),
            Source::File(..) | Source::Token => None,
        }
    }
}

impl fmt::Display for Source<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Source::Policy(name) => write!(f, "the policy {name}"),
            Source::Binding(name) => write!(f, "the permission binding {name}"),
            Source::File(name, file) => write!(f, "the policy {name} of {}", file.id),
            Source::Token => f.write_str("the client's token"),
        }
    }
}

/// What a client wants to do.
#[derive(Clone, Copy, Debug)]
pub enum Wish<'a> {
    Connect,
    Publish {
        topic: &'a str,
        qos: QoS,
        retain: bool,
    },
    Receive {
        topic: &'a str,
        qos: QoS,
        retain: bool,
    },
    /// `filter` may be that of a shared subscription.
    Subscribe {
        filter: &'a str,
        qos: QoS,
    },
}

impl<'a> Wish<'a> {
    pub fn to_publish(message: &'a Message) -> Self {
        Wish::Publish { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    pub fn to_receive(message: &'a Message) -> Self {
        Wish::Receive { topic: &message.topic, qos: message.qos, retain: message.retain }
    }

    /// A subscription to exactly the topic of this message.
    pub fn to_subscribe_for(delivery: &'a Delivery) -> Self {
        Wish::Subscribe { filter: &delivery.message.topic, qos: delivery.qos }
    }

    pub fn to_leave(will: &'a Will) -> Self {
        Wish::Publish { topic: &will.topic, qos: will.qos, retain: will.retain }
    }

    /// The topic or the filter.
    pub fn topic(self) -> Option<&'a str> {
        match self {
            Wish::Connect => None,
            Wish::Publish { topic, .. } | Wish::Receive { topic, .. } | Wish::Subscribe { filter: topic, .. } => {
                Some(topic)
            }
        }
    }

    fn fits(self, policy: &Applied) -> bool {
        match self {
            Wish::Connect => false,
            Wish::Publish { topic, qos, retain } => policy.fits_publish(topic, qos, retain),
            Wish::Receive { topic, qos, retain } => policy.fits_receive(topic, qos, retain),
            Wish::Subscribe { filter, qos } => policy.fits_subscribe(without_group(filter), qos),
        }
    }
}

/// Whether a client may do what it wants to.
#[derive(Debug, PartialEq, Eq)]
pub struct Decision {
    pub is_allowed: bool,
    /// The rule that decides; `None` if none fits.
    pub by: Option<String>,
    /// The section and the name of that rule, if it is in the registry.
    pub entry: Option<(&'static str, String)>,
}

impl Rules {
    /// Policies and block rules with their names.
    pub fn new(mut policies: Vec<(String, Policy)>, blocks: Vec<(String, Block)>, grants: Vec<Grant>) -> Self {
        policies.sort_by(|(a, one), (b, other)| (one.priority, a).cmp(&(other.priority, b)));
        let mut rules = Rules { blocks, grants, ..Rules::default() };
        for (place, (name, policy)) in policies.into_iter().enumerate() {
            match policy.named() {
                Some(Named::User(name)) => rules.by_username.entry(name.to_owned()).or_default().push(place),
                Some(Named::Client(name)) => rules.by_client_id.entry(name.to_owned()).or_default().push(place),
                None => rules.others.push(place),
            }
            rules.policies.push((name, policy));
        }
        rules
    }

    /// Without a word in the log about variables that have no value.
    pub fn quiet(self) -> Self {
        Rules { is_logged: true.into(), ..self }
    }

    /// The policies about a client, in their order.
    fn about<'a>(&'a self, who: Who<'a>) -> Vec<About<'a>> {
        let named = who.username.and_then(|name| self.by_username.get(name));
        let named = named.into_iter().chain(self.by_client_id.get(who.client_id)).flatten();
        let mut places: Vec<usize> = named.chain(&self.others).copied().collect();
        places.sort_unstable();
        let registered = places.into_iter().map(|place| &self.policies[place]);
        let registered = registered.filter(|(_, policy)| policy.is_about(who));
        let registered = registered.map(|(name, policy)| About {
            source: policy.file.as_deref().map_or(Source::Policy(name), |file| Source::File(name, file)),
            policy,
        });
        let granted = who.client.map(|client| self.grants.iter().filter(|grant| grant.is_for(client)));
        let granted = granted.into_iter().flatten();
        let granted = granted.map(|grant| About { source: Source::Binding(&grant.name), policy: &grant.policy });
        let own = who.policies.iter().filter(|policy| policy.is_about(who));
        let own = own.map(|policy| About { source: Source::Token, policy });
        registered.chain(granted).chain(own).collect()
    }

    fn block(&self, who: Who<'_>, now: u64) -> Option<&(String, Block)> {
        self.blocks.iter().find(|(_, block)| block.hits(who, now))
    }

    /// Whether the client may connect, and what it may do then. `allows` decides where no policy fits. `now` is in
    /// milliseconds since 1970.
    ///
    /// # Errors
    /// [`Refusal::Blocked`], [`Refusal::NotAuthorized`]
    pub fn admit(&self, who: Who<'_>, allows: bool, now: u64) -> Result<Rights, Refusal> {
        if let Some((_, block)) = self.block(who, now) {
            return Err(if block.is_about_address() { Refusal::AddressBlocked } else { Refusal::Blocked });
        }
        let about = self.about(who);
        if !connecting(&about, who, allows).is_allowed {
            return Err(Refusal::NotAuthorized);
        }
        if who.is_superuser {
            return Ok(Rights { applied: Vec::new(), allows: true, receives_all: true });
        }
        let applied: Vec<Applied> =
            about.iter().map(|about| about.policy.applied_to(who)).filter(Applied::is_about_topics).collect();
        if let Some(resource) = applied.iter().find_map(|policy| policy.unfilled.as_ref())
            && !self.is_logged.swap(true, Ordering::Relaxed)
        {
            tracing::warn!(
                client_id = who.client_id,
                username = who.username,
                resource,
                "a policy has a variable without a usable value for this client, and maybe for others: the value is missing, or contains /, + or #. Such a policy allows nothing, or denies all values"
            );
        }
        let receives_all = !applied.iter().any(|policy| policy.receive && policy.effect == Effect::Deny);
        Ok(Rights { applied, allows, receives_all })
    }

    /// Whether a block rule names the client, or a policy explicitly denies it this request.
    pub fn denies(&self, who: Who<'_>, now: u64, wish: Wish<'_>) -> bool {
        let first = self.about(who).into_iter().find(|about| wish.fits(&about.policy.applied_to(who)));
        self.block(who, now).is_some() || first.is_some_and(|about| about.policy.effect == Effect::Deny)
    }

    /// What [`Self::admit`] and the [`Rights`] that it gives say to one wish, and which rule it is.
    pub fn decide(&self, who: Who<'_>, allows: bool, now: u64, wish: Wish<'_>) -> Decision {
        if let Some((name, _)) = self.block(who, now) {
            let by = Some(format!("the block rule {name}"));
            let entry = Some((BLOCK_RULES, name.clone()));
            return Decision { is_allowed: false, by, entry };
        }
        let about = self.about(who);
        let connecting = connecting(&about, who, allows);
        if who.is_superuser && connecting.is_allowed {
            return Decision {
                is_allowed: true,
                by: Some("the user's entry, as it is a superuser".into()),
                entry: None,
            };
        }
        if !connecting.is_allowed || matches!(wish, Wish::Connect) {
            return connecting;
        }
        let first = about.iter().find(|about| wish.fits(&about.policy.applied_to(who)));
        Decision::by_first(first, allows || matches!(wish, Wish::Receive { .. }))
    }
}

impl Decision {
    /// The first policy that fits decides, or `otherwise`.
    fn by_first(first: Option<&About<'_>>, otherwise: bool) -> Self {
        let is_allowed = first.map_or(otherwise, |about| about.policy.effect == Effect::Allow);
        let entry = first.and_then(|about| about.source.entry());
        Decision { is_allowed, by: first.map(|about| about.source.to_string()), entry }
    }
}

/// Superusers and clients in the registry may connect unless a policy denies it.
fn connecting(about: &[About<'_>], who: Who<'_>, allows: bool) -> Decision {
    let first = about.iter().find(|about| about.policy.actions.contains(&Action::Connect));
    Decision::by_first(first, who.is_superuser || allows || who.client.is_some())
}

pub(super) fn without_group(filter: &str) -> &str {
    Filter::parse(filter).map_or(filter, |parsed| parsed.filter)
}

/// What one client may do.
#[derive(Clone, Debug)]
pub struct Rights {
    applied: Vec<Applied>,
    allows: bool,
    /// No policy denies receiving, so that deliveries need no check.
    receives_all: bool,
}

impl Rights {
    /// Nothing is denied, so that publishes and subscriptions need no check.
    pub fn are_unlimited(&self) -> bool {
        self.allows && self.applied.iter().all(|policy| policy.effect == Effect::Allow)
    }

    /// What the first policy that fits says; `None` if there is none.
    pub fn say(&self, wish: Wish<'_>) -> Option<bool> {
        self.applied.iter().find(|policy| wish.fits(policy)).map(|policy| policy.effect == Effect::Allow)
    }

    /// The decision where no policy fits.
    pub fn allows_by_default(&self, wish: Wish<'_>) -> bool {
        self.allows || matches!(wish, Wish::Receive { .. })
    }

    pub fn receive_all(&self) -> bool {
        self.receives_all
    }

    /// The same rights where somebody else decides what no policy is about.
    pub(super) fn without_default(self) -> Self {
        Rights { allows: true, ..self }
    }

    pub fn may_publish(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        let first = self.applied.iter().find(|policy| policy.fits_publish(topic, qos, retain));
        first.map_or(self.allows, |policy| policy.effect == Effect::Allow)
    }

    /// `filter` may be that of a shared subscription.
    pub fn may_subscribe(&self, filter: &str, qos: QoS) -> bool {
        let filter = without_group(filter);
        let first = self.applied.iter().find(|policy| policy.fits_subscribe(filter, qos));
        first.map_or(self.allows, |policy| policy.effect == Effect::Allow)
    }
}

#[cfg(test)]
mod tests;
