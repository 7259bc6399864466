//! The state of enhanced authentication, a challenge-response exchange in AUTH packets [MQTT 5.0 §4.12].

mod steps;

use bytestring::ByteString;

/// The method of a connection's enhanced authentication, and whose packet is next.
#[derive(Debug)]
pub(super) struct AuthExchange {
    pub(super) method: ByteString,
    next_sender: NextSender,
}

/// The side that must send the next packet of the exchange.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum NextSender {
    Server,
    Client,
    /// The exchange is complete. The client may start a re-authentication.
    Nobody,
}

impl AuthExchange {
    pub(super) fn new(method: ByteString) -> Self {
        AuthExchange { method, next_sender: NextSender::Server }
    }
}
