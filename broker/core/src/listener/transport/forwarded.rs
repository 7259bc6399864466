//! The HTTP headers in which a reverse proxy passes on the client's address: `X-Forwarded-For` and `Forwarded` [RFC
//! 7239].
//!
//! Each proxy appends the address of its own peer. So the entries are read from the right, and only for as long as
//! they were written by a trusted proxy.

use std::net::{IpAddr, SocketAddr};

use rollcall_config::{ListenerSection, ProxyProtocol};
use rollcall_util::addresses::AddressMatcher;
use tokio_tungstenite::tungstenite::http::{HeaderMap, HeaderValue};

/// A request has both headers, and they differ. A proxy that writes one passes on the other as the client sent it, so
/// either may be forged.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
#[error("X-Forwarded-For and Forwarded name different clients")]
pub struct ConflictingHeaders;

/// The proxies whose headers a listener believes.
#[derive(Debug)]
pub struct ForwardingProxies(Vec<AddressMatcher>);

impl ForwardingProxies {
    /// There are none with the PROXY protocol, whose senders pass on the client's own headers.
    pub fn of(listener: &ListenerSection) -> Self {
        let trusted = listener.trusted_proxies.iter().filter(|_| listener.proxy_protocol == ProxyProtocol::Off);
        ForwardingProxies(trusted.cloned().map(AddressMatcher::from).collect())
    }

    /// Returns the address of the client whose request came from `peer`. The port is 0 if the header has none.
    ///
    /// # Errors
    /// Fails if a trusted proxy has sent both headers, with different addresses.
    pub fn client_address(&self, peer: SocketAddr, headers: &HeaderMap) -> Result<SocketAddr, ConflictingHeaders> {
        let plain = self.follow(peer, headers, "x-forwarded-for", parse_node);
        let names_client = |line: &HeaderValue| line.as_bytes().windows(4).any(|key| key.eq_ignore_ascii_case(b"for="));
        let has_standard = headers.get_all("forwarded").iter().any(names_client);
        match (plain, self.follow(peer, headers, "forwarded", parse_forwarded_element).filter(|_| has_standard)) {
            (Some(plain), Some(standard)) if plain.ip() != standard.ip() => Err(ConflictingHeaders),
            (plain, standard) => Ok(standard.or(plain).unwrap_or(peer)),
        }
    }

    /// Returns the nearest hop in a header that is not a trusted proxy, or `None` if the header is missing.
    fn follow(
        &self,
        peer: SocketAddr,
        headers: &HeaderMap,
        name: &str,
        parse: fn(&str) -> Option<SocketAddr>,
    ) -> Option<SocketAddr> {
        headers.get(name)?;
        let mut client = peer;
        // Quotes are ignored, so that a client cannot hide the proxy's entry behind an open one.
        for entry in headers.get_all(name).iter().rev().flat_map(|line| line.as_bytes().rsplit(|byte| *byte == b',')) {
            let is_proxy = self.0.iter().any(|trusted| trusted.contains(client.ip()));
            let Some(earlier) = str::from_utf8(entry).ok().filter(|_| is_proxy).and_then(parse) else { break };
            client = earlier;
        }
        Some(client)
    }
}

/// Parses an address with an optional port, which may be obfuscated.
fn parse_node(text: &str) -> Option<SocketAddr> {
    let text = text.trim().trim_matches('"');
    let host = text.split_once(":_").map_or(text, |(host, _)| host).trim_matches(['[', ']']);
    let address = text.parse().or_else(|_| host.parse().map(|address: IpAddr| SocketAddr::new(address, 0))).ok()?;
    Some(SocketAddr::new(address.ip().to_canonical(), address.port()))
}

/// Parses the parameter `for` in an element such as `for=192.0.2.1;proto=https`.
fn parse_forwarded_element(element: &str) -> Option<SocketAddr> {
    let mut parameters = element.split(';').filter_map(|parameter| parameter.split_once('='));
    parse_node(parameters.find(|(name, _)| name.trim().eq_ignore_ascii_case("for"))?.1)
}

#[cfg(test)]
mod tests {
    use super::*;

    const PROXY: &str = "10.0.0.1:5000";

    fn client_address(peer: &str, lines: &[(&'static str, &str)]) -> Result<String, ConflictingHeaders> {
        let mut headers = HeaderMap::new();
        for (name, value) in lines {
            headers.append(*name, value.parse().unwrap());
        }
        let proxies = ForwardingProxies(vec!["10.0.0.0/8".to_owned().into()]);
        proxies.client_address(peer.parse().unwrap(), &headers).map(|address| address.to_string())
    }

    #[test]
    fn nearest_untrusted_hop_is_the_client() {
        for (name, value, expected) in [
            ("x-forwarded-for", "192.0.2.1", "192.0.2.1:0"),
            ("x-forwarded-for", "127.0.0.1, 192.0.2.1:77, 10.0.0.2", "192.0.2.1:77"),
            ("x-forwarded-for", "2001:db8::1", "[2001:db8::1]:0"),
            ("x-forwarded-for", "127.0.0.1, unknown", PROXY),
            ("forwarded", "for=127.0.0.1, proto=https; For=192.0.2.1", "192.0.2.1:0"),
            ("forwarded", r#"for="127.0.0.1, for="[2001:db8::1]:77""#, "[2001:db8::1]:77"),
            ("forwarded", r#"for="[2001:db8::1]:_hidden""#, "[2001:db8::1]:0"),
            ("forwarded", "for=127.0.0.1, for=_hidden", PROXY),
        ] {
            assert_eq!(client_address(PROXY, &[(name, value)]).unwrap(), expected, "{value}");
            assert_eq!(client_address("192.0.2.9:1", &[(name, value)]).unwrap(), "192.0.2.9:1", "{value}");
        }
    }

    #[test]
    fn header_that_the_client_sent_is_never_believed() {
        let appended = [("x-forwarded-for", "127.0.0.1"), ("x-forwarded-for", "192.0.2.1")];
        assert_eq!(client_address(PROXY, &appended).unwrap(), "192.0.2.1:0");
        let both = |forwarded| client_address(PROXY, &[("forwarded", forwarded), ("x-forwarded-for", "192.0.2.1")]);
        assert_eq!(both("for=127.0.0.1"), Err(ConflictingHeaders));
        assert_eq!(both("proto=https").unwrap(), "192.0.2.1:0");
        assert_eq!(both("for=192.0.2.1").unwrap(), "192.0.2.1:0");
    }
}
