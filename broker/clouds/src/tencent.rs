//! The dialect of Tencent Cloud's TDMQ for MQTT: point-to-point messages, and publishing over HTTP.

mod http_publish;

use futures_util::future::BoxFuture;
use rollcall_core::connection::NewConnection;
use rollcall_core::listener::transport::LayeredStream;
use rollcall_core::plugin::{Dialect, HttpHandler};

/// The behaviour of listeners with `dialect = "tencent"`.
pub struct TencentDialect;

impl Dialect for TencentDialect {
    fn http_handler(&self) -> Option<&dyn HttpHandler> {
        Some(self)
    }

    fn direct_recipient_from_topic<'a>(&self, topic: &'a str) -> Option<&'a str> {
        p2p_recipient(topic)
    }
}

impl HttpHandler for TencentDialect {
    fn serve(&self, connection: NewConnection<Box<dyn LayeredStream>>) -> BoxFuture<'static, ()> {
        Box::pin(http_publish::serve(connection))
    }
}

/// Returns the client id in a point-to-point topic, `PREFIX/p2p/CLIENT`: everything after the first `/p2p/`. Both the
/// prefix and the id may contain slashes.
fn p2p_recipient(topic: &str) -> Option<&str> {
    let (first, client_id) = topic.split_once("/p2p/")?;
    (!first.is_empty() && !client_id.is_empty()).then_some(client_id)
}

#[cfg(test)]
mod tests {
    use super::p2p_recipient;

    #[test]
    fn p2p_topic_yields_the_recipient_client_id() {
        for (topic, client_id) in [
            ("home/p2p/VIN-1", Some("VIN-1")),
            ("home/room/p2p/hub/7", Some("hub/7")),
            ("/p2p/VIN-1", None),
            ("home/p2p/", None),
            ("home/p2p", None),
            ("p2p/VIN-1", None),
            ("home/VIN-1", None),
        ] {
            assert_eq!(p2p_recipient(topic), client_id, "{topic}");
        }
    }
}
