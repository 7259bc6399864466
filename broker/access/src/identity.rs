//! Who a client says it is, and who it is once it has logged in.
//!
//! One rule holds for every way to log in: all names that a login proves must be the same, exactly, and a name that is not
//! proved never gets the rights or the session of one that is. The only exception is a registered client that presents its own
//! certificate, which may spell its name in any ASCII case.
//!
//! A [`ClaimedIdentity`] serves to find credentials and to report a refusal. Rights and sessions are looked up with a
//! [`ProvedIdentity`], which only this module creates.

use std::net::IpAddr;

use crate::client::ClientEntry;
use crate::{ListenerAccessControl, LoginError, PeerCertificate, Proof};

/// The result of a listener's authentication methods.
pub struct VerifiedLogin {
    pub proof: Proof,
    /// Whether a database or an HTTP server was not asked, although it may know the client's username.
    pub(crate) has_skipped_backend: bool,
    /// Whether the username was taken on trust (`unknown_username`).
    pub(crate) is_name_only_trusted: bool,
}

impl VerifiedLogin {
    /// Returns whether no method has checked the username, which then counts at most by `unknown_username`.
    pub fn is_name_only_trusted(&self) -> bool {
        self.is_name_only_trusted
    }
}

/// The names under which a client asks to log in. Nothing but the certificate is verified.
#[derive(Clone, Copy)]
pub struct ClaimedIdentity<'a> {
    /// The client id in the CONNECT. Only credentials that are issued for one id are compared with it.
    pub(crate) sent_client_id: &'a str,
    pub(crate) username: Option<&'a str>,
    pub(crate) username_origin: UsernameOrigin,
    /// The listener's setting of that name.
    pub(crate) client_id_from_username: bool,
    pub(crate) address: IpAddr,
    pub(crate) certificate: Option<&'a PeerCertificate>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum UsernameOrigin {
    Connect,
    /// The CONNECT has a token in its place, which must not be logged or displayed.
    Token,
    Certificate,
}

/// Whether a login has proved a name.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NameProof {
    /// It has proved a username or its client id.
    Proved,
    #[default]
    Missing,
    /// It has proved none, and `client_id_from_username` has made the username that it claims its client id.
    MissingForClientId,
}

/// The names of a client that has logged in.
#[derive(Clone, Copy)]
pub struct ProvedIdentity<'a> {
    client_id: &'a str,
    username: Option<&'a str>,
    name_proof: NameProof,
    pub(crate) address: IpAddr,
    pub(crate) certificate: Option<&'a PeerCertificate>,
}

impl<'a> ClaimedIdentity<'a> {
    /// Returns the client id of the session that the client asks for.
    pub fn client_id(self) -> &'a str {
        let replacement = self.displayed_username().filter(|name| self.client_id_from_username && !name.is_empty());
        replacement.unwrap_or(self.sent_client_id)
    }

    /// Returns the username, unless it is a secret.
    pub fn displayed_username(self) -> Option<&'a str> {
        self.username.filter(|_| self.username_origin != UsernameOrigin::Token)
    }

    /// Returns the name that the listener takes from the certificate (`tls.username_from`).
    fn name_in_certificate(self) -> Option<&'a str> {
        self.username.filter(|_| self.username_origin == UsernameOrigin::Certificate)
    }

    /// Decides the client's names. `registered` is its entry, if it is a registered client.
    ///
    /// # Errors
    /// Fails if the login proves different names, or if there is no username to use as the client id.
    pub(crate) fn settle(
        self,
        proof: &'a Proof,
        registered: Option<&'a ClientEntry>,
    ) -> Result<ProvedIdentity<'a>, LoginError> {
        if !self.proves_one_name(proof, registered) {
            return Err(LoginError::CertificateMismatch);
        }
        let registered_name = registered.map(|entry| entry.name.as_str());
        // The registry's spelling comes last, so that a device keeps the session that its certificate names.
        let proved_name = proof.username.as_deref().or(registered_name);
        let client_id = match proof.client_id.as_deref() {
            Some(client_id) => client_id,
            None if self.client_id_from_username => {
                let name = proved_name.or(self.displayed_username()).filter(|name| !name.is_empty());
                name.ok_or(LoginError::UsernameRequired)?
            }
            None => self.sent_client_id,
        };
        let name_proof = match proved_name.or(proof.client_id.as_deref()).or(self.name_in_certificate()) {
            Some(_) => NameProof::Proved,
            None if self.client_id_from_username => NameProof::MissingForClientId,
            None => NameProof::Missing,
        };
        Ok(ProvedIdentity {
            client_id,
            username: registered_name.or(proof.username.as_deref()),
            name_proof,
            address: self.address,
            certificate: self.certificate,
        })
    }

    /// Returns whether the credentials, the certificate and the registry agree on the client's name.
    fn proves_one_name(self, proof: &Proof, registered: Option<&ClientEntry>) -> bool {
        // With `client_id_from_username`, a proved client id takes the place of a missing username.
        let proved_client_id = proof.client_id.as_deref().filter(|_| self.client_id_from_username);
        let in_credentials = proof.username.as_deref().or(proved_client_id);
        let in_certificate = self.name_in_certificate();
        // A certificate without a usable name must not leave the choice to the credentials.
        if self.username_origin == UsernameOrigin::Certificate && in_certificate.is_none() {
            return false;
        }
        match registered.filter(|entry| entry.client.certificate.is_some()) {
            // The client holds the entry's own certificate, so no spelling of that name can give it more.
            Some(entry) => {
                in_credentials.into_iter().chain(in_certificate).all(|name| name.eq_ignore_ascii_case(&entry.name))
            }
            // An entry without a certificate applies only to the exact name in the credentials.
            None => in_credentials.zip(in_certificate).is_none_or(|(one, other)| one == other),
        }
    }
}

impl ClientEntry {
    /// Returns whether credentials for `proved_name` are enough to be this client. The registry finds an entry in any
    /// case, but to a database or a token's issuer, another spelling is another user.
    pub(crate) fn is_named(&self, proved_name: Option<&str>) -> bool {
        proved_name == Some(&self.name)
    }
}

impl ListenerAccessControl {
    /// Decides the names of a client that has logged in. `registered` is its entry, if it is a registered client.
    ///
    /// # Errors
    /// Fails if the login proves different names, or if it would get a client id that may belong to another login.
    pub fn identify<'a>(
        &self,
        claimed: ClaimedIdentity<'a>,
        login: &'a VerifiedLogin,
        registered: Option<&'a ClientEntry>,
    ) -> Result<ProvedIdentity<'a>, LoginError> {
        let identity = claimed.settle(&login.proof, registered)?;
        let name = identity.client_id;
        let has_account = || self.directory.account(&self.listener, name).is_some();
        if identity.name_proof == NameProof::MissingForClientId {
            // A backend that was not asked may know the name, even if nobody is using it now.
            if login.has_skipped_backend || has_account() || self.directory.is_client_id_of_proved_name(name) {
                return Err(LoginError::NameNotProved);
            }
        } else if claimed.client_id_from_username && !self.certificate_authenticates() {
            // Where a certificate is not enough, it must not replace the password of the user that it names.
            let has_only_certificate = identity.username.is_none() && login.proof.client_id.is_none();
            if has_only_certificate && has_account() {
                return Err(LoginError::NameOfAnotherUser);
            }
        }
        Ok(identity)
    }
}

impl<'a> ProvedIdentity<'a> {
    /// Returns the client id of its session. That is the client's own choice, unless the listener binds it to the login.
    pub fn client_id(self) -> &'a str {
        self.client_id
    }

    pub fn name_proof(self) -> NameProof {
        self.name_proof
    }

    /// Returns `None` if the client has proved no username, even if it has sent one.
    pub fn username(self) -> Option<&'a str> {
        self.username
    }
}
