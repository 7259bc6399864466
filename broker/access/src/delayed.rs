//! Checks a delayed message again when it is due. As for a will that waits, the client's connection is not available then.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use rollcall_proto::message::Message;
use rollcall_schema::shard::DelayedPublisher;
use rollcall_util::clock::wall_ms;

use crate::client::ClientState;
use crate::snapshot::{client_entry, with_registry_grants};
use crate::{
    AccessDirectory, AccessRequest, ClientAttributes, CompiledRules, ListenerAccessControl, NO_ATTRIBUTES,
    PolicyEffect, Principal,
};

/// The most bytes of a client's attributes, with their names, that are stored with each of its delayed messages.
const MAX_STORED_ATTRIBUTE_BYTES: usize = 1_024;

/// Whether a client is a registered device, and for whom it publishes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DeviceRole {
    None,
    Device,
    /// The message is for a sub-device, so none of the client's own policies allows its topic.
    Gateway,
}

impl ListenerAccessControl {
    /// Returns what [`AccessDirectory::forbids_delayed`] needs to know about a client that may publish this message now.
    pub fn describe_delayed_publisher(
        &self,
        principal: Principal<'_>,
        role: DeviceRole,
        message: &Message,
    ) -> DelayedPublisher {
        let attributes = storable_attributes(principal);
        DelayedPublisher {
            unproved_username: principal.username.filter(|_| message.username.is_empty()).map(str::to_owned),
            address: match principal.address {
                IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
                IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
            },
            listener: principal.listener.to_owned(),
            is_registered: principal.client.is_some(),
            is_device: role != DeviceRole::None,
            is_allowed_without_policy: match role {
                DeviceRole::Gateway => Some(true),
                DeviceRole::None | DeviceRole::Device => self.decision_without_policy(principal, message),
            },
            has_unknown_attributes: attributes.is_none(),
            attributes: attributes.unwrap_or_default(),
            is_superuser: principal.is_superuser
                && !self.directory.is_superuser(principal.listener, principal.username),
        }
    }

    /// Returns whether an allowed message stays allowed if no policy of the cluster matches it, or `None` if `access.default`
    /// decides that.
    fn decision_without_policy(&self, principal: Principal<'_>, message: &Message) -> Option<bool> {
        let request = publish_request(message);
        // The account may no longer be a superuser's when the message is due.
        let ordinary = Principal { is_superuser: false, ..principal };
        if let Some(by_own_rules) = self.own_permissions(ordinary).policy_decision(request) {
            return Some(by_own_rules);
        }
        // Nothing else was consulted for a superuser, or if a policy has decided.
        let was_unmatched = || {
            !principal.is_superuser
                && self.directory.rules().permissions(ordinary, false).policy_decision(request).is_none()
        };
        if self.has_authorizer() {
            return Some(was_unmatched());
        }
        if self.uses_only_policies {
            return Some(false);
        }
        // A connection keeps its default after a reload. What that has allowed must not be dropped for the earlier change.
        (self.allows_by_default && !self.directory.allows_by_default() && was_unmatched()).then_some(true)
    }
}

/// Returns the attributes from the client's certificate and login, or `None` if they are too large to store with each message.
/// Those of a registered client are looked up again.
fn storable_attributes(principal: Principal<'_>) -> Option<ClientAttributes> {
    let [from_certificate, from_login, _] = principal.attributes;
    // The later value replaces the earlier one, and the certificate takes precedence.
    let attributes = from_login.iter().chain(from_certificate);
    let bytes: usize = attributes.clone().map(|(name, value)| name.len() + value.len()).sum();
    (bytes <= MAX_STORED_ATTRIBUTE_BYTES)
        .then(|| attributes.map(|(name, value)| (name.clone(), value.clone())).collect())
}

fn publish_request(message: &Message) -> AccessRequest<'_> {
    AccessRequest::Publish { topic: &message.topic, qos: message.qos, retain: message.retain }
}

impl AccessDirectory {
    /// Returns whether a delayed message must be dropped, because its client is now blocked, disabled or no longer registered,
    /// or the policies no longer allow the message. An external authorizer is not asked again.
    pub fn forbids_delayed(&self, publisher: &DelayedPublisher, message: &Message) -> bool {
        let rules = self.rules();
        self.with_publisher(publisher, message, |principal| {
            !self.is_still_enabled(publisher, principal)
                || rules.check_not_blocked(principal, wall_ms()).is_err()
                || self.policies_deny(&rules, principal, publisher, message)
        })
    }

    /// Returns false for a registered client or device that has been disabled or removed.
    fn is_still_enabled(&self, publisher: &DelayedPublisher, principal: Principal<'_>) -> bool {
        let is_enabled_client = principal.client.is_some_and(|entry| entry.client.state != ClientState::Disabled);
        let device = self.devices.as_deref().zip(principal.username).filter(|_| publisher.is_device);
        (is_enabled_client || !publisher.is_registered)
            && device.is_none_or(|(devices, username)| devices.is_enabled(&self.cluster.roster(), username))
    }

    fn policies_deny(
        &self,
        rules: &CompiledRules,
        principal: Principal<'_>,
        publisher: &DelayedPublisher,
        message: &Message,
    ) -> bool {
        let is_allowed_without_policy = publisher.is_allowed_without_policy.unwrap_or_else(|| self.allows_by_default());
        let permissions = rules.permissions(principal, is_allowed_without_policy);
        let is_denied = if publisher.has_unknown_attributes {
            permissions.denies_for_any_attributes(message)
        } else {
            let deciding = permissions.deciding_policy(publish_request(message));
            deciding.map_or(!is_allowed_without_policy, |policy| policy.effect == PolicyEffect::Deny)
        };
        is_denied
            && !publisher.is_superuser
            && !(principal.is_proven && self.is_superuser(principal.listener, principal.username))
    }

    /// Calls `evaluate` with the client of a delayed message, as the registry describes it now.
    fn with_publisher<T>(
        &self,
        publisher: &DelayedPublisher,
        message: &Message,
        evaluate: impl FnOnce(Principal<'_>) -> T,
    ) -> T {
        // A message has a username only if its client has proved it.
        let is_proven = !message.username.is_empty();
        let principal = Principal {
            client_id: &message.publisher,
            username: if is_proven { Some(&message.username) } else { publisher.unproved_username.as_deref() },
            is_proven,
            is_superuser: false,
            address: parse_address(&publisher.address),
            listener: &publisher.listener,
            attributes: [&publisher.attributes, &NO_ATTRIBUTES, &NO_ATTRIBUTES],
            client: None,
            policies: &[],
        };
        let client = publisher.is_registered.then(|| client_entry(&self.cluster.roster(), principal)).flatten();
        let devices = self.devices.as_deref().filter(|_| publisher.is_device);
        with_registry_grants(principal, client.as_ref(), devices, evaluate)
    }
}

fn parse_address(octets: &[u8]) -> IpAddr {
    let v4 = <[u8; 4]>::try_from(octets).map(IpAddr::from);
    let v6 = <[u8; 16]>::try_from(octets).map(IpAddr::from);
    v4.or(v6).unwrap_or(IpAddr::V4(Ipv4Addr::UNSPECIFIED))
}
