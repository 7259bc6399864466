//! Publishes the output of topic sinks and Kafka sources in this cluster, so that each retained topic ends with its newest value.

use std::collections::BTreeMap;
use std::sync::{Arc, OnceLock};

use parking_lot::Mutex;
use rollcall_cluster::{Cluster, ReachedLimit};
use rollcall_core::router::internal_session::SessionFence;
use rollcall_core::router::{InternalPublish, Router};
use rollcall_proto::client_id::ClientIdBuf;
use rollcall_proto::delay::DELAYED_PREFIX;
use rollcall_proto::message::Message;
use rollcall_proto::tenant::{self, TENANT_PREFIX};

use crate::journal::has_stored_items;
use crate::late_records::{LateRecordCheck, TopicMapping, ValueAge, record_deletion, report_outdated};
use crate::messages::sink_client_id;
use crate::outcome::SendOutcome;
use crate::record::{SinkRecord, is_deletion, is_single_input};

/// Publishes the batches of one sink.
pub struct LocalPublisher {
    cluster: Cluster,
    router: Arc<Router>,
    sink: String,
    mapping: TopicMapping,
    /// Whether its topic template begins with `$tenant/`. The value of a variable cannot lead into a tenant.
    names_tenants: bool,
    pub client_id: ClientIdBuf,
    /// Unset for a test message, and for a sink without a session.
    fence: OnceLock<SessionFence>,
    /// The result for each published record, by id, until the worker has learned it. The worker splits a batch with a
    /// refused record, and the parts must not be published again.
    published: Mutex<BTreeMap<String, Option<ReachedLimit>>>,
}

/// Returns whether a topic template begins with `$tenant/`, apart from a delay.
fn names_tenants(template: &str) -> bool {
    let delayed = template.strip_prefix(DELAYED_PREFIX).and_then(|rest| rest.split_once('/'));
    delayed.map_or(template, |(_, target)| target).starts_with(TENANT_PREFIX)
}

impl LocalPublisher {
    pub fn new(cluster: Cluster, router: Arc<Router>, sink: &str, topic_template: Option<&str>) -> Self {
        let client_id = sink_client_id(sink);
        LocalPublisher {
            cluster,
            router,
            sink: sink.to_owned(),
            mapping: TopicMapping::of(topic_template),
            names_tenants: topic_template.is_some_and(names_tenants),
            client_id,
            fence: OnceLock::new(),
            published: Mutex::default(),
        }
    }

    pub fn set_fence(&self, fence: SessionFence) {
        self.fence.get_or_init(|| fence);
    }

    /// Publishes a message for each record, and returns when a client would get their PUBACKs. `on_full_queue` gives the
    /// outcome if a shared subscription refuses one.
    pub async fn publish(
        &self,
        records: &[Arc<SinkRecord>],
        to_message: impl Fn(&SinkRecord) -> Result<Message, SendOutcome>,
        on_full_queue: fn(ReachedLimit) -> SendOutcome,
    ) -> Result<(), SendOutcome> {
        let mut new = Vec::with_capacity(records.len());
        for record in records.iter().filter(|record| !self.published.lock().contains_key(&record.id)) {
            let prepared = self.router.prepare_with_delay(to_message(record)?);
            let publish = prepared.map_err(|error| SendOutcome::rejected(format_args!("topic: {error}")))?;
            self.check_tenant_topic(&publish.message.topic)?;
            new.push((&**record, publish));
        }
        self.publish_new(new).await?;
        let mut published = self.published.lock();
        let outcome = match records.iter().find_map(|record| *published.get(&record.id)?) {
            None => Ok(()),
            Some(refusal @ ReachedLimit::GroupQueue) => Err(on_full_queue(refusal)),
            Some(refusal) => Err(SendOutcome::rejected(refusal)),
        };
        let will_be_split = matches!(outcome, Err(SendOutcome::Rejected(_))) && !is_single_input(records);
        if !will_be_split {
            for record in records {
                published.remove(&record.id);
            }
        }
        outcome
    }

    fn check_tenant_topic(&self, topic: &str) -> Result<(), SendOutcome> {
        if !topic.starts_with(TENANT_PREFIX) || !self.cluster.has_tenants() {
            Ok(())
        } else if !self.names_tenants {
            Err(SendOutcome::rejected("topic: only a template that begins with $tenant/ can publish into a tenant"))
        } else if tenant::is_reserved_topic(topic) || tenant::is_derived(topic) {
            Err(SendOutcome::rejected("topic: it names no tenant, or only the cluster itself publishes there"))
        } else {
            Ok(())
        }
    }

    async fn publish_new(&self, outputs: Vec<(&SinkRecord, InternalPublish)>) -> Result<(), SendOutcome> {
        let mut late_check = LateRecordCheck::new(&self.cluster, &self.sink);
        let mut ids = Vec::with_capacity(outputs.len());
        let mut messages = Vec::with_capacity(outputs.len());
        let mut last_deletion = None;
        for (record, mut publish) in outputs {
            let message = Arc::make_mut(&mut publish.message);
            match late_check.age_of(record, message, self.mapping).await.map_err(SendOutcome::unavailable)? {
                ValueAge::Newest => {}
                ValueAge::Unknown => message.retain = false,
                ValueAge::Outdated => {
                    report_outdated(&self.router, &self.sink, record);
                    self.published.lock().insert(record.id.clone(), None);
                    continue;
                }
            }
            if is_deletion(message) || (message.retain && message.expires_at.is_some()) {
                last_deletion = Some(record);
            }
            ids.push(record.id.clone());
            messages.push(publish);
        }
        let refusals = self.router.publish_all(messages, self.fence.get()).await.map_err(SendOutcome::unavailable)?;
        let has_overtaken = || {
            let is_any_refused = refusals.iter().chain(self.published.lock().values()).any(Option::is_some);
            is_any_refused || has_stored_items(&self.cluster.roster(), &self.sink)
        };
        if let Some(record) = last_deletion.filter(|_| has_overtaken()) {
            record_deletion(&self.cluster, &self.sink, record).await.map_err(SendOutcome::unavailable)?;
        }
        self.published.lock().extend(ids.into_iter().zip(refusals));
        Ok(())
    }
}
