//! Checks a delayed message again when it is due. As for a will that waits, the client's connection is not available then.

use std::net::{IpAddr, Ipv4Addr};

use bytes::Bytes;
use rollcall_proto::message::Message;
use rollcall_schema::shard::DelayedPublisher;
use rollcall_util::clock::wall_ms;

use crate::client::ClientState;
use crate::snapshot::{client_entry, with_registry_grants};
use crate::{AccessDirectory, CompiledRules, ListenerAccessControl, NO_ATTRIBUTES, Principal};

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
        let is_allowed_without_policy = || {
            role == DeviceRole::Gateway
                || self.allows_without_policy(principal, &message.topic, message.qos, message.retain)
        };
        let mut publisher = DelayedPublisher {
            unproved_username: principal.username.filter(|_| message.username.is_empty()).map(str::to_owned),
            address: match principal.address {
                IpAddr::V4(address) => Bytes::copy_from_slice(&address.octets()),
                IpAddr::V6(address) => Bytes::copy_from_slice(&address.octets()),
            },
            listener: principal.listener.to_owned(),
            is_registered: principal.client.is_some(),
            has_attributes: principal.attributes.iter().any(|attributes| !attributes.is_empty()),
            is_device: role != DeviceRole::None,
            is_allowed_without_policy: (!principal.is_superuser).then(is_allowed_without_policy),
        };
        // A policy may allow the message only because of the client's token or certificate, which the later check does not
        // have. That check must not deny what the same rules allow, so it is weakened until it passes today.
        let rules = self.directory.rules();
        for weaker in [Some(true), None] {
            let is_denied = self.directory.with_publisher(&publisher, message, |later| {
                self.directory.policies_deny(&rules, later, &publisher, message)
            });
            // If the rules have changed since the client's permissions were resolved, the denial is right.
            if !is_denied || self.forbids_will(principal, message) {
                break;
            }
            publisher.is_allowed_without_policy = weaker;
        }
        publisher
    }
}

impl AccessDirectory {
    /// Returns whether a delayed message must be dropped, because its client is now blocked or disabled, or the policies no
    /// longer allow the message. An external authorizer is not asked again.
    pub fn forbids_delayed(&self, publisher: &DelayedPublisher, message: &Message) -> bool {
        let rules = self.rules();
        self.with_publisher(publisher, message, |principal| {
            principal.client.is_some_and(|entry| entry.client.state == ClientState::Disabled)
                || rules.check_not_blocked(principal, wall_ms()).is_err()
                || self.policies_deny(&rules, principal, publisher, message)
        })
    }

    fn policies_deny(
        &self,
        rules: &CompiledRules,
        principal: Principal<'_>,
        publisher: &DelayedPublisher,
        message: &Message,
    ) -> bool {
        let Some(allows_by_default) = publisher.is_allowed_without_policy else { return false };
        let permissions = rules.permissions(principal, allows_by_default);
        let is_denied = if publisher.has_attributes {
            permissions.denies_for_any_attributes(message)
        } else {
            !permissions.may_publish(&message.topic, message.qos, message.retain)
        };
        is_denied && !(principal.is_proven && self.is_superuser(principal.listener, principal.username))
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
            attributes: [&NO_ATTRIBUTES; 3],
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
