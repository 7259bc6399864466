//! Translates the settings by which EMQX replaces the username or the client id that a client sends.
//!
//! A listener for which that is impossible refuses all clients, because they could otherwise choose their own names.

use std::collections::BTreeSet;

use super::listeners::ImportedListener;
use super::section::HoconSection;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::Skipped;

const USERNAME_KEY: &str = "peer_cert_as_username";
const CLIENT_ID_KEY: &str = "peer_cert_as_clientid";
const OVERRIDE_KEY: &str = "clientid_override";
const USERNAME_AS_CLIENT_ID_KEY: &str = "use_username_as_clientid";
const OFF_VALUES: [&str; 2] = ["disabled", "false"];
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
        own.or(inherited).filter(|setting| !OFF_VALUES.contains(&setting.value))
    }
}

pub fn translate(config: &mut HoconSection, listeners: &[ImportedListener], plan: &mut ImportPlan) {
    for listener in listeners {
        translate_listener(config, listener, plan);
    }
    for key in [USERNAME_KEY, CLIENT_ID_KEY] {
        report_unused_certificate_settings(config, listeners, key, plan);
    }
    for key in IDENTITY_KEYS {
        for listener in listeners {
            config.take_text(&format!("zones.{}.mqtt.{key}", listener.zone));
        }
        config.take_text(&format!("mqtt.{key}"));
    }
}

/// Reports each place where `key` is turned on, but applies to no listener that has client certificates.
fn report_unused_certificate_settings(
    config: &HoconSection,
    listeners: &[ImportedListener],
    key: &str,
    plan: &mut ImportPlan,
) {
    let path_for = |listener| IdentitySetting::find(config, listener, key).map(|setting| setting.path);
    let mut unused: BTreeSet<_> = listeners.iter().filter_map(path_for).collect();
    let top_level = format!("mqtt.{key}");
    if config.peek(&top_level).is_some_and(|value| !OFF_VALUES.contains(&value)) {
        unused.insert(top_level);
    }
    for path in listeners.iter().filter(|listener| listener.has_certificates()).filter_map(path_for) {
        unused.remove(&path);
    }
    for path in unused {
        plan.note(Skipped, path, "it applies to no listener that asks for certificates");
    }
}

fn translate_listener(config: &HoconSection, listener: &ImportedListener, plan: &mut ImportPlan) {
    let name = &listener.name;
    let key = |leaf: &str| format!("listeners.{name}.{leaf}");
    let has_certificates = listener.has_certificates();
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
                let difference = "a client without a username is refused";
                plan.set_with_difference(path, &key("client_id_from_username"), true, difference);
            }
            Some(setting) => plan.close_listener(setting.path, name, "only the username can replace a client id"),
            None => {}
        }
    }
}
