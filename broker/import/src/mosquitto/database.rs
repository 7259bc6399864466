//! `mosquitto.db` in its formats 5 and 6, which Mosquitto writes since version 1.6.
//!
//! After a header come chunks, each with its type and length. A chunk is a C struct followed by its strings. Numbers of 8
//! bytes are in the byte order of the machine, and all others in that of the network.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::rc::Rc;

use bytes::BytesMut;
use rollcall_proto::codec::Decoder;
use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::topic::Filter;
use serde_json::json;

use super::conf::Lines;
use crate::error::Error;
use crate::plan::Plan;
use crate::report::Verdict::{Differs, LeftOut, Same};
use crate::source::{self, Root, number, take};
use crate::stored::{MOST_BYTES, Message, Queued, Session};

const MAGIC: &[u8] = b"\0\xB5\0mosquitto db";

#[derive(Default)]
pub struct Database {
    /// The name of the file, if there is one.
    name: Option<String>,
    /// Mosquitto wrote it when it stopped.
    is_final: bool,
    messages: HashMap<u64, Rc<Message>>,
    retained: Vec<Rc<Message>>,
    pub sessions: BTreeMap<String, Session>,
    /// How many things are left out, by the reason.
    left_out: BTreeMap<String, usize>,
    /// Messages that were sent, but not acknowledged.
    in_flight: usize,
}

pub fn read(lines: &mut Lines, root: &Root, plan: &mut Plan) -> Result<Database, Error> {
    let is_on = lines.is_on("persistence")?;
    if let Some(line) = lines.take("persistence") {
        plan.note(if is_on { Same } else { Differs }, line, "sessions and retained messages are always stored");
    }
    let [folder, file] = ["persistence_location", "persistence_file"].map(|key| lines.take(key));
    folder.iter().chain(&file).for_each(|line| plan.note(Differs, line, "each node stores its data in node.data_dir"));
    let file = file.map_or("mosquitto.db".into(), |line| line.value);
    let path =
        root.find(&folder.map_or(file.clone(), |folder| format!("{}/{file}", folder.value.trim_end_matches('/'))));
    let why = match is_on.then(|| std::fs::read(&path)) {
        None => "Mosquitto does not store them without `persistence true`".into(),
        Some(Err(cause)) if cause.kind() == ErrorKind::NotFound => format!("there is no {}", path.display()),
        Some(Err(cause)) => return Err(source::unreadable(&path, &cause)),
        Some(Ok(bytes)) if bytes.is_empty() => format!("{} is empty", path.display()),
        Some(Ok(bytes)) => {
            let database = Database::parse(&bytes).map_err(|why| Error::at(path.display(), why))?;
            return Ok(Database { name: Some(source::name(&path)), ..database });
        }
    };
    plan.note(LeftOut, "sessions and retained messages", why);
    Ok(Database::default())
}

impl Database {
    fn parse(bytes: &[u8]) -> Result<Self, String> {
        let mut rest = bytes.strip_prefix(MAGIC).ok_or("this is not a database of Mosquitto")?;
        // The checksum before it is always 0.
        let format = take(&mut rest, 4).and_then(|_| number(&mut rest, 4)).ok_or("the file is cut off")?;
        if !(5..=6).contains(&format) {
            return Err(format!("it has the format {format}, not 5 or 6: start and stop Mosquitto 2.0 with it once"));
        }
        let mut database = Database::default();
        while !rest.is_empty() {
            let at = bytes.len() - rest.len();
            database.chunk(&mut rest, format).ok_or_else(|| format!("the file is damaged or cut off at byte {at}"))?;
        }
        Ok(database)
    }

    fn chunk(&mut self, rest: &mut &[u8], format: usize) -> Option<()> {
        let [kind, length] = numbers(rest, [4, 4])?;
        let chunk = &mut take(rest, length)?;
        match kind {
            1 => self.is_final = *chunk.get(8)? != 0,
            2 => self.message(chunk)?,
            3 => self.queued(chunk)?,
            4 => match self.messages.get(&id(chunk)?) {
                Some(message) => self.retained.push(message.clone()),
                None => self.leave_out("retained messages that are not in the file"),
            },
            5 => self.subscription(chunk)?,
            6 => self.client(chunk, format)?,
            _ => self.leave_out("records of an unknown type"),
        }
        Some(())
    }

    fn leave_out(&mut self, what: &str) {
        *self.left_out.entry(what.to_owned()).or_default() += 1;
    }

    fn message(&mut self, chunk: &mut &[u8]) -> Option<()> {
        let id = id(chunk)?;
        let expires_at = time(chunk)?;
        let [payload, _packet_id, publisher, username, topic, _port, qos @ 0..=2, _retain] =
            numbers(chunk, [4, 2, 2, 2, 2, 2, 1, 1])?
        else {
            return None;
        };
        let publisher = text(chunk, publisher)?;
        let _ = take(chunk, username)?;
        let topic = text(chunk, topic)?;
        let payload = take(chunk, payload)?.to_vec();
        let properties = properties(chunk).unwrap_or_else(|| {
            self.leave_out("properties of messages that MQTT does not allow");
            PublishProperties::default()
        });
        self.messages
            .insert(id, Rc::new(Message { topic, payload, qos: qos as u8, publisher, expires_at, properties }));
        Some(())
    }

    fn queued(&mut self, chunk: &mut &[u8]) -> Option<()> {
        const INCOMING: usize = 0;
        /// States in which the client has sent PUBREC, and those in which it has not answered yet.
        const RECEIVED: [usize; 2] = [6, 9];
        const SENT: [usize; 2] = [3, 5];
        let message = self.messages.get(&id(chunk)?).cloned();
        let [_packet_id, client_id, qos, state, flags, direction] = numbers(chunk, [2, 2, 1, 1, 1, 1])?;
        let client_id = text(chunk, client_id)?;
        let subscription_ids = properties(chunk)?.subscription_ids;
        match message.map(|message| (message.flaw(), message)) {
            _ if qos > 2 => return None,
            _ if direction == INCOMING => self.leave_out("QoS 2 messages whose publishers have not sent PUBREL"),
            _ if RECEIVED.contains(&state) => self.leave_out("QoS 2 messages that their clients have received"),
            _ if qos == 0 => self.leave_out("queued QoS 0 messages, which are not kept for clients that are away"),
            None => self.leave_out("queued messages that are not in the file"),
            Some((Some(why), _)) => self.leave_out(&format!("queued messages ({why})")),
            Some((None, message)) => {
                self.in_flight += usize::from(SENT.contains(&state));
                let queued = Queued { message, qos: qos as u8, retain: flags & 0xF0 != 0, subscription_ids };
                self.sessions.entry(client_id).or_default().messages.push(queued);
            }
        }
        Some(())
    }

    fn subscription(&mut self, chunk: &mut &[u8]) -> Option<()> {
        let [id, client_id, filter, qos @ 0..=2, options] = numbers(chunk, [4, 2, 2, 1, 1])? else { return None };
        let (client_id, filter) = last_texts(chunk, client_id, filter)?;
        match Filter::parse(&filter) {
            Err(why) => self.leave_out(&format!("subscriptions ({why})")),
            Ok(_) => self.sessions.entry(client_id).or_default().subscriptions.push(json!({
                "filter": filter, "qos": qos, "no_local": options & 4 != 0, "retain_as_published": options & 8 != 0,
                "subscription_id": id,
            })),
        }
        Some(())
    }

    fn client(&mut self, chunk: &mut &[u8], format: usize) -> Option<()> {
        let expires_at = time(chunk)?;
        let [expiry, _packet_id, client_id] = numbers(chunk, [4, 2, 2])?;
        let [_port, username] = if format == 5 { [0, 0] } else { numbers(chunk, [2, 2])? };
        let (client_id, username) = last_texts(chunk, client_id, username)?;
        let session = self.sessions.entry(client_id).or_default();
        session.username = Some(username).filter(|name| !name.is_empty());
        session.expiry = Some(expiry as u32).filter(|expiry| *expiry != u32::MAX);
        // For a session that never ends, the time has overflowed on machines with 32 bits.
        session.expires_at = session.expiry.and(expires_at);
        Some(())
    }

    /// `longest` is the number of seconds for which any session may be kept.
    pub fn add_to(self, plan: &mut Plan, longest: Option<u32>) {
        let Some(name) = self.name else { return };
        self.retained.into_iter().for_each(|message| plan.retain(message));
        for (client_id, mut session) in self.sessions {
            if client_id.is_empty() || client_id.contains(char::is_control) {
                plan.note(LeftOut, format!("the session {client_id}"), "no client can have this id");
                continue;
            }
            let all = session.messages.len();
            let mut bytes = 0;
            session.messages.retain(|queued| {
                bytes += queued.message.size();
                bytes <= MOST_BYTES
            });
            if bytes > MOST_BYTES {
                let lost = all - session.messages.len();
                let most = MOST_BYTES >> 20;
                let result = format!("its newest messages ({lost}): at most {most} MiB are imported for a session");
                plan.note(LeftOut, format!("the session {client_id}"), result);
            }
            session.expiry = session.expiry.into_iter().chain(longest).min();
            plan.sessions.insert(client_id, session);
        }
        let subscriptions: usize = plan.sessions.values().map(|session| session.subscriptions.len()).sum();
        let queued: usize = plan.sessions.values().map(|session| session.messages.len()).sum();
        plan.note(Same, &name, format!("retained messages: {}", plan.retained.len()));
        let sessions = plan.sessions.len();
        plan.note(
            Same,
            &name,
            format!("sessions: {sessions}, subscriptions: {subscriptions}, queued messages: {queued}"),
        );
        self.left_out.iter().for_each(|(what, count)| plan.note(LeftOut, &name, format!("{what}: {count}")));
        if self.in_flight > 0 {
            plan.note(Differs, &name, format!("unacknowledged messages, which may arrive twice: {}", self.in_flight));
        }
        if !self.is_final {
            plan.note(LeftOut, &name, "everything since Mosquitto last saved it: stop Mosquitto before you use --url");
        }
    }
}

fn numbers<const N: usize>(chunk: &mut &[u8], mut widths: [usize; N]) -> Option<[usize; N]> {
    for width in &mut widths {
        *width = number(chunk, *width)?;
    }
    Some(widths)
}

fn id(chunk: &mut &[u8]) -> Option<u64> {
    take(chunk, 8)?.try_into().ok().map(u64::from_le_bytes)
}

/// In milliseconds since 1970. Read in the wrong byte order, a time is far too large.
fn time(chunk: &mut &[u8]) -> Option<Option<u64>> {
    id(chunk).map(|seconds| (seconds != 0).then(|| seconds.min(seconds.swap_bytes()).saturating_mul(1000)))
}

fn text(chunk: &mut &[u8], length: usize) -> Option<String> {
    String::from_utf8(take(chunk, length)?.to_vec()).ok()
}

/// The two strings at the end of a chunk. The padding before them depends on the processor.
fn last_texts(chunk: &mut &[u8], first: usize, second: usize) -> Option<(String, String)> {
    take(chunk, chunk.len().checked_sub(first + second)?)?;
    Some((text(chunk, first)?, text(chunk, second)?))
}

/// They are written as in a packet, so they are put into one for our decoder.
fn properties(bytes: &[u8]) -> Option<PublishProperties> {
    const PUBLISH: &[u8] = &[0x30];
    const TOPIC: &[u8] = b"\0\x01t";
    if bytes.is_empty() {
        return Some(PublishProperties::default());
    }
    let mut packet = BytesMut::from(PUBLISH);
    prost::encode_length_delimiter(TOPIC.len() + bytes.len(), &mut packet).ok()?;
    packet.extend(TOPIC.iter().chain(bytes));
    let decoded = Decoder::with_version(Version::V5, packet.len()).decode(&mut packet).ok()?;
    let Some(Packet::Publish(publish)) = decoded else { return None };
    Some(publish.properties.map(|properties| *properties).unwrap_or_default())
}
