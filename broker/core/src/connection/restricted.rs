//! The rights of a client that may not do everything.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use rollcall_access::{ClientAuthorizer, Refusal, Rights, Wish};
use rollcall_proto::message::Delivery;
use rollcall_proto::packet::{PacketId, QoS};
use tokio::time::Instant;

/// Pause between two log lines about publishes that one client may not make.
const LOG_AGAIN: Duration = Duration::from_secs(1);

/// Deliveries that wait for the server's answer about the first of them; numbered ones have their packet id. Meanwhile no
/// more are taken out of the mailbox or the inbox, whose limits therefore hold here too.
pub(super) type Held = VecDeque<(Option<PacketId>, Delivery)>;

/// What the policies allow, and who is asked where none of them fits.
pub(super) type Granted = (Rights, Option<Arc<dyn ClientAuthorizer>>);

pub(super) struct Restricted {
    pub rights: Rights,
    /// Decides where no policy fits.
    pub server: Option<Arc<dyn ClientAuthorizer>>,
    pub held: Held,
    /// The last publish that was allowed. Most clients publish to few topics, and it is not looked up again.
    last: Option<(String, QoS, bool)>,
    /// When a publish that is not allowed was last logged.
    logged_at: Option<Instant>,
}

/// Whether something is allowed, or who knows it.
pub(super) enum Verdict {
    Known(bool),
    Ask(Arc<dyn ClientAuthorizer>),
}

impl Verdict {
    /// The policies come first, and then the server. Without one, `access.default` decides.
    pub(super) fn of(rights: &Rights, server: Option<&Arc<dyn ClientAuthorizer>>, wish: Wish<'_>) -> Self {
        match (rights.say(wish), server) {
            (Some(may), _) => Verdict::Known(may),
            (None, Some(server)) => server.cached(wish).map_or_else(|| Verdict::Ask(server.clone()), Verdict::Known),
            (None, None) => Verdict::Known(rights.allows_by_default(wish)),
        }
    }

    pub(super) async fn settle(self, wish: Wish<'_>) -> Result<bool, Refusal> {
        match self {
            Verdict::Known(may) => Ok(may),
            Verdict::Ask(server) => server.authorize(wish).await,
        }
    }
}

impl Restricted {
    /// `None` if nothing has to be checked. The server's answers and what waits for them are taken over from `before`.
    pub(super) fn new((rights, server): Granted, before: Option<Box<Self>>) -> Option<Box<Self>> {
        let (known, held) = before.map(|before| (before.server, before.held)).unwrap_or_default();
        let server = server.map(|server| known.filter(|known| known.is_equivalent(&*server)).unwrap_or(server));
        let is_needed = !rights.are_unlimited() || server.is_some() || !held.is_empty();
        is_needed.then(|| Box::new(Restricted { rights, server, held, last: None, logged_at: None }))
    }

    pub(super) fn verdict(&self, wish: Wish<'_>) -> Verdict {
        Verdict::of(&self.rights, self.server.as_ref(), wish)
    }

    pub(super) fn may_publish(&mut self, topic: &str, qos: QoS, retain: bool) -> bool {
        if self.last.as_ref().is_some_and(|last| (last.0.as_str(), last.1, last.2) == (topic, qos, retain)) {
            return true;
        }
        let may = self.rights.may_publish(topic, qos, retain);
        if may {
            let (last, last_qos, retained) = self.last.get_or_insert_default();
            last.clear();
            last.push_str(topic);
            *last_qos = qos;
            *retained = retain;
        }
        may
    }

    /// Whether a publish that is not allowed is to be logged: one a second is.
    pub(super) fn may_log_refusal(&mut self) -> bool {
        let is_due = self.logged_at.is_none_or(|at| at.elapsed() >= LOG_AGAIN);
        if is_due {
            self.logged_at = Some(Instant::now());
        }
        is_due
    }
}
