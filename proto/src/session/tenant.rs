//! Keeps a tenant's client inside its tenant: the names in its packets become full names before any action has them.
//!
//! The listener's rules and the reserved topics are judged before that, on the names as the client has sent them.

use bytestring::ByteString;

use super::{ConnectRequest, Session};
use crate::client_id::{ClientId, ClientIdBuf};
use crate::packet::Publish;
use crate::tenant::Tenant;

/// The full name of a client id would be longer than any client id may be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the client id is too long for a tenant")]
pub struct FullNameTooLong;

/// The tenant of a session.
#[derive(Debug)]
pub(super) struct SessionTenant {
    pub tenant: Tenant,
    /// The full name of the last publish. Most clients repeat it, and then nothing is allocated.
    last_topic: ByteString,
}

impl SessionTenant {
    /// Gives a publish its full names.
    pub(super) fn map_publish(&mut self, publish: &mut Publish) {
        if self.tenant.own_name(&self.last_topic) != Some(&publish.topic) {
            self.last_topic = self.tenant.full_name(&publish.topic).into();
        }
        publish.topic = self.last_topic.clone();
        if let Some(topic) = publish.properties.as_mut().and_then(|properties| properties.response_topic.as_mut()) {
            *topic = self.tenant.full_name(topic).into();
        }
    }
}

impl Session {
    /// Moves the session and its request into a tenant. Call it once, after the client id is final and before the claim.
    ///
    /// # Errors
    /// If the client must be refused.
    pub fn enter_tenant(&mut self, tenant: Tenant, request: &mut ConnectRequest) -> Result<(), FullNameTooLong> {
        let client_id = tenant.full_name(&self.client_id);
        self.client_id = ClientIdBuf::from(ClientId::parse(&client_id).map_err(|_| FullNameTooLong)?);
        request.client_id = self.client_id.clone().into_inner();
        let tenant = &self.tenant.insert(Box::new(SessionTenant { tenant, last_topic: ByteString::new() })).tenant;
        if let Some(will) = &mut request.will {
            for topic in [&mut will.topic].into_iter().chain(&mut will.properties.response_topic) {
                *topic = tenant.full_name(topic).into();
            }
        }
        Ok(())
    }

    #[inline]
    pub fn tenant(&self) -> Option<&Tenant> {
        self.tenant.as_ref().map(|session| &session.tenant)
    }

    /// Returns a topic or client id as this client knows it. One outside its tenant is returned unchanged.
    pub fn own_name<'a>(&self, full_name: &'a str) -> &'a str {
        self.tenant().and_then(|tenant| tenant.own_name(full_name)).unwrap_or(full_name)
    }

    /// Returns whether a message on this topic is outside the client's tenant. The routes never lead such a message here, and
    /// this is the last check of that.
    #[inline]
    pub(super) fn is_foreign(&self, topic: &str) -> bool {
        self.tenant().is_some_and(|tenant| tenant.own_name(topic).is_none())
    }
}
