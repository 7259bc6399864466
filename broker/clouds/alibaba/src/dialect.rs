//! What devices of products get besides messages, as on Alibaba Cloud's IoT platform: subscriptions that they do not ask for
//! one by one, replies to what they post, and a connection for the devices behind a gateway.

use std::sync::Arc;

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_cluster::{Claimed, Cluster, Subscribed, Unavailable, boottime};
use rollcall_proto::ids::Epoch;
use rollcall_proto::message::{Delivery, Message};
use rollcall_proto::packet::{QoS, SubscribeOptions};
use rollcall_proto::schema::roster::Subscription;
use rollcall_proto::session::ConnectRequest;
use serde_json::Value;

use super::Connection;
use super::publishing::Commit;
use super::requests::Response;
use super::subscribe::to_logged;
use crate::access::device::behind::{NotBehind, meant};
use crate::access::device::{DeviceId, Parameters, ShownDevice};
use crate::integrations::platform::alink::{self, Question, Step};

/// How often the cluster is asked for automatic subscriptions. Without them, the device would hear nothing.
const ATTEMPTS: u32 = 3;

/// Subscriptions that a device gets before its CONNACK.
pub(super) struct AutomaticSubscriptions {
    cluster: Cluster,
    client_id: ByteString,
    subscriptions: Vec<Subscription>,
    max_filters: u32,
}

impl AutomaticSubscriptions {
    /// Carries out a claim, and subscribes the session that it opens.
    pub(super) async fn make_after(
        self,
        claiming: impl Future<Output = Result<Claimed, Unavailable>>,
    ) -> Result<Claimed, Unavailable> {
        let claimed = claiming.await;
        if let Ok(Claimed::Granted { epoch, session_present, .. }) = &claimed
            && !(*session_present && self.are_there())
        {
            self.make(*epoch).await;
        }
        claimed
    }

    /// A resumed session still has them. When many devices return at once, the cluster is not asked for each.
    fn are_there(&self) -> bool {
        let roster = self.cluster.roster();
        let session = roster.session(&self.client_id);
        session.is_some_and(|session| {
            self.subscriptions.iter().all(|wanted| session.subscriptions.get(wanted.filter.as_str()).is_some())
        })
    }

    async fn make(&self, epoch: Epoch) {
        let client_id = &self.client_id;
        for _ in 0..ATTEMPTS {
            let asking = self.cluster.subscribe(client_id, epoch, self.subscriptions.clone(), self.max_filters);
            match asking.await {
                Ok(Subscribed::After { .. }) | Err(Unavailable::Superseded) => return,
                Ok(Subscribed::TooMany) => {
                    tracing::info!(%client_id, most = self.max_filters, "a device would have more subscriptions than it may: raise the listener's max_filters");
                    return;
                }
                Err(error) => tracing::debug!(%client_id, %error, "a device is not subscribed yet"),
            }
        }
        tracing::warn!(%client_id, "a device could not be subscribed to its topics (_ss=1)");
    }
}

impl Connection {
    /// What `_ss=1` in a device's client id asks for.
    pub(super) fn automatic_subscriptions(&self, request: &ConnectRequest) -> Option<AutomaticSubscriptions> {
        let (device, parameters) = self.authorization.device().zip(request.parameters.as_deref())?;
        let is_wanted = Parameters(parameters).want_subscriptions();
        is_wanted.then(|| self.subscriptions_of([&device.id], request.client_id.clone()))
    }

    /// To the topics on which these devices are told something, as far as they are allowed.
    fn subscriptions_of<'a>(
        &self,
        devices: impl IntoIterator<Item = &'a DeviceId>,
        client_id: ByteString,
    ) -> AutomaticSubscriptions {
        // What the device itself says on these topics does not come back.
        let options = SubscribeOptions { qos: QoS::AtLeastOnce, no_local: true, ..SubscribeOptions::default() };
        let filters = devices.into_iter().flat_map(DeviceId::downstream);
        let allowed = filters.filter(|filter| self.authorization.may_subscribe(filter, options.qos));
        AutomaticSubscriptions {
            cluster: self.shared.cluster.clone(),
            client_id,
            subscriptions: allowed.map(|filter| to_logged(&filter, options, None)).collect(),
            max_filters: self.shared.max_filters as u32,
        }
    }

    /// Sends the client a message that it has not subscribed to.
    pub(super) fn tell(&mut self, topic: ByteString, payload: Bytes, qos: QoS) {
        let message = Message::from_server(topic, payload, qos);
        self.deliver(Delivery::unasked(message.into(), qos), boottime());
    }

    /// Gives a device the reply that it expects to a publish. True if the message is for the platform alone.
    pub(super) fn answer_device(&mut self, message: &Arc<Message>) -> bool {
        let (platform, directory) = (&self.shared.platform, &self.shared.access.directory);
        let Some(own) = self.authorization.device() else { return false };
        if platform.take_response(&own.id, message) {
            return true;
        }
        if !platform.replies() {
            return false;
        }
        let question = alink::question(&message.topic, &own.id).or_else(|| {
            let other = self.authorization.speaks_for(message, directory)?;
            alink::question(&message.topic, &other.id).filter(|question| !matches!(question, Question::Gateway(_)))
        });
        let reply = match question {
            None => return false,
            Some(Question::Time) => alink::time(&message.payload),
            Some(Question::Post) => alink::acknowledge(&message.payload),
            Some(Question::Gateway(step)) => {
                self.answer_gateway(step, message);
                return true;
            }
        };
        if let Some(reply) = reply {
            self.tell(alink::reply_topic(&message.topic).into(), reply, QoS::AtMostOnce);
        }
        question == Some(Question::Time)
    }

    /// Hands a device's report about its firmware to the platform. Returns what the acknowledgement has to wait for:
    /// a device does not repeat a report that was acknowledged.
    pub(super) fn submit_report(&self, message: &Message) -> Option<Commit> {
        let handled = self.shared.platform.reports.submit(&self.authorization.device()?.id, message)?;
        (message.qos != QoS::AtMostOnce).then_some(Commit::Report(handled))
    }

    fn answer_gateway(&mut self, step: Step, message: &Message) {
        let asked: Value = serde_json::from_slice(&message.payload).unwrap_or_default();
        let (devices, is_one) = alink::devices(&asked["params"]);
        let done = match step {
            Step::Login => self.log_in(&devices, asked["params"]["signMethod"].as_str()),
            Step::Logout => self.log_out(&devices, true),
            // Who is behind a gateway is not kept: that a device signs for it is enough.
            Step::AddTopology => devices.iter().map(|said| self.shown(said, None).map(|shown| shown.id)).collect(),
            Step::DeleteTopology => self.log_out(&devices, false),
            Step::GetTopology => Ok(self.authorization.behind().ids().cloned().collect()),
            Step::Register => Err(NotBehind::NoSecrets),
        };
        let topic = alink::reply_topic(&message.topic);
        let reply = alink::reply(&asked, &done, is_one && step != Step::GetTopology);
        let wants = |said: &&Value| {
            let written = said["clientId"].as_str().and_then(|id| id.split_once('|'));
            written.is_some_and(|(_, parameters)| Parameters(parameters.trim_end_matches('|')).want_subscriptions())
        };
        let wanting: Vec<DeviceId> = if step == Step::Login && done.is_ok() {
            devices.iter().filter(wants).filter_map(|said| meant(said).ok()).collect()
        } else {
            Vec::new()
        };
        if wanting.is_empty() {
            return self.tell(topic.into(), reply, QoS::AtMostOnce);
        }
        let (automatic, epoch) = (self.subscriptions_of(&wanting, self.session.client_id().clone()), self.epoch);
        self.requests.push(async move {
            automatic.make(epoch).await;
            Response::Replied(Box::new((topic, reply)))
        });
    }

    fn shown(&self, said: &Value, method: Option<&str>) -> Result<ShownDevice, NotBehind> {
        self.shared.access.directory.device_behind(said, method)
    }

    /// All of them, or none.
    fn log_in(&mut self, devices: &[Value], method: Option<&str>) -> Result<Vec<DeviceId>, NotBehind> {
        let shown = devices.iter().map(|said| self.shown(said, method)).collect::<Result<Vec<_>, _>>()?;
        let ids = shown.iter().map(|device| device.id.clone()).collect();
        let new: Vec<DeviceId> = shown.iter().filter(|device| device.is_new).map(|device| device.id.clone()).collect();
        self.authorization.behind().enter(shown)?;
        let directory = self.shared.access.directory.clone();
        if !new.is_empty() {
            tokio::spawn(async move {
                for id in new {
                    directory.activate(&id).await;
                }
            });
        }
        Ok(ids)
    }

    /// The gateway loses its subscriptions for these devices. `must_be_there`: they have to be logged in.
    fn log_out(&mut self, devices: &[Value], must_be_there: bool) -> Result<Vec<DeviceId>, NotBehind> {
        let ids = devices.iter().map(meant).collect::<Result<Vec<_>, _>>()?;
        let gone = ids.iter().filter(|id| self.authorization.behind().leave(id)).count();
        let lost = self.authorization.lost_filters(&self.session, &self.shared.cluster);
        if !lost.is_empty() {
            let (cluster, client_id, epoch) =
                (self.shared.cluster.clone(), self.session.client_id().clone(), self.epoch);
            self.requests.push(async move { Response::Withdrawn(cluster.unsubscribe(&client_id, epoch, lost).await) });
        }
        if must_be_there && gone < ids.len() { Err(NotBehind::Offline) } else { Ok(ids) }
    }
}
