//! Finds out whether all nodes have the same `node.secrets_key`, so that secrets can be encrypted anew with it.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use rollcall_access::registry::{parse_section, parse_value};
use rollcall_cluster::next_tick;
use rollcall_config::{ConfigError, ConfigErrors, NodeSection};
use rollcall_state::roster::Roster;

use crate::cipher::SecretCipher;
use crate::definition::SinkDefinition;
use crate::entry::{SINKS_SECTION, SinkEntry};
use crate::manager::SinkManager;

/// The registry section with the id of each node's current key, by node name.
const KEY_IDS_SECTION: &str = "secrets-key-ids";
const REPORT_INTERVAL: Duration = Duration::from_secs(2);

/// Reports this node's key, and tells its cipher when all nodes have that key. The leader then encrypts the secrets anew.
/// Never returns.
pub(crate) async fn run(sinks: Arc<SinkManager>) {
    let cluster = sinks.cluster();
    let node = &cluster.config().node_name;
    loop {
        next_tick(REPORT_INTERVAL).await;
        let id = sinks.cipher.current_key_id();
        let report = id.clone().map(Bytes::from);
        let stored = cluster.roster().registry().get(KEY_IDS_SECTION, node).cloned();
        if stored != report
            && let Err(error) = cluster.registry().compare_and_swap(KEY_IDS_SECTION, node, stored, report).await
        {
            tracing::debug!(%error, "failed to report the id of node.secrets_key; retrying");
        }
        sinks.cipher.set_agreed_key_id(id.filter(|id| nodes_without_key(&cluster.roster(), id).is_empty()));
        if sinks.cipher.current_key_id().is_some() && sinks.is_ready_leader() {
            encrypt_outdated_sinks(&sinks).await;
        }
    }
}

async fn encrypt_outdated_sinks(sinks: &SinkManager) {
    for (name, stored) in sinks.definitions() {
        let Some(entry) = parse_value(&stored) else { continue };
        match sinks.encrypt_stored_entry(&name, stored, &entry).await {
            Ok(true) => tracing::info!(sink = name, "encrypted secrets with node.secrets_key"),
            Ok(false) => {}
            Err(error) => tracing::debug!(sink = name, %error, "failed to store encrypted secrets; retrying"),
        }
    }
}

fn nodes_without_key(roster: &Roster, id: &str) -> Vec<String> {
    let names = roster.nodes().iter().map(|node| node.name.clone());
    names.filter(|name| roster.registry().get(KEY_IDS_SECTION, name).is_none_or(|stored| stored != id)).collect()
}

/// Returns the name of the first stored sink that satisfies `predicate`.
fn find_sink(sinks: &SinkManager, predicate: impl Fn(&SinkDefinition) -> bool) -> Option<String> {
    let roster = sinks.cluster().roster().clone();
    let mut entries = parse_section::<SinkEntry>(&roster, SINKS_SECTION).into_iter();
    entries.find(|(_, entry)| predicate(entry.definition())).map(|(name, _)| name)
}

/// Loads the keys of a reloaded configuration, for [`SecretCipher::replace_keys`].
///
/// # Errors
/// Fails if they are invalid, or could not decrypt a sink that the present keys can.
pub fn load_next_keys(sinks: &SinkManager, config: &NodeSection) -> Result<SecretCipher, ConfigErrors> {
    let refused = |reason| ConfigErrors(vec![ConfigError::Unusable { key: "node.secrets_key", reason }]);
    let next = SecretCipher::new(config).map_err(|error| refused(error.to_string()))?;
    match find_sink(sinks, |sink| sinks.cipher.decrypt(sink.clone()).is_ok() && next.decrypt(sink.clone()).is_err()) {
        Some(name) => Err(refused(format!(
            "the sink {name} is encrypted with another key: give that as node.previous_secrets_key"
        ))),
        None => Ok(next),
    }
}

/// Returns a warning while the nodes' keys differ, or the previous key is still needed.
pub fn key_warning(sinks: &SinkManager) -> Option<String> {
    let id = sinks.cipher.current_key_id()?;
    let roster = sinks.cluster().roster().clone();
    let mut others = nodes_without_key(&roster, &id);
    others.retain(|name| *name != sinks.cluster().config().node_name);
    let outdated = find_sink(sinks, |sink| sinks.cipher.needs_previous_key(sink));
    // A node that has just been upgraded or added may not have reported its key yet.
    let is_known =
        outdated.is_some() || others.iter().any(|name| roster.registry().get(KEY_IDS_SECTION, name).is_some());
    if is_known && !others.is_empty() {
        return Some(format!(
            "node.secrets_key differs from that of {}: give all nodes the same, and keep any previous key until then",
            others.join(", ")
        ));
    }
    outdated.map(|name| format!("the sink {name} is not encrypted anew yet: keep node.previous_secrets_key"))
}
