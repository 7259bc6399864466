//! Calls of librdkafka for which the `rdkafka` crate has no safe counterpart.
#![expect(unsafe_code, reason = "calls into C")]

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, c_char, c_int};
use std::time::Duration;
use std::{ptr, slice};

use rdkafka::bindings::{
    rd_kafka_flush, rd_kafka_get_err_descs, rd_kafka_header_get_all, rd_kafka_message_headers,
    rd_kafka_oauthbearer_set_token,
};
use rdkafka::client::NativeClient;
use rdkafka::message::BorrowedMessage;
use rdkafka::types::RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR;

/// Sets the token for SASL/OAUTHBEARER, and returns whether it is well-formed. The crate's own callback cannot pass extensions.
pub fn set_token(
    client: &NativeClient,
    token: &str,
    expires_at_ms: u64,
    extensions: &BTreeMap<String, String>,
) -> bool {
    let texts = extensions.iter().flat_map(|(name, value)| [name, value]).map(|text| CString::new(text.as_str()));
    let (Ok(token), Ok(texts)) = (CString::new(token), texts.collect::<Result<Vec<_>, _>>()) else { return false };
    let mut pointers: Vec<*const c_char> = texts.iter().map(|text| text.as_ptr()).collect();
    // The error text would quote part of the token, so it is discarded.
    let mut error_text = [0; 256];
    // SAFETY: The client is alive, all strings end with NUL, and both lengths are those of their buffers. The call copies what
    // it keeps.
    let result = unsafe {
        rd_kafka_oauthbearer_set_token(
            client.ptr(),
            token.as_ptr(),
            expires_at_ms as i64,
            c"rollcall".as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            error_text.as_mut_ptr(),
            error_text.len(),
        )
    };
    result == RD_KAFKA_RESP_ERR_NO_ERROR
}

/// Returns the names and values of a record's headers, with a missing value as empty. The crate's own accessor panics
/// on a name that is not UTF-8.
pub fn headers<'a>(message: &'a BorrowedMessage<'_>) -> Vec<(&'a [u8], &'a [u8])> {
    let mut list = ptr::null_mut();
    // SAFETY: The message is alive. It owns the list.
    if unsafe { rd_kafka_message_headers(message.ptr(), &raw mut list) } != RD_KAFKA_RESP_ERR_NO_ERROR {
        return Vec::new();
    }
    let header = |index| {
        let mut name = ptr::null();
        let mut value = ptr::null();
        let mut length = 0;
        // SAFETY: The list lives as long as the message. After a success, `name` ends with NUL, and `value` is null or has
        // `length` bytes. Both belong to the list.
        unsafe {
            let result = rd_kafka_header_get_all(list, index, &raw mut name, &raw mut value, &raw mut length);
            (result == RD_KAFKA_RESP_ERR_NO_ERROR).then(|| {
                let value = if value.is_null() { &[][..] } else { slice::from_raw_parts(value.cast::<u8>(), length) };
                (CStr::from_ptr(name).to_bytes(), value)
            })
        }
    };
    (0..).map_while(header).collect()
}

/// Sends all queued records at once, and blocks until they are delivered or `timeout` has passed. The crate's own
/// `flush` only starts one for an instant, which the library's threads can miss.
pub fn flush(client: &NativeClient, timeout: Duration) {
    // SAFETY: The client is alive.
    unsafe { rd_kafka_flush(client.ptr(), timeout.as_millis() as c_int) };
}

/// The errors of producers for which librdkafka has another name than Kafka's protocol.
const PROTOCOL_NAMES: [(&str, &str); 5] = [
    ("UNKNOWN", "UNKNOWN_SERVER_ERROR"),
    ("INVALID_MSG", "CORRUPT_MESSAGE"),
    ("UNKNOWN_TOPIC_OR_PART", "UNKNOWN_TOPIC_OR_PARTITION"),
    ("NOT_LEADER_FOR_PARTITION", "NOT_LEADER_OR_FOLLOWER"),
    ("MSG_SIZE_TOO_LARGE", "MESSAGE_TOO_LARGE"),
];

/// Describes the error of a broker whose number and text `is_wanted` accepts, with its name in Kafka's protocol.
pub fn describe_error(is_wanted: impl Fn(i32, &str) -> bool) -> Option<String> {
    let mut first = ptr::null();
    let mut count = 0;
    // SAFETY: The call returns a static table of `count` entries.
    let table = unsafe {
        rd_kafka_get_err_descs(&raw mut first, &raw mut count);
        slice::from_raw_parts(first, count)
    };
    table.iter().filter(|entry| !entry.name.is_null() && !entry.desc.is_null()).find_map(|entry| {
        // SAFETY: Both are static strings that end with NUL.
        let [name, text] = [entry.name, entry.desc].map(|text| unsafe { CStr::from_ptr(text) }.to_string_lossy());
        if !is_wanted(entry.code as i32, &text) {
            return None;
        }
        let explanation = text.strip_prefix("Broker: ").or((name == "UNKNOWN").then_some(&*text))?;
        let name = PROTOCOL_NAMES.iter().find(|(own, _)| *own == name).map_or(&*name, |(_, name)| name);
        Some(format!("Kafka answers {name} ({explanation})"))
    })
}
