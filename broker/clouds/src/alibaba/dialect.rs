//! The behaviour of listeners with `dialect = "alibaba"`: the platform's protocol limits, signed logins, automatic
//! subscriptions, Alink replies and gateways.

mod gateway;

use std::sync::Arc;

use rollcall_access::{AccessPlugins, AccessRequest, DeviceIdentity};
use rollcall_config::ListenerSection;
use rollcall_core::connection::ClientHandle;
use rollcall_core::plugin::{Dialect, PublishAction};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::session::{ConnectRequest, KeepAliveOutOfRange, SessionConfig};

use crate::alibaba::device::{ClientIdParameters, ConnectedDevice, DeviceDirectory};
use crate::alibaba::platform::alink::AlinkRequest;
use crate::alibaba::platform::{DevicePlatform, alink};

/// The [`Dialect`] of Alibaba Cloud's IoT platform.
pub struct AlibabaDialect {
    pub platform: Arc<DevicePlatform>,
    pub devices: DeviceDirectory,
}

impl Dialect for AlibabaDialect {
    fn configure(&self, listener: &ListenerSection, session: &mut SessionConfig, access: &mut AccessPlugins) {
        session.client_id_parameters = true;
        session.retain_ignored = !listener.retain;
        session.accepts_v5 = false;
        session.drops_forbidden = true;
        session.keep_alive_out_of_range = KeepAliveOutOfRange::Refuse;
        access.authenticators.insert(0, Arc::new(self.devices.clone()));
        access.policies_only = true;
    }

    /// Returns the downstream topics of a device with `_ss=1` in its client id.
    fn initial_subscriptions(&self, device: &dyn DeviceIdentity, request: &ConnectRequest) -> Option<Vec<String>> {
        let device = ConnectedDevice::downcast(device)?;
        let parameters = ClientIdParameters(request.client_id_parameters.as_deref()?);
        parameters.requests_auto_subscribe().then(|| device.id().downstream_filters().into())
    }

    fn on_device_connected(&self, device: &dyn DeviceIdentity) {
        if let Some(device) = ConnectedDevice::downcast(device) {
            self.devices.activate_new_devices([device.identity()]);
        }
    }

    fn on_publish(&self, mut client: ClientHandle<'_>, message: &Arc<Message>) -> PublishAction {
        let device = client.device();
        let Some(device) = device.as_deref().and_then(ConnectedDevice::downcast) else { return PublishAction::Route };
        if self.platform.forward_if_rrpc_response(device.id(), message) || self.send_reply(&mut client, device, message)
        {
            return PublishAction::Consume;
        }
        if device.is_foreign(AccessRequest::to_publish(message)) {
            return PublishAction::Consume;
        }
        match self.platform.reports.submit(device.id(), message) {
            // A device does not resend an acknowledged firmware report, so store it before the PUBACK.
            Some(handled) if message.qos != QoS::AtMostOnce => PublishAction::RouteAfter(handled),
            Some(_) | None => PublishAction::Route,
        }
    }

    fn on_forbidden_publish(&self, mut client: ClientHandle<'_>, message: &Message) {
        let device = client.device().filter(|_| self.platform.sends_replies());
        if let Some(device) = device.as_deref().and_then(ConnectedDevice::downcast) {
            gateway::report_missing_login(&mut client, device, message);
        }
    }

    fn on_registry_changed(&self, mut client: ClientHandle<'_>) {
        let device = client.device();
        if let Some(device) = device.as_deref().and_then(ConnectedDevice::downcast) {
            gateway::revoke_invalid_logins(&mut client, device);
        }
    }
}

impl AlibabaDialect {
    /// Sends the reply that a device expects to a publish, if any. Returns whether the message was only meant for the
    /// platform and must not be routed.
    fn send_reply(&self, client: &mut ClientHandle<'_>, device: &ConnectedDevice, message: &Message) -> bool {
        if !self.platform.sends_replies() {
            return false;
        }
        let request = alink::classify_topic(&message.topic, device.id()).or_else(|| {
            let sub_device = device.sub_device_of(&message.topic).filter(|_| client.may_publish_as_gateway(message))?;
            alink::classify_topic(&message.topic, &sub_device)
                .filter(|request| !matches!(request, AlinkRequest::Gateway(_)))
        });
        let reply = match request {
            None => return false,
            Some(AlinkRequest::Time) => alink::time_reply(&message.payload),
            Some(AlinkRequest::Post) => alink::post_reply(&message.payload),
            Some(AlinkRequest::Gateway(operation)) => {
                gateway::handle_request(client, &self.devices, device, operation, message);
                return true;
            }
        };
        if let Some(reply) = reply {
            client.send(alink::reply_topic(&message.topic), reply);
        }
        request == Some(AlinkRequest::Time)
    }
}
