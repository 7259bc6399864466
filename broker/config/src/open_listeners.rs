//! Detects listeners that give anonymous remote clients unrestricted access, so that operators can be warned.

use super::{AccessDefault, AuthenticationMethod, ClientAuth, Config, ListenerDialect, ListenerSection};

impl Config {
    /// Returns the listeners that other machines can reach, and on which anonymous clients may do everything that no
    /// policy denies.
    pub fn open_listeners(&self) -> impl Iterator<Item = (&str, &ListenerSection)> {
        let allows_by_default = self.access.default == AccessDefault::Allow;
        let is_open = move |listener: &ListenerSection| {
            let requires_certificate =
                listener.r#type.is_encrypted() && listener.tls.client_auth == ClientAuth::Required;
            // With HTTP authentication, the operator's server decides about every client.
            let uses_http_auth =
                self.access.http.url.is_some() && listener.authentication.contains(&AuthenticationMethod::Http);
            let is_remote = !listener.bind.ip().is_loopback();
            let is_anonymous = listener.allows_anonymous(&self.access) && !requires_certificate && !uses_http_auth;
            is_remote && listener.dialect == ListenerDialect::Standard && is_anonymous
        };
        let listeners = self.listeners.iter().filter(move |(_, listener)| allows_by_default && is_open(listener));
        listeners.map(|(name, listener)| (name.as_str(), listener))
    }
}
