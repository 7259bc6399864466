//! The traits by which other crates take part in authentication and authorization.

use std::any::Any;
use std::fmt::Debug;
use std::net::IpAddr;
use std::sync::Arc;

use futures_util::future::BoxFuture;
use rollcall_proto::session::ConnectRequest;
use rollcall_state::roster::{RegistryChange, Roster};

use crate::{AccessRequest, ClientAttributes, PeerCertificate, Policy, Principal, Proof, Refusal};

/// Custom authenticators and an authorizer that extend the configured methods and policies of one listener.
#[derive(Clone, Default)]
pub struct AccessPlugins {
    /// Tried in this order, before the listener's configured methods.
    pub authenticators: Vec<Arc<dyn Authenticator>>,
    /// Used instead of the HTTP server in `access.http.acl_url`.
    pub authorizer: Option<Arc<dyn Authorizer>>,
    /// If set, only what a policy allows is allowed: `access.default` and all authorizers are ignored.
    pub policies_only: bool,
}

/// A client's attempt to connect.
#[derive(Clone, Copy)]
pub struct Login<'a> {
    pub request: &'a ConnectRequest,
    /// The client's certificate, already verified.
    pub certificate: Option<&'a PeerCertificate>,
    /// The server name that the client sent in its TLS handshake.
    pub host: Option<&'a str>,
    /// The client's address, from the PROXY header where the listener has one.
    pub source: IpAddr,
    /// The name of the listener.
    pub listener: &'a str,
    /// Whether the listener uses TLS.
    pub is_encrypted: bool,
}

/// Verifies the credentials in a CONNECT.
///
/// It is called once for each CONNECT without enhanced authentication, and for each publish over HTTP, on the node that
/// the client reached. Calls run concurrently on the node's runtime, so they must not block. The future is dropped when the
/// connection ends, and must apply its own timeout to anything that it waits for.
pub trait Authenticator: Send + Sync + 'static {
    /// Verifies a login, and returns `Ok(None)` if the credentials are not meant for this authenticator. The next
    /// method is tried then, and after the last one the setting `anonymous` decides. Block rules and policies still
    /// apply to a client with a [`Proof`].
    ///
    /// # Errors
    /// The client is refused, and no further method is tried. With [`Refusal::Busy`], it should retry later.
    fn authenticate<'a>(&'a self, login: Login<'a>) -> BoxFuture<'a, Result<Option<Proof>, Refusal>>;

    /// Returns whether the client id is a part of the credentials, so that it must be passed as the client has sent it.
    /// Otherwise `client_id_from_username` replaces it first.
    fn verifies_sent_client_id(&self) -> bool {
        false
    }
}

/// Decides the requests of a client that no policy allows or denies. It is not consulted for superusers.
pub trait Authorizer: Send + Sync + 'static {
    /// Creates the authorizer for one connection. It is called when a client has authenticated, and again when a change
    /// in the registry concerns it, and must not block.
    ///
    /// `allows_by_default` is `access.default`, for requests that the authorizer does not decide.
    fn for_client(self: Arc<Self>, client: Principal<'_>, allows_by_default: bool) -> Arc<dyn ClientAuthorizer>;
}

/// An [`Authorizer`]'s decisions for one connection.
pub trait ClientAuthorizer: Any + Send + Sync {
    /// Returns the decision if it is known without waiting. This runs for every message, so it must be cheap.
    fn cached(&self, request: AccessRequest<'_>) -> Option<bool>;

    /// Makes a decision that is not [`cached`](Self::cached). The connection's later messages wait for it, in order.
    ///
    /// # Errors
    /// [`Refusal::Busy`] if no decision is possible now. The request is not carried out.
    fn authorize<'a>(&'a self, request: AccessRequest<'a>) -> BoxFuture<'a, Result<bool, Refusal>>;

    /// Returns whether `newer` would make the same decisions. If so, the connection keeps `self` and its cache.
    fn is_equivalent(&self, _newer: &dyn ClientAuthorizer) -> bool {
        false
    }
}

/// A connected client that an [`Authenticator`] has identified as an entry of the [`DeviceRegistry`].
///
/// A device has one session in the cluster under its username, whatever its client id is. It may be a gateway that acts for
/// other devices.
pub trait DeviceIdentity: Any + Debug + Send + Sync {
    /// Checks that the device may stay connected. Called after its claim, and whenever its entry has changed.
    ///
    /// # Errors
    /// The device is disconnected.
    fn revalidate(&self) -> Result<(), Refusal>;

    /// If the request is about a device that this gateway may act for, returns the gateway's own equivalent of its topic or
    /// filter. Unless a policy decides about the request itself, it is allowed if that equivalent is.
    fn delegate(&self, request: AccessRequest<'_>) -> Option<String>;

    /// Returns whether a message belongs to another device, even though this one has a subscription or a permission
    /// that covers its topic.
    ///
    /// The device then does not receive the message unless it is addressed to the device's session, and cannot use it
    /// as its will.
    fn is_foreign(&self, request: AccessRequest<'_>) -> bool;
}

/// Keeps [`DeviceIdentity`]s in sections of the cluster's registry that this crate does not know.
///
/// The two notifications are called while the roster applies its log. They must be quick, and must not lock the roster.
pub trait DeviceRegistry: Send + Sync + 'static {
    /// Called when an entry in such a section is written or removed. Returns the username of a device that must be
    /// revalidated.
    fn on_entry_changed(&self, change: &RegistryChange) -> Option<String>;

    /// Called when any entry may have changed, for example because a snapshot was installed.
    fn on_registry_replaced(&self);

    /// Returns the usernames of this node's gateways that act for a device. They are revalidated together with it.
    fn gateways_of(&self, username: &str) -> Vec<String>;

    /// Returns the attributes and policies that the device with this username gets when it connects. Dry runs use them.
    fn grants(&self, username: &str) -> Option<(ClientAttributes, Arc<[Policy]>)>;

    /// Returns false if the device with this username is disabled or not in `roster`. Its delayed messages are then dropped.
    fn is_enabled(&self, _roster: &Roster, _username: &str) -> bool {
        true
    }

    /// Iterates over the usernames of all devices in `roster`.
    fn usernames<'a>(&self, roster: &'a Roster) -> Box<dyn Iterator<Item = String> + 'a>;

    /// Returns when the device with this username was created, in milliseconds since the Unix epoch. `None` if `roster`
    /// has no such device.
    fn created_at_ms(&self, roster: &Roster, username: &str) -> Option<u64>;
}
