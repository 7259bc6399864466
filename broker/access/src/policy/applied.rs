//! What a policy says to one client.

use rollcall_proto::packet::QoS;
use rollcall_proto::topic;

use super::{Action, CLIENT_ID, DOLLAR, Effect, Match, Policy, USERNAME, filled_in};
use crate::Who;
use crate::who::{Named, is_called};

/// A policy with its variables replaced for one client.
#[derive(Clone, Debug)]
pub struct Applied {
    pub effect: Effect,
    publish: bool,
    subscribe: bool,
    pub receive: bool,
    matching: Option<Match>,
    everything: bool,
    resources: Vec<String>,
    /// A resource with a variable that has no usable value for this client.
    pub unfilled: Option<String>,
    qos: Vec<u8>,
    retain: Option<bool>,
}

impl Applied {
    pub fn is_about_topics(&self) -> bool {
        self.publish || self.subscribe || self.receive
    }

    pub fn fits_publish(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        self.publish && self.fits_message(topic, qos, retain)
    }

    pub fn fits_receive(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        self.receive && self.fits_message(topic, qos, retain)
    }

    fn fits_message(&self, topic: &str, qos: QoS, retain: bool) -> bool {
        let fits = |resource: &String| match self.matching {
            Some(Match::Exact) => resource == topic,
            Some(Match::Within) | None => topic::matches(resource, topic),
        };
        self.fits_qos(qos)
            && self.retain.is_none_or(|wanted| wanted == retain)
            && (self.everything || self.resources.iter().any(fits))
    }

    /// To allow a subscription, the policy must cover all topics that the filter matches. To deny it, one is enough.
    pub fn fits_subscribe(&self, filter: &str, qos: QoS) -> bool {
        let fits = |resource: &String| match (self.matching, self.effect) {
            (Some(Match::Exact), _) => resource == filter,
            (Some(Match::Within), _) | (None, Effect::Allow) => topic::covers(resource, filter),
            (None, Effect::Deny) => topic::overlap(resource, filter),
        };
        self.subscribe && self.fits_qos(qos) && (self.everything || self.resources.iter().any(fits))
    }

    fn fits_qos(&self, qos: QoS) -> bool {
        self.qos.is_empty() || self.qos.contains(&(qos as u8))
    }
}

impl Policy {
    /// The one user or client that it is about, if it is about one alone.
    pub fn named(&self) -> Option<Named<'_>> {
        Named::of(&self.username, &self.client_id, self.literal)
    }

    /// The username that counts for this policy: without proof, only for one that denies.
    fn username<'a>(&self, who: Who<'a>) -> Option<&'a str> {
        who.username.filter(|_| who.is_proven || self.effect == Effect::Deny)
    }

    /// Whether this policy is about the client at all.
    pub fn is_about(&self, who: Who<'_>) -> bool {
        let fits = |pattern: &Option<String>, text: Option<&str>| {
            pattern.as_ref().is_none_or(|pattern| text.is_some_and(|text| is_called(pattern, self.literal, text)))
        };
        fits(&self.username, self.username(who))
            && fits(&self.client_id, Some(who.client_id))
            && self.anonymous.is_none_or(|anonymous| anonymous != (who.is_proven && who.username.is_some()))
            && self.ip.as_ref().is_none_or(|ip| ip.contains(who.address))
            && (self.listeners.is_empty() || self.listeners.iter().any(|name| name == who.listener))
            && self.file.as_ref().is_none_or(|file| file.applies_to(who.listener))
    }

    /// The policy with the client's values in place of its variables.
    pub fn applied_to(&self, who: Who<'_>) -> Applied {
        let everything = self.resources.is_empty();
        let value = |name: &str| match name {
            USERNAME => self.username(who),
            CLIENT_ID => Some(who.client_id),
            other => who.attributes.iter().find_map(|attributes| attributes.get(other)).map(String::as_str),
        };
        // A value with characters that mean something in a filter counts as missing.
        let plain = |name: &str| value(name).filter(|text| !text.is_empty() && !text.contains(['/', '+', '#']));
        let mut resources = Vec::with_capacity(self.resources.len());
        let mut unfilled = None;
        for resource in &self.resources {
            match filled_in(resource, plain).filter(|filled| filled.starts_with('$') == is_reserved(resource)) {
                Some(filled) => resources.push(filled),
                None => {
                    unfilled = Some(resource.clone());
                    if self.effect == Effect::Deny {
                        resources.extend(widened(resource, value));
                    }
                }
            }
        }
        Applied {
            effect: self.effect,
            publish: self.actions.contains(&Action::Publish),
            subscribe: self.actions.contains(&Action::Subscribe),
            receive: self.actions.contains(&Action::Receive),
            matching: self.matching,
            everything,
            resources,
            unfilled,
            qos: self.qos.clone(),
            retain: self.retain,
        }
    }
}

/// Whether the resource is for topics like `$events/…`, whatever values its variables have.
fn is_reserved(resource: &str) -> bool {
    resource.starts_with('$') && !resource.starts_with("${") || resource.starts_with(DOLLAR)
}

/// What is denied if a variable has no usable value: all values in its place, and also the value itself if it has
/// several levels.
fn widened<'a>(resource: &str, value: impl Fn(&str) -> Option<&'a str>) -> impl Iterator<Item = String> {
    let any =
        resource.split('/').map(|level| if level.contains("${") { "+" } else { level }).collect::<Vec<_>>().join("/");
    let itself = filled_in(resource, |name| value(name).filter(|text| !text.contains(['+', '#'])));
    itself.into_iter().chain([any])
}
