//! Reads `mosquitto.db` in the formats 5 and 6, which Mosquitto has written since version 1.6.
//!
//! A header is followed by chunks, each with its type and length. A chunk is a C struct followed by its strings. 8-byte
//! numbers are in host byte order, and all others in network byte order.

use std::collections::{BTreeMap, HashMap};
use std::io::ErrorKind;
use std::rc::Rc;

use bytes::BytesMut;
use rollcall_proto::codec::Decoder;
use rollcall_proto::packet::{Packet, Version};
use rollcall_proto::properties::PublishProperties;
use rollcall_proto::topic::TopicFilter;
use serde_json::json;

use super::conf::ConfLines;
use crate::import::error::ImportError;
use crate::import::plan::ImportPlan;
use crate::import::report::ImportOutcome::{Different, Skipped, Unchanged};
use crate::import::source::{self, PathResolver, take_be_number, take_bytes};
use crate::import::stored::{ImportedDelivery, ImportedMessage, ImportedSession, MAX_IMPORT_BYTES};

const FILE_MAGIC: &[u8] = b"\0\xB5\0mosquitto db";

/// Why a file cannot be parsed as a Mosquitto database.
#[derive(Debug, thiserror::Error)]
enum DatabaseFormatError {
    #[error("this is not a database of Mosquitto")]
    BadMagic,
    #[error("the file is cut off")]
    TruncatedHeader,
    #[error("it has the format {0}, not 5 or 6: start and stop Mosquitto 2.0 with it once")]
    UnsupportedFormat(usize),
    #[error("the file is damaged or cut off at byte {offset}")]
    CorruptChunk { offset: usize },
}

/// The sessions and retained messages in Mosquitto's persistence file.
#[derive(Default)]
pub struct MosquittoDatabase {
    /// The file's name, or `None` if no database was read.
    name: Option<String>,
    /// Whether Mosquitto wrote the file at shutdown, so that it is complete.
    is_clean_shutdown: bool,
    /// The stored messages by their id, to which retained and queued messages refer.
    messages: HashMap<u64, Rc<ImportedMessage>>,
    retained: Vec<Rc<ImportedMessage>>,
    pub sessions: BTreeMap<String, ImportedSession>,
    /// The number of skipped records, by their description in the report.
    skipped_counts: BTreeMap<String, usize>,
    /// The number of messages that were sent, but not acknowledged.
    in_flight_count: usize,
}

/// Reads the database that the `persistence…` lines name. Returns an empty one, and reports why, if there is none.
pub fn read(
    lines: &mut ConfLines,
    root: &PathResolver,
    plan: &mut ImportPlan,
) -> Result<MosquittoDatabase, ImportError> {
    let is_on = lines.is_on("persistence")?;
    if let Some(line) = lines.take("persistence") {
        plan.note(if is_on { Unchanged } else { Different }, line, "sessions and retained messages are always stored");
    }
    let [dir, file] = ["persistence_location", "persistence_file"].map(|key| lines.take(key));
    dir.iter().chain(&file).for_each(|line| plan.note(Different, line, "each node stores its data in node.data_dir"));
    let file = file.map_or("mosquitto.db".into(), |line| line.value);
    let path = root.resolve(&dir.map_or(file.clone(), |dir| format!("{}/{file}", dir.value.trim_end_matches('/'))));
    let reason = match is_on.then(|| std::fs::read(&path)) {
        None => "Mosquitto does not store them without `persistence true`".into(),
        Some(Err(cause)) if cause.kind() == ErrorKind::NotFound => format!("there is no {}", path.display()),
        Some(Err(cause)) => return Err(source::read_error(&path, &cause)),
        Some(Ok(bytes)) if bytes.is_empty() => format!("{} is empty", path.display()),
        Some(Ok(bytes)) => {
            let database =
                MosquittoDatabase::parse(&bytes).map_err(|reason| ImportError::input(path.display(), reason))?;
            return Ok(MosquittoDatabase { name: Some(source::file_name(&path)), ..database });
        }
    };
    plan.note(Skipped, "sessions and retained messages", reason);
    Ok(MosquittoDatabase::default())
}

impl MosquittoDatabase {
    fn parse(bytes: &[u8]) -> Result<Self, DatabaseFormatError> {
        let mut rest = bytes.strip_prefix(FILE_MAGIC).ok_or(DatabaseFormatError::BadMagic)?;
        // The checksum before it is always 0.
        let format = take_bytes(&mut rest, 4)
            .and_then(|_| take_be_number(&mut rest, 4))
            .ok_or(DatabaseFormatError::TruncatedHeader)?;
        if !(5..=6).contains(&format) {
            return Err(DatabaseFormatError::UnsupportedFormat(format));
        }
        let mut database = MosquittoDatabase::default();
        while !rest.is_empty() {
            let offset = bytes.len() - rest.len();
            database.read_chunk(&mut rest, format).ok_or(DatabaseFormatError::CorruptChunk { offset })?;
        }
        Ok(database)
    }

    /// Reads one chunk from `rest`. Returns `None` if it is corrupt or truncated.
    fn read_chunk(&mut self, rest: &mut &[u8], format: usize) -> Option<()> {
        let [kind, length] = take_numbers(rest, [4, 4])?;
        let chunk = &mut take_bytes(rest, length)?;
        match kind {
            1 => self.is_clean_shutdown = *chunk.get(8)? != 0,
            2 => self.read_message(chunk)?,
            3 => self.read_queued_message(chunk)?,
            4 => match self.messages.get(&take_u64(chunk)?) {
                Some(message) => self.retained.push(message.clone()),
                None => self.count_skipped("retained messages that are not in the file"),
            },
            5 => self.read_subscription(chunk)?,
            6 => self.read_client(chunk, format)?,
            _ => self.count_skipped("records of an unknown type"),
        }
        Some(())
    }

    fn count_skipped(&mut self, description: &str) {
        *self.skipped_counts.entry(description.to_owned()).or_default() += 1;
    }

    fn read_message(&mut self, chunk: &mut &[u8]) -> Option<()> {
        let id = take_u64(chunk)?;
        let expires_at_ms = take_time_ms(chunk)?;
        let [payload, _packet_id, publisher, username, topic, _port, qos @ 0..=2, _retain] =
            take_numbers(chunk, [4, 2, 2, 2, 2, 2, 1, 1])?
        else {
            return None;
        };
        let publisher = take_string(chunk, publisher)?;
        let _ = take_bytes(chunk, username)?;
        let topic = take_string(chunk, topic)?;
        let payload = take_bytes(chunk, payload)?.to_vec();
        let properties = decode_properties(chunk).unwrap_or_else(|| {
            self.count_skipped("properties of messages that MQTT does not allow");
            PublishProperties::default()
        });
        self.messages.insert(
            id,
            Rc::new(ImportedMessage { topic, payload, qos: qos as u8, publisher, expires_at_ms, properties }),
        );
        Some(())
    }

    fn read_queued_message(&mut self, chunk: &mut &[u8]) -> Option<()> {
        const DIRECTION_INCOMING: usize = 0;
        /// The states in which the client has sent PUBREC.
        const RECEIVED_STATES: [usize; 2] = [6, 9];
        /// The states in which the message was sent, but the client has not responded yet.
        const SENT_STATES: [usize; 2] = [3, 5];
        let message = self.messages.get(&take_u64(chunk)?).cloned();
        let [_packet_id, client_id, qos, state, flags, direction] = take_numbers(chunk, [2, 2, 1, 1, 1, 1])?;
        let client_id = take_string(chunk, client_id)?;
        let subscription_ids = decode_properties(chunk)?.subscription_ids;
        match message.map(|message| (message.rejection_reason(), message)) {
            _ if qos > 2 => return None,
            _ if direction == DIRECTION_INCOMING => {
                self.count_skipped("QoS 2 messages whose publishers have not sent PUBREL")
            }
            _ if RECEIVED_STATES.contains(&state) => {
                self.count_skipped("QoS 2 messages that their clients have received")
            }
            _ if qos == 0 => self.count_skipped("queued QoS 0 messages, which are not kept for clients that are away"),
            None => self.count_skipped("queued messages that are not in the file"),
            Some((Some(reason), _)) => self.count_skipped(&format!("queued messages ({reason})")),
            Some((None, message)) => {
                self.in_flight_count += usize::from(SENT_STATES.contains(&state));
                let queued = ImportedDelivery { message, qos: qos as u8, retain: flags & 0xF0 != 0, subscription_ids };
                self.sessions.entry(client_id).or_default().messages.push(queued);
            }
        }
        Some(())
    }

    fn read_subscription(&mut self, chunk: &mut &[u8]) -> Option<()> {
        let [id, client_id, filter, qos @ 0..=2, options] = take_numbers(chunk, [4, 2, 2, 1, 1])? else { return None };
        let (client_id, filter) = take_trailing_strings(chunk, client_id, filter)?;
        match TopicFilter::parse(&filter) {
            Err(reason) => self.count_skipped(&format!("subscriptions ({reason})")),
            Ok(_) => self.sessions.entry(client_id).or_default().subscriptions.push(json!({
                "filter": filter, "qos": qos, "no_local": options & 4 != 0, "retain_as_published": options & 8 != 0,
                "subscription_id": id,
            })),
        }
        Some(())
    }

    fn read_client(&mut self, chunk: &mut &[u8], format: usize) -> Option<()> {
        let expires_at = take_time_ms(chunk)?;
        let [expiry, _packet_id, client_id] = take_numbers(chunk, [4, 2, 2])?;
        let [_port, username] = if format == 5 { [0, 0] } else { take_numbers(chunk, [2, 2])? };
        let (client_id, username) = take_trailing_strings(chunk, client_id, username)?;
        let session = self.sessions.entry(client_id).or_default();
        session.username = Some(username).filter(|name| !name.is_empty());
        session.expiry_secs = Some(expiry as u32).filter(|expiry| *expiry != u32::MAX);
        // For a session that never expires, the time has overflowed on 32-bit machines.
        session.expires_at_ms = session.expiry_secs.and(expires_at);
        Some(())
    }

    /// Moves the retained messages and sessions into `plan`. `max_expiry_secs` caps the expiry interval of every
    /// session.
    pub fn add_to_plan(self, plan: &mut ImportPlan, max_expiry_secs: Option<u32>) {
        let Some(name) = self.name else { return };
        self.retained.into_iter().for_each(|message| plan.add_retained(message));
        for (client_id, mut session) in self.sessions {
            if client_id.is_empty() || client_id.contains(char::is_control) {
                plan.note(Skipped, format!("the session {client_id}"), "no client can have this id");
                continue;
            }
            let total = session.messages.len();
            let mut bytes = 0;
            session.messages.retain(|queued| {
                bytes += queued.message.size_bytes();
                bytes <= MAX_IMPORT_BYTES
            });
            if bytes > MAX_IMPORT_BYTES {
                let lost = total - session.messages.len();
                let max_mib = MAX_IMPORT_BYTES >> 20;
                let result = format!("its newest messages ({lost}): at most {max_mib} MiB are imported for a session");
                plan.note(Skipped, format!("the session {client_id}"), result);
            }
            session.expiry_secs = session.expiry_secs.into_iter().chain(max_expiry_secs).min();
            plan.sessions.insert(client_id, session);
        }
        let subscriptions: usize = plan.sessions.values().map(|session| session.subscriptions.len()).sum();
        let queued: usize = plan.sessions.values().map(|session| session.messages.len()).sum();
        plan.note(Unchanged, &name, format!("retained messages: {}", plan.retained.len()));
        let sessions = plan.sessions.len();
        plan.note(
            Unchanged,
            &name,
            format!("sessions: {sessions}, subscriptions: {subscriptions}, queued messages: {queued}"),
        );
        self.skipped_counts
            .iter()
            .for_each(|(description, count)| plan.note(Skipped, &name, format!("{description}: {count}")));
        if self.in_flight_count > 0 {
            plan.note(
                Different,
                &name,
                format!("unacknowledged messages, which may arrive twice: {}", self.in_flight_count),
            );
        }
        if !self.is_clean_shutdown {
            plan.note(Skipped, &name, "everything since Mosquitto last saved it: stop Mosquitto before you use --url");
        }
    }
}

/// Reads consecutive big-endian numbers with these widths in bytes.
fn take_numbers<const N: usize>(chunk: &mut &[u8], mut widths: [usize; N]) -> Option<[usize; N]> {
    for width in &mut widths {
        *width = take_be_number(chunk, *width)?;
    }
    Some(widths)
}

/// Reads an 8-byte number, assuming that a little-endian machine wrote it.
fn take_u64(chunk: &mut &[u8]) -> Option<u64> {
    take_bytes(chunk, 8)?.try_into().ok().map(u64::from_le_bytes)
}

/// Reads a Unix time and converts it to milliseconds; 0 becomes `Some(None)`. The byte order is detected by choosing
/// the smaller value, because a time in the wrong order is far too large.
fn take_time_ms(chunk: &mut &[u8]) -> Option<Option<u64>> {
    take_u64(chunk).map(|seconds| (seconds != 0).then(|| seconds.min(seconds.swap_bytes()).saturating_mul(1000)))
}

fn take_string(chunk: &mut &[u8], length: usize) -> Option<String> {
    String::from_utf8(take_bytes(chunk, length)?.to_vec()).ok()
}

/// Reads the two strings at the end of a chunk, skipping the padding before them, whose size depends on the CPU.
fn take_trailing_strings(chunk: &mut &[u8], first: usize, second: usize) -> Option<(String, String)> {
    take_bytes(chunk, chunk.len().checked_sub(first + second)?)?;
    Some((take_string(chunk, first)?, take_string(chunk, second)?))
}

/// Decodes MQTT 5 properties. They are stored in wire format, so they are wrapped in a PUBLISH packet for our decoder.
fn decode_properties(bytes: &[u8]) -> Option<PublishProperties> {
    const PUBLISH_HEADER: &[u8] = &[0x30];
    const DUMMY_TOPIC: &[u8] = b"\0\x01t";
    if bytes.is_empty() {
        return Some(PublishProperties::default());
    }
    let mut packet = BytesMut::from(PUBLISH_HEADER);
    prost::encode_length_delimiter(DUMMY_TOPIC.len() + bytes.len(), &mut packet).ok()?;
    packet.extend(DUMMY_TOPIC.iter().chain(bytes));
    let decoded = Decoder::with_version(Version::V5, packet.len()).decode(&mut packet).ok()?;
    let Some(Packet::Publish(publish)) = decoded else { return None };
    Some(publish.properties.map(|properties| *properties).unwrap_or_default())
}
