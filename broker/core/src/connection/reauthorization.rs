//! Checks a connected client's access again, after its claim or a change of the registry (P10).

use rollcall_access::{AccessRequest, LoginError, Refusal};
use rollcall_state::message::from_body;

use super::authorization::LostSubscriptions;
use super::client::ClientState;
use super::deliver::DeliveryState;
use super::denial::record_denial;
use super::{ClientHandle, ListenerContext};
use crate::accounting::drop_cause::DropCause;

/// Disconnects the client if it lost its access while the claim was in progress.
pub(super) fn confirm_authorization(client: &mut ClientState, deliveries: &mut DeliveryState) {
    let access = &client.listener.access;
    let cluster = &client.listener.cluster;
    let source = client.peername.ip();
    if client.authorization.has_account_changed(&client.session, access)
        || client.authorization.has_tenant_changed(&client.session, access)
        || client.authorization.predates_tenants(cluster)
    {
        return reauthorize(client, deliveries);
    }
    let checked = client.authorization.recheck_after_claim(&mut client.session, access, cluster, source);
    let have_rules_changed = client.authorization.have_rules_changed(access);
    if let Err(error) = checked {
        disconnect_unauthorized(client, error);
    }
    if have_rules_changed {
        revoke_forbidden_will(client);
    }
}

/// Checks the client's access again after a registry change. Disconnects it if it may no longer be connected, or
/// has a subscription or a will that is no longer allowed.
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
            disconnect_unauthorized(client, Refusal::NotAuthorized.into());
            record_denial(client, AccessRequest::Subscribe { filter: &filter, qos });
        }
        Err(error) => disconnect_unauthorized(client, error),
    }
    revoke_forbidden_will(client);
}

/// Ends the connection without its will, if that is no longer allowed. The release removes the will from the roster, and
/// the client's next CONNECT is judged like any other with such a will.
fn revoke_forbidden_will(client: &mut ClientState) {
    let may_do_everything = client.session.is_online() && !client.authorization.is_restricted();
    if may_do_everything || client.authorization.is_will_revoked() {
        return;
    }
    let stored = {
        let roster = client.listener.cluster.roster();
        let session = roster.sessions().get(client.session.client_id()).filter(|session| session.epoch == client.epoch);
        session.and_then(|session| session.will.clone())
    };
    let Some(will) = stored.and_then(|will| from_body(will.message.clone(), None)) else { return };
    let access = &client.listener.access;
    if !access.forbids_will(client.authorization.principal(&client.session, access, client.peername.ip()), &will) {
        return;
    }
    client.authorization.revoke_will();
    client.listener.router.count_drop(client.session.client_id(), DropCause::PublishForbidden);
    if client.session.is_online() {
        disconnect_unauthorized(client, Refusal::NotAuthorized.into());
        record_denial(client, AccessRequest::to_publish(&will));
    }
}

fn disconnect_unauthorized(client: &mut ClientState, error: LoginError) {
    let client_id = client.session.client_id();
    tracing::info!(%client_id, refusal = %error, "disconnecting client that is no longer authorized");
    client.session.disconnect(error.refusal().disconnect_reason(), None);
    client.authorization.set_refusal(error);
}
