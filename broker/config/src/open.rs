//! Finds listeners on which anybody may do anything.

use super::{AccessDefault, ClientAuth, Config, Dialect, Listener, Method};

impl Config {
    /// The listeners that other machines can reach, and on which clients without credentials may do everything that no
    /// policy denies.
    pub fn open_listeners(&self) -> impl Iterator<Item = (&str, &Listener)> {
        let is_lax = self.access.default == AccessDefault::Allow;
        let is_open = move |listener: &Listener| {
            let asks_for_certificates =
                listener.r#type.is_encrypted() && listener.tls.client_auth == ClientAuth::Required;
            // The operator's own server decides about every client.
            let asks_server = self.access.http.url.is_some() && listener.authentication.contains(&Method::Http);
            let is_remote = !listener.bind.ip().is_loopback();
            let is_anonymous = listener.allows_anonymous(&self.access) && !asks_for_certificates && !asks_server;
            is_remote && listener.dialect == Dialect::Standard && is_anonymous
        };
        let listeners = self.listeners.iter().filter(move |(_, listener)| is_lax && is_open(listener));
        listeners.map(|(name, listener)| (name.as_str(), listener))
    }
}
