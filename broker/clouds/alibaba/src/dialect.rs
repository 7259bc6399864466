//! What a listener with `dialect = "alibaba"` does differently: the platform's protocol limits, signed logins, automatic
//! subscriptions, replies to what devices post, and gateways.

mod gateway;

use std::sync::Arc;

use rollcall_access::{AccessPlugins, Device, Wish};
use rollcall_config::Listener;
use rollcall_core::connection::ClientHandle;
use rollcall_core::plugin::{Dialect, PublishAction};
use rollcall_proto::message::Message;
use rollcall_proto::packet::QoS;
use rollcall_proto::session::{ConnectRequest, KeepAliveOutside, SessionConfig};

use crate::device::{ConnectedDevice, Devices, Parameters};
use crate::platform::alink::Question;
use crate::platform::{Platform, alink};

pub struct AlibabaDialect {
    pub platform: Arc<Platform>,
    pub devices: Devices,
}

impl Dialect for AlibabaDialect {
    fn configure(&self, listener: &Listener, session: &mut SessionConfig, access: &mut AccessPlugins) {
        session.client_id_parameters = true;
        session.retain_ignored = !listener.retain;
        session.takes_v5 = false;
        session.drops_forbidden = true;
        session.keep_alive_outside = KeepAliveOutside::Refuse;
        access.authenticators.insert(0, Arc::new(self.devices.clone()));
        access.policies_only = true;
    }

    /// What `_ss=1` in a device's client id asks for.
    fn initial_subscriptions(&self, device: &dyn Device, request: &ConnectRequest) -> Option<Vec<String>> {
        let device = ConnectedDevice::of(device)?;
        let parameters = Parameters(request.parameters.as_deref()?);
        parameters.want_subscriptions().then(|| device.id().downstream().into())
    }

    fn on_device_connected(&self, device: &dyn Device) {
        if let Some(device) = ConnectedDevice::of(device) {
            self.devices.activate_new([device.shown()]);
        }
    }

    fn on_publish(&self, mut client: ClientHandle<'_>, message: &Arc<Message>) -> PublishAction {
        let device = client.device();
        let Some(device) = device.as_deref().and_then(ConnectedDevice::of) else { return PublishAction::Route };
        if self.platform.take_response(device.id(), message) || self.reply(&mut client, device, message) {
            return PublishAction::Consume;
        }
        if device.is_foreign(Wish::to_publish(message)) {
            return PublishAction::Consume;
        }
        match self.platform.reports.submit(device.id(), message) {
            // A device does not repeat a firmware report that was acknowledged, so it is stored first.
            Some(handled) if message.qos != QoS::AtMostOnce => PublishAction::RouteAfter(handled),
            Some(_) | None => PublishAction::Route,
        }
    }

    fn on_forbidden_publish(&self, mut client: ClientHandle<'_>, message: &Message) {
        let device = client.device().filter(|_| self.platform.replies());
        if let Some(device) = device.as_deref().and_then(ConnectedDevice::of) {
            gateway::report_missing_login(&mut client, device, message);
        }
    }

    fn on_registry_changed(&self, mut client: ClientHandle<'_>) {
        let device = client.device();
        if let Some(device) = device.as_deref().and_then(ConnectedDevice::of) {
            gateway::revoke_invalid_logins(&mut client, device);
        }
    }
}

impl AlibabaDialect {
    /// Sends the reply that a device expects to a publish. Returns whether the message was for the platform alone.
    fn reply(&self, client: &mut ClientHandle<'_>, device: &ConnectedDevice, message: &Message) -> bool {
        if !self.platform.replies() {
            return false;
        }
        let question = alink::question(&message.topic, device.id()).or_else(|| {
            let sub_device = device.sub_device_of(&message.topic).filter(|_| client.may_publish_as_gateway(message))?;
            alink::question(&message.topic, &sub_device).filter(|question| !matches!(question, Question::Gateway(_)))
        });
        let reply = match question {
            None => return false,
            Some(Question::Time) => alink::time(&message.payload),
            Some(Question::Post) => alink::acknowledge(&message.payload),
            Some(Question::Gateway(step)) => {
                gateway::handle_request(client, &self.devices, device, step, message);
                return true;
            }
        };
        if let Some(reply) = reply {
            client.send(alink::reply_topic(&message.topic), reply);
        }
        question == Some(Question::Time)
    }
}
