//! Authentication and authorization of a client that publishes without a connection or session, for example over HTTP.

use std::net::IpAddr;
use std::sync::Arc;

use bytestring::ByteString;
use rollcall_access::LoginError;
use rollcall_access::{AccessRequest, PeerCertificate, Refusal};
use rollcall_cluster::Cluster;
use rollcall_cluster::NotReadyReason;
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::message::Message;
use rollcall_proto::packet::{Connect, Packet};
use rollcall_proto::session::ConnectRequest;
use rollcall_proto::session::{Session, SessionAction};
use rollcall_proto::topic::TopicNameBuf;
use rollcall_schema::shard::DelayedPublisher;
use rollcall_util::clock::boottime;
use tokio::time::timeout;

use super::ListenerContext;
use super::authorization::ClientAuthorization;
use super::authorization::TenantLogin;

/// Why a [`SessionlessClient`] was not admitted.
#[derive(Debug, thiserror::Error)]
pub enum AdmissionError {
    #[error(transparent)]
    NotReady(#[from] NotReadyReason),
    #[error("the node has lost contact with the cluster")]
    NoLease,
    #[error("the connect rate is exceeded")]
    RateLimited,
    #[error("the listener does not accept the client id")]
    InvalidClientId,
    #[error(transparent)]
    Refused(#[from] Refusal),
}

/// A client that has passed the same checks as a CONNECT. It claims no session, so it causes no takeover and no events.
pub struct SessionlessClient {
    /// The name that the client has proved, or empty.
    pub username: ByteString,
    authorization: ClientAuthorization,
    session: Session,
    source: IpAddr,
    cluster: Cluster,
}

impl SessionlessClient {
    /// Authenticates and authorizes a client as if it had sent `connect` to the listener.
    ///
    /// # Errors
    /// Returns an error if the node is not ready, a rate limit is exceeded or the client is refused.
    pub async fn admit(
        listener: &ListenerContext,
        connect: Connect,
        certificate: Option<Arc<PeerCertificate>>,
        source: IpAddr,
    ) -> Result<Self, AdmissionError> {
        listener.cluster.lifecycle().readiness()?;
        if !listener.quotas.try_admit_connection(boottime()) {
            return Err(AdmissionError::RateLimited);
        }
        // This session is used only to validate the CONNECT against the listener's rules.
        let mut session = Session::new(listener.session_config.clone(), boottime());
        session.handle_packet(Packet::Connect(Box::new(connect)), boottime());
        let mut actions = std::iter::from_fn(|| session.poll_action());
        let claim =
            actions.find_map(|action| if let SessionAction::Claim(request) = action { Some(request) } else { None });
        let mut request = claim.ok_or(AdmissionError::InvalidClientId)?;
        // Without a route lease, this node may not know a user that was just added.
        let lease =
            timeout(listener.cluster.config().claim_timeout, listener.cluster.leases().wait_for_route_lease()).await;
        lease.map_err(|_| AdmissionError::NoLease)?;
        let login =
            log_in(listener, &request, certificate.as_deref(), source).await.map_err(|error| error.refusal())?;
        let mut authorization = ClientAuthorization::new(certificate);
        authorization
            .admit(login, &mut request, &mut session, &listener.access, source)
            .map_err(|error| error.refusal())?;
        if authorization.is_expired() {
            return Err(Refusal::Expired.into());
        }
        let registered_as = session.username().filter(|_| authorization.is_registered()).map(|name| &**name);
        if listener.cluster.roster().sessions().is_reserved_for_another(session.client_id(), registered_as) {
            return Err(Refusal::NotAuthorized.into());
        }
        let username = authorization.proven_username(&session).unwrap_or_default();
        Ok(SessionlessClient { username, authorization, session, source, cluster: listener.cluster.clone() })
    }

    pub fn client_id(&self) -> &ClientIdBuf {
        self.session.client_id()
    }

    /// Gives a message as the client has sent it its full names.
    pub fn map_message(&self, message: &mut Message) {
        let Some(tenant) = self.session.tenant() else { return };
        message.topic = TopicNameBuf::from_validated(tenant.full_name(&message.topic));
        if let Some(topic) = message.properties.as_mut().and_then(|properties| properties.response_topic.as_mut()) {
            *topic = tenant.full_name(topic).into();
        }
    }

    /// Charges a message to the rates of the client's tenant, and waits for its turn.
    pub async fn wait_for_tenant_rates(&self, message: &Message) {
        let Some(tenant) = self.session.tenant() else { return };
        self.cluster.tenants().rates.wait_for_turn(tenant, message).await;
    }

    /// Returns whether the client may publish the message, which has its full names.
    ///
    /// # Errors
    /// Returns an error if the external authorizer is unavailable.
    pub async fn may_publish(&mut self, message: &Message) -> Result<bool, Refusal> {
        if self.cluster.is_reserved_topic(&message.topic) || !self.authorization.may_publish(message) {
            return Ok(false);
        }
        let request = AccessRequest::to_publish(message);
        self.authorization.decide(request).resolve(request).await
    }

    /// Returns what is needed to check an allowed message again when its delay has passed.
    pub fn delayed_publisher(&mut self, listener: &ListenerContext, message: &Message) -> DelayedPublisher {
        self.authorization.delayed_publisher(&self.session, &listener.access, self.source, message)
    }
}

/// Authenticates a client, and switches tenants on if it is the first to have one.
async fn log_in(
    listener: &ListenerContext,
    request: &ConnectRequest,
    certificate: Option<&PeerCertificate>,
    source: IpAddr,
) -> Result<TenantLogin, LoginError> {
    let access = &listener.access;
    let claimed = access.claimed_identity(request, certificate, source);
    let login = TenantLogin::resolve(access.authenticate(request, certificate, None, source).await?, claimed, access)?;
    if !login.is_first_of_tenants(&listener.cluster) {
        return Ok(login);
    }
    TenantLogin::resolve(login.enable_tenants(&listener.cluster).await?, claimed, access)
}
