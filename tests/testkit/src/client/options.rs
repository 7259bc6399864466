//! A builder for the CONNECT packet of a test client.

use bytes::Bytes;
use bytestring::ByteString;
use rollcall_proto::packet::{Connect, QoS, Version, Will};
use rollcall_proto::properties::{ConnectProperties, WillProperties};

/// The contents of a test client's CONNECT. The default is a clean session without keep alive.
#[derive(Debug, Clone)]
pub struct ClientOptions {
    pub version: Version,
    pub client_id: String,
    pub clean_start: bool,
    /// The keep alive in seconds. 0 disables it.
    pub keep_alive: u16,
    /// The Session Expiry Interval in seconds (MQTT 5.0 only).
    pub session_expiry: Option<u32>,
    pub username: Option<String>,
    pub password: Option<String>,
    /// The will's topic and payload.
    pub will: Option<(String, Vec<u8>)>,
    /// The Will Delay Interval in seconds (MQTT 5.0 only).
    pub will_delay: u32,
}

impl ClientOptions {
    pub fn new(version: Version, client_id: impl Into<String>) -> Self {
        let client_id = client_id.into();
        Self {
            version,
            client_id,
            clean_start: true,
            keep_alive: 0,
            session_expiry: None,
            username: None,
            password: None,
            will: None,
            will_delay: 0,
        }
    }

    pub fn v5(client_id: impl Into<String>) -> Self {
        Self::new(Version::V5, client_id)
    }

    pub fn v311(client_id: impl Into<String>) -> Self {
        Self::new(Version::V311, client_id)
    }

    pub fn v31(client_id: impl Into<String>) -> Self {
        Self::new(Version::V31, client_id)
    }

    /// Requests a session that is resumed if it exists, and that outlives the connection.
    pub fn persistent(mut self) -> Self {
        self.clean_start = false;
        self.session_expiry = (self.version == Version::V5).then_some(3600);
        self
    }

    pub fn keep_alive(mut self, seconds: u16) -> Self {
        self.keep_alive = seconds;
        self
    }

    pub fn username(mut self, name: &str) -> Self {
        self.username = Some(name.to_owned());
        self
    }

    pub fn credentials(mut self, name: &str, password: &str) -> Self {
        self.password = Some(password.to_owned());
        self.username(name)
    }

    pub fn will(mut self, topic: &str, payload: &[u8]) -> Self {
        self.will = Some((topic.to_owned(), payload.to_vec()));
        self
    }

    pub fn will_delay(mut self, seconds: u32) -> Self {
        self.will_delay = seconds;
        self
    }

    /// Builds the CONNECT. Modify the result to set fields for which there is no option.
    pub fn to_packet(&self) -> Connect {
        let will = self.will.as_ref().map(|(topic, payload)| Will {
            topic: ByteString::from(topic.as_str()),
            payload: Bytes::copy_from_slice(payload),
            qos: QoS::AtMostOnce,
            retain: false,
            properties: WillProperties {
                delay_interval: (self.will_delay > 0).then_some(self.will_delay),
                ..WillProperties::default()
            },
        });
        Connect {
            version: self.version,
            is_bridge: false,
            clean_start: self.clean_start,
            keep_alive: self.keep_alive,
            client_id: ByteString::from(self.client_id.as_str()),
            username: self.username.as_deref().map(ByteString::from),
            password: self.password.clone().map(Bytes::from),
            will,
            properties: ConnectProperties { session_expiry: self.session_expiry, ..Default::default() },
        }
    }
}

impl From<&ClientOptions> for Connect {
    fn from(options: &ClientOptions) -> Self {
        options.to_packet()
    }
}
