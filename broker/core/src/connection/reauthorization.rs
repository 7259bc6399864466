//! Checks a connected client's access again, after its claim or a change of the registry (P10).

use rollcall_access::{AccessRequest, Refusal};

use super::authorization::LostSubscriptions;
use super::client::ClientState;
use super::deliver::DeliveryState;
use super::denial::record_denial;
use super::{ClientHandle, ListenerContext};

/// Disconnects the client if it lost its access while the claim was in progress.
pub(super) fn confirm_authorization(client: &mut ClientState, deliveries: &mut DeliveryState) {
    let access = &client.listener.access;
    let cluster = &client.listener.cluster;
    let source = client.peername.ip();
    if client.authorization.has_account_changed(&client.session, access) {
        return reauthorize(client, deliveries);
    }
    if let Err(refusal) = client.authorization.recheck_after_claim(&mut client.session, access, cluster, source) {
        client.session.disconnect(refusal.disconnect_reason(), None);
    }
}

/// Checks the client's access again after a registry change. Disconnects it if it may no longer be connected, or
/// has a subscription that is no longer allowed.
pub(super) fn reauthorize(client: &mut ClientState, deliveries: &mut DeliveryState) {
    // The attributes of a registered client also select its presence groups.
    client.accounting.forget_presence_groups();
    deliveries.groups.iter().for_each(|groups| groups.report_permissions_changed());
    if let Some(dialect) = client.listener.dialect.clone() {
        dialect.on_registry_changed(ClientHandle { client, deliveries });
    }
    let ListenerContext { access, cluster, .. } = &*client.listener;
    match client.authorization.refresh(&mut client.session, access, cluster, client.peername.ip()) {
        Ok(LostSubscriptions::None) => {}
        Ok(LostSubscriptions::Delegated(filters)) => client.revoke_subscriptions(filters),
        Ok(LostSubscriptions::Own { filter, qos }) => {
            disconnect_unauthorized(client, Refusal::NotAuthorized);
            record_denial(client, AccessRequest::Subscribe { filter: &filter, qos });
        }
        Err(refusal) => disconnect_unauthorized(client, refusal),
    }
}

fn disconnect_unauthorized(client: &mut ClientState, refusal: Refusal) {
    let client_id = client.session.client_id();
    tracing::info!(%client_id, %refusal, "disconnecting client that is no longer authorized");
    client.authorization.set_refusal(refusal.into());
    client.session.disconnect(refusal.disconnect_reason(), None);
}
