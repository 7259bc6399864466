//! Handles a gateway's requests to log sub-devices in and out, and sends it errors about them.

use rollcall_core::connection::ClientHandle;
use rollcall_proto::message::Message;
use serde_json::Value;

use crate::alibaba::device::sub_device::{SubDeviceError, device_from_json, split_at_device};
use crate::alibaba::device::{ClientIdParameters, ConnectedDevice, DeviceDirectory, DeviceId};
use crate::alibaba::platform::alink::{self, GatewayOperation};

/// Executes a gateway's request, and sends the reply.
pub(super) fn handle_request(
    client: &mut ClientHandle<'_>,
    devices: &DeviceDirectory,
    gateway: &ConnectedDevice,
    operation: GatewayOperation,
    message: &Message,
) {
    let request: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
    let (sub_devices, is_single) = alink::requested_devices(&request["params"]);
    let result = match operation {
        GatewayOperation::Login => log_in(devices, gateway, &sub_devices, request["params"]["signMethod"].as_str()),
        GatewayOperation::Logout => log_out(client, gateway, &sub_devices, true),
        // The topology is not stored, because a sub-device's signature is sufficient.
        GatewayOperation::AddTopology => {
            sub_devices.iter().map(|entry| Ok(devices.authenticate_sub_device(entry, None)?.id)).collect()
        }
        GatewayOperation::DeleteTopology => log_out(client, gateway, &sub_devices, false),
        GatewayOperation::GetTopology => Ok(gateway.logged_in_sub_devices()),
        GatewayOperation::Register => Err(SubDeviceError::RegistrationUnsupported),
    };
    let topic = alink::reply_topic(&message.topic);
    let reply = alink::gateway_reply(&request, &result, is_single && operation != GatewayOperation::GetTopology);
    let filters = if operation == GatewayOperation::Login && result.is_ok() {
        requested_filters(&sub_devices)
    } else {
        Vec::new()
    };
    if filters.is_empty() {
        client.send(topic, reply);
    } else {
        client.subscribe_then_send(filters, topic, reply);
    }
}

/// Sends an error to a gateway that has published for a sub-device that is not logged in.
pub(super) fn report_missing_login(client: &mut ClientHandle<'_>, gateway: &ConnectedDevice, message: &Message) {
    let device_in_topic = split_at_device(&message.topic).and_then(|(_, name, _)| DeviceId::from_entry_name(name));
    let Some(sub_device) = device_in_topic.filter(|device_in_topic| device_in_topic != gateway.id()) else { return };
    let topic = error_topic(gateway);
    // The registry does not say which devices are gateways, and one that has just reconnected has no sub-devices yet.
    // So also infer it from the topic or its subscriptions.
    let is_gateway = gateway.is_gateway() || message.topic.starts_with("/sys/") || client.is_subscribed(&topic);
    if is_gateway && gateway.sub_device_of(&message.topic).is_none() {
        client.send(topic, alink::sub_device_error_payload(&sub_device, SubDeviceError::NotLoggedIn, &message.payload));
    }
}

/// Ends the logins of sub-devices that were disabled, blocked or removed, and notifies the gateway.
pub(super) fn revoke_invalid_logins(client: &mut ClientHandle<'_>, gateway: &ConnectedDevice) {
    for (sub_device, reason) in gateway.revoke_invalid_logins() {
        client.send(error_topic(gateway), alink::sub_device_error_payload(&sub_device, reason, b""));
    }
}

fn error_topic(gateway: &ConnectedDevice) -> String {
    format!("/ext/error/{}", gateway.id())
}

/// Returns the downstream filters of the sub-devices that have `_ss=1` in their client ids.
fn requested_filters(sub_devices: &[Value]) -> Vec<String> {
    let wants_subscriptions = |entry: &&Value| {
        let client_id = entry["clientId"].as_str().and_then(|id| id.split_once('|'));
        client_id.is_some_and(|(_, parameters)| {
            ClientIdParameters(parameters.trim_end_matches('|')).requests_auto_subscribe()
        })
    };
    let ids = sub_devices.iter().filter(wants_subscriptions).filter_map(|entry| device_from_json(entry).ok());
    ids.flat_map(|id| id.downstream_filters()).collect()
}

/// Authenticates and logs in all of the sub-devices, or none.
fn log_in(
    devices: &DeviceDirectory,
    gateway: &ConnectedDevice,
    sub_devices: &[Value],
    sign_method: Option<&str>,
) -> Result<Vec<DeviceId>, SubDeviceError> {
    let verified = sub_devices.iter().map(|entry| devices.authenticate_sub_device(entry, sign_method));
    let verified = verified.collect::<Result<Vec<_>, _>>()?;
    gateway.add_verified_sub_devices(verified.clone())?;
    devices.activate_new_devices(&verified);
    Ok(verified.into_iter().map(|device| device.id).collect())
}

/// Logs the sub-devices out, and removes the gateway's subscriptions for them.
fn log_out(
    client: &mut ClientHandle<'_>,
    gateway: &ConnectedDevice,
    sub_devices: &[Value],
    must_be_logged_in: bool,
) -> Result<Vec<DeviceId>, SubDeviceError> {
    let ids = sub_devices.iter().map(device_from_json).collect::<Result<Vec<_>, _>>()?;
    let logged_out = ids.iter().filter(|id| gateway.log_out_sub_device(id)).count();
    client.remove_forbidden_subscriptions();
    if must_be_logged_in && logged_out < ids.len() { Err(SubDeviceError::NotLoggedIn) } else { Ok(ids) }
}
