//! Enhanced authentication: by a method that CONNECT names, in steps of AUTH packets [MQTT 5.0 §4.12].

mod steps;

use bytestring::ByteString;

#[derive(Debug)]
pub(super) struct AuthExchange {
    pub(super) method: ByteString,
    next_sender: NextSender,
}

/// Whose step is next.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextSender {
    Server,
    Client,
    /// The client is known; it may begin again.
    Nobody,
}

impl AuthExchange {
    pub(super) fn new(method: ByteString) -> Self {
        AuthExchange { method, next_sender: NextSender::Server }
    }
}
