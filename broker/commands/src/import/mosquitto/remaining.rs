//! The report's explanations for Mosquitto settings that have no equivalent key.

use super::conf::{ConfLine, ConfLines};
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{self, Different, MorePermissive, Skipped, Unchanged};

/// Adds a report row for each line that was overridden, or that no translator has taken.
pub fn report(lines: &ConfLines, plan: &mut ImportPlan) {
    lines.overridden.iter().for_each(|line| plan.note(Skipped, line, "a later line replaces it"));
    for line in &lines.unprocessed {
        let known = describe_general_setting(line)
            .or_else(|| describe_listener_setting(line))
            .or_else(|| describe_bridge_setting(line));
        let (outcome, result) = known.unwrap_or((Skipped, "this is not a setting of Mosquitto 2.1"));
        plan.note(outcome, line, result);
    }
}

/// The outcome and explanation for a line, or `None` if its setting is unknown.
type ReportRow = Option<(ImportOutcome, &'static str)>;

const MATCHES_FIXED_BEHAVIOR: ReportRow = Some((Unchanged, "it is always so"));

fn describe_general_setting(line: &ConfLine) -> ReportRow {
    Some(match (line.key.as_str(), line.first_word()) {
        ("include_dir", _) => (Unchanged, "its .conf files are read"),
        ("", _) => (Skipped, "Mosquitto only follows it in the main file"),
        ("queue_qos0_messages" | "upgrade_outgoing_qos" | "allow_duplicate_messages", "false")
        | ("check_retain_source" | "enable_control_api", "false")
        | ("set_tcp_nodelay", "true") => return MATCHES_FIXED_BEHAVIOR,
        ("pid_file" | "user", _) => (Skipped, "the service manager takes care of this"),
        ("autosave_interval" | "autosave_on_changes", _) => (Skipped, "everything is saved before it is acknowledged"),
        ("connection_messages", _) => (Skipped, "connects and disconnects are events: rollcall ctl events"),
        (key, _) if key.starts_with("plugin_opt_") => (Skipped, "this option of the plugin is not used"),
        (key, _) if key.contains("log_") => (Skipped, "a node has no log file: the service manager keeps its output"),
        ("allow_duplicate_messages", _) => (Different, "overlapping subscriptions get one copy of a message"),
        ("auto_id_prefix" | "listener_auto_id_prefix", _) => (Different, "assigned client ids begin with auto-"),
        ("enable_control_api", _) => (Skipped, "use rollcall ctl or the HTTP API"),
        ("queue_qos0_messages", _) => (Skipped, "only QoS 1 and 2 messages wait for a client that is away"),
        ("upgrade_outgoing_qos", _) => (Skipped, "a message never gets a higher QoS than it was published with"),
        ("memory_limit", _) => (Skipped, "each queue has its own limit; see inbox.max_memory"),
        ("max_inflight_bytes", _) => (Skipped, "session.max_inflight counts messages, not bytes"),
        ("packet_buffer_size" | "websockets_headers_size", _) => (Skipped, "buffers grow as needed"),
        ("psk_file", _) => (Skipped, "there is no TLS with pre-shared keys: use certificates"),
        ("retain_expiry_interval", _) => (Skipped, "expired retained messages are always removed"),
        ("retry_interval" | "store_clean_interval", _) => (Skipped, "Mosquitto ignores it too"),
        ("set_tcp_nodelay", _) => (Different, "TCP_NODELAY is always on"),
        ("plugin_use", _) => (Skipped, "no plugin_load has this name"),
        ("clientid_prefixes", _) => (MorePermissive, "any client id may connect: add policies for the action connect"),
        ("global_max_clients", _) => (MorePermissive, "only connections are limited, not stored sessions"),
        ("check_retain_source", _) => {
            (MorePermissive, "a retained message stays when its publisher loses the right to publish it")
        }
        _ => return None,
    })
}

fn describe_listener_setting(line: &ConfLine) -> ReportRow {
    Some(match (line.key.as_str(), line.first_word()) {
        ("use_identity_as_username" | "use_subject_as_username" | "require_certificate", "false")
        | ("disable_client_cert_date_checks" | "proxy_protocol_v2_require_tls", "false")
        | ("tls_keyform", "pem")
        | ("tls_version", "tlsv1.2") => return MATCHES_FIXED_BEHAVIOR,
        ("use_identity_as_username" | "use_subject_as_username" | "require_certificate" | "cafile" | "capath", _)
        | ("crlfile" | "keyfile", _) => (Unchanged, "it has no effect on this listener in Mosquitto either"),
        ("tls_version", "tlsv1.3") => (MorePermissive, "TLS 1.2 is accepted too"),
        ("tls_version", _) => (Different, "clients need TLS 1.2 or 1.3"),
        ("ciphers" | "ciphers_tls1.3", _) => {
            (MorePermissive, "all ciphers with ECDHE and GCM or ChaCha20 are accepted, and no others")
        }
        ("dhparamfile", _) => (Skipped, "keys are exchanged with ECDHE"),
        ("disable_client_cert_date_checks", _) => (Different, "expired certificates are refused"),
        ("psk_hint", _) => (Skipped, "there is no TLS with pre-shared keys: use certificates"),
        ("tls_keyform" | "tls_engine_kpass_sha1", _) => (Skipped, "the private key must be in a PEM file"),
        ("http_dir", _) => (Skipped, "listeners serve no files"),
        ("accept_protocol_versions", _) => (MorePermissive, "MQTT 3.1, 3.1.1 and 5.0 are all accepted"),
        ("websockets_origin", _) => (MorePermissive, "the Origin header is not checked"),
        ("proxy_protocol_v2_require_tls", _) => (MorePermissive, "the TLS fields of the PROXY header are not checked"),
        _ => return None,
    })
}

fn describe_bridge_setting(line: &ConfLine) -> ReportRow {
    Some(match (line.key.as_str(), line.first_word()) {
        ("cleansession" | "local_cleansession" | "bridge_require_ocsp" | "bridge_insecure", "false")
        | ("bridge_tls_use_os_certs", "false")
        | ("try_private", "true")
        | ("start_type", "automatic")
        | ("bridge_tls_version", "tlsv1.2") => return MATCHES_FIXED_BEHAVIOR,
        ("bridge_insecure" | "bridge_alpn" | "bridge_certfile" | "bridge_keyfile", _) => {
            (Unchanged, "it has no effect without TLS in Mosquitto either")
        }
        ("cleansession" | "local_cleansession" | "bridge_session_expiry_interval", _) => {
            (Different, "a bridge always keeps its session, so messages wait during an outage")
        }
        ("try_private", _) => (Different, "with 3.1.1, the bridge bit is tried first, and dropped if it is refused"),
        ("start_type", "manual") => (MorePermissive, "the bridge connects when the cluster starts"),
        ("start_type" | "idle_timeout" | "threshold", _) => (Different, "a bridge is always connected"),
        ("restart_timeout", _) => (Different, "a bridge reconnects by itself, with increasing delays"),
        ("round_robin", _) => (Different, "addresses are tried in their order, and a working one is kept"),
        ("keepalive_interval" | "bridge_tcp_keepalive" | "bridge_tcp_user_timeout", _) => {
            (Different, "the keep alive of a bridge is 30 seconds")
        }
        ("local_clientid" | "local_username" | "local_password", _) => {
            (Skipped, "a bridge is no client of its own cluster, and policies do not apply to it")
        }
        ("bridge_attempt_unsubscribe", _) => (Skipped, "a bridge manages its subscriptions at the other broker itself"),
        ("bridge_bind_address", _) => (Skipped, "the system chooses the local address"),
        ("bridge_max_packet_size", _) => (MorePermissive, "only the limit that the other broker announces applies"),
        ("bridge_max_topic_alias" | "bridge_receive_maximum", _) => (Skipped, "it only tunes the connection"),
        ("bridge_reload_type", _) => (Skipped, "a bridge reconnects when its settings change"),
        ("bridge_identity", _) => (Skipped, "bridges have no pre-shared keys"),
        ("bridge_require_ocsp", _) => (MorePermissive, "the other broker's certificate is not checked by OCSP"),
        ("bridge_tls_version", "tlsv1.3") => (MorePermissive, "TLS 1.2 is accepted too"),
        ("bridge_tls_version", _) => (Different, "bridges use TLS 1.2 or 1.3"),
        ("bridge_ciphers" | "bridge_ciphers_tls1.3", _) => {
            (MorePermissive, "all ciphers with ECDHE and GCM or ChaCha20 are offered, and no others")
        }
        _ => return None,
    })
}
