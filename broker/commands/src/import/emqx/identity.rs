//! Translates the settings by which EMQX replaces the username or the client id that a client sends.
//!
//! A listener for which that is impossible refuses all clients, because they could otherwise choose their own names.

use super::listeners::ImportedListener;
use super::section::HoconSection;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::Skipped;

const USERNAME_KEY: &str = "peer_cert_as_username";
const CLIENT_ID_KEY: &str = "peer_cert_as_clientid";
const OVERRIDE_KEY: &str = "clientid_override";
const USERNAME_AS_CLIENT_ID_KEY: &str = "use_username_as_clientid";
/// These keys may stand in the section `mqtt`, in that of a zone, or in a listener.
pub const IDENTITY_KEYS: [&str; 4] = [USERNAME_KEY, CLIENT_ID_KEY, OVERRIDE_KEY, USERNAME_AS_CLIENT_ID_KEY];

/// One of these settings, where it is turned on.
struct IdentitySetting<'a> {
    path: String,
    value: &'a str,
}

impl<'a> IdentitySetting<'a> {
    /// Returns the setting of a listener, or else that of its zone, or else the global one.
    fn find(config: &'a HoconSection, listener: &'a ImportedListener, key: &str) -> Option<Self> {
        let own = listener.own_settings.iter().find(|(own_key, ..)| *own_key == key);
        let own = own.map(|(_, path, value)| IdentitySetting { path: path.clone(), value });
        let paths = [format!("zones.{}.mqtt.{key}", listener.zone), format!("mqtt.{key}")];
        let inherited = paths.into_iter().find_map(|path| Some(IdentitySetting { value: config.peek(&path)?, path }));
        own.or(inherited).filter(|setting| !["disabled", "false"].contains(&setting.value))
    }
}

pub fn translate(config: &mut HoconSection, listeners: &[ImportedListener], plan: &mut ImportPlan) {
    for listener in listeners {
        translate_listener(config, listener, plan);
    }
    let has_certificates = listeners.iter().any(|listener| listener.verifies_peer || listener.is_proxied);
    for key in IDENTITY_KEYS {
        for listener in listeners {
            config.take_text(&format!("zones.{}.mqtt.{key}", listener.zone));
        }
        let is_on = config.take_text(&format!("mqtt.{key}")).is_some_and(|value| value != "disabled");
        if is_on && !has_certificates && [USERNAME_KEY, CLIENT_ID_KEY].contains(&key) {
            plan.note(Skipped, format!("mqtt.{key}"), "no listener asks for certificates");
        }
    }
}

fn translate_listener(config: &HoconSection, listener: &ImportedListener, plan: &mut ImportPlan) {
    let name = &listener.name;
    let key = |leaf: &str| format!("listeners.{name}.{leaf}");
    let has_certificates = listener.verifies_peer || listener.is_proxied;
    let username = IdentitySetting::find(config, listener, USERNAME_KEY).filter(|_| has_certificates);
    if let Some(IdentitySetting { path, value }) = &username {
        match (*value, listener.verifies_peer) {
            ("cn", true) => plan.set(path, &key("tls.username_from"), "common_name"),
            ("cn", false) => {
                let difference = "a client for which the proxy has verified no certificate needs credentials";
                plan.set_with_difference(path, &key("tls.username_from"), "common_name", difference);
                plan.set_unreported(&key("tls.client_cert_authenticates"), false);
            }
            ("dn", true) => {
                let difference = "it is written as openssl -nameopt RFC2253 writes it: compare the two";
                plan.set_with_difference(path, &key("tls.username_from"), "subject", difference);
            }
            (_, true) => plan.close_listener(path, name, "a username can only be the common name or the subject"),
            (_, false) => plan.close_listener(path, name, "a proxy passes on only the common name"),
        }
    }
    let from_certificate = IdentitySetting::find(config, listener, CLIENT_ID_KEY).filter(|_| has_certificates);
    let client_id_settings = [
        (from_certificate, username.map(|setting| setting.value)),
        (IdentitySetting::find(config, listener, OVERRIDE_KEY), Some("username")),
        (IdentitySetting::find(config, listener, USERNAME_AS_CLIENT_ID_KEY), Some("true")),
    ];
    for (setting, value_for_username) in client_id_settings {
        match setting {
            Some(IdentitySetting { path, value }) if Some(value) == value_for_username => {
                plan.set(path, &key("client_id_from_username"), true);
            }
            Some(setting) => plan.close_listener(setting.path, name, "only the username can replace a client id"),
            None => {}
        }
    }
}
