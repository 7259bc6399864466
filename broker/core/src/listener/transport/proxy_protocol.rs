//! Parser for the PROXY protocol header, in which a load balancer passes on the client's address and the name in its
//! certificate at the start of a connection.
//!
//! See HAProxy's specification "The PROXY protocol, versions 1 & 2".

use std::io;
use std::net::{IpAddr, SocketAddr};

use rollcall_config::ProxyProtocol;
use rollcall_util::net::canonical_address;
use tokio::io::{AsyncRead, AsyncReadExt as _};

/// The maximum length of a version 1 header, including its CRLF.
const MAX_V1_HEADER_BYTES: usize = 107;
const SIGNATURE_V2: [u8; 12] = *b"\r\n\r\n\0\r\nQUIT\n";
/// The length of the part of a version 2 header that precedes the addresses.
const V2_FIXED_HEADER_BYTES: usize = 16;
/// The maximum accepted length of the addresses and TLV fields in a version 2 header.
const MAX_V2_BODY_BYTES: usize = 2_048;

/// Why a PROXY header could not be read.
#[derive(Debug, thiserror::Error)]
pub enum ProxyHeaderError {
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("missing PROXY header, or its version is not enabled")]
    MissingHeader,
    #[error("invalid PROXY header signature")]
    InvalidSignature,
    #[error("PROXY header is longer than {max_bytes} bytes")]
    TooLong { max_bytes: usize },
    #[error("PROXY header is not valid UTF-8")]
    InvalidUtf8,
    #[error("PROXY header does not have six fields")]
    InvalidFieldCount,
    #[error("invalid address or port in PROXY header")]
    InvalidAddress,
    #[error("truncated addresses in PROXY header")]
    TruncatedAddresses,
    #[error("unsupported version or command {0:#04x} in PROXY header")]
    UnsupportedCommand(u8),
}

/// What a proxy says about its client.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct ProxyHeader {
    /// `None` if the connection is the proxy's own, or the proxy does not know the address.
    pub source: Option<SocketAddr>,
    /// The common name in the client's certificate, if the proxy has verified one.
    pub common_name: Option<String>,
}

/// Reads the header, and no byte beyond it.
///
/// # Errors
/// Returns an error if the header is missing, malformed or of a version that is not enabled.
pub async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    version: ProxyProtocol,
) -> Result<ProxyHeader, ProxyHeaderError> {
    let first = stream.read_u8().await?;
    match (first, version) {
        (b'P', ProxyProtocol::V1 | ProxyProtocol::Any) => read_v1(stream, first).await,
        (b'\r', ProxyProtocol::V2 | ProxyProtocol::Any) => read_v2(stream, first).await,
        _ => Err(ProxyHeaderError::MissingHeader),
    }
}

async fn read_v1(stream: &mut (impl AsyncRead + Unpin), first: u8) -> Result<ProxyHeader, ProxyHeaderError> {
    let mut line = vec![first];
    // Read byte by byte, because everything after the line belongs to the client's stream.
    while !line.ends_with(b"\r\n") {
        if line.len() >= MAX_V1_HEADER_BYTES {
            return Err(ProxyHeaderError::TooLong { max_bytes: MAX_V1_HEADER_BYTES });
        }
        line.push(stream.read_u8().await?);
    }
    let line = std::str::from_utf8(&line[..line.len() - 2]).map_err(|_| ProxyHeaderError::InvalidUtf8)?;
    Ok(ProxyHeader { source: parse_v1(line)?.map(canonical_address), common_name: None })
}

async fn read_v2(stream: &mut (impl AsyncRead + Unpin), first: u8) -> Result<ProxyHeader, ProxyHeaderError> {
    let mut head = [first; V2_FIXED_HEADER_BYTES];
    stream.read_exact(&mut head[1..]).await?;
    if head[..SIGNATURE_V2.len()] != SIGNATURE_V2 {
        return Err(ProxyHeaderError::InvalidSignature);
    }
    let length = usize::from(u16::from_be_bytes([head[14], head[15]]));
    if length > MAX_V2_BODY_BYTES {
        return Err(ProxyHeaderError::TooLong { max_bytes: V2_FIXED_HEADER_BYTES + MAX_V2_BODY_BYTES });
    }
    let mut rest = vec![0; length];
    stream.read_exact(&mut rest).await?;
    parse_v2(head[12], head[13], &rest)
}

/// Parses a version 1 line without its CRLF: `PROXY TCP4 source destination source-port destination-port`.
fn parse_v1(line: &str) -> Result<Option<SocketAddr>, ProxyHeaderError> {
    let mut words = line.split(' ');
    if words.next() != Some("PROXY") {
        return Err(ProxyHeaderError::InvalidSignature);
    }
    let family = words.next();
    if family == Some("UNKNOWN") {
        return Ok(None);
    }
    let (Some(source), Some(destination), Some(port), Some(destination_port), None) =
        (words.next(), words.next(), words.next(), words.next(), words.next())
    else {
        return Err(ProxyHeaderError::InvalidFieldCount);
    };
    let address = |text: &str| -> Option<IpAddr> {
        match family {
            Some("TCP4") => text.parse().map(IpAddr::V4).ok(),
            Some("TCP6") => text.parse().map(IpAddr::V6).ok(),
            _ => None,
        }
    };
    match (address(source), address(destination), port.parse(), destination_port.parse::<u16>()) {
        (Some(source), Some(_), Ok(port), Ok(_)) => Ok(Some(SocketAddr::new(source, port))),
        _ => Err(ProxyHeaderError::InvalidAddress),
    }
}

/// Parses the fields of a version 2 header that follow its signature.
fn parse_v2(version_and_command: u8, family: u8, rest: &[u8]) -> Result<ProxyHeader, ProxyHeaderError> {
    const LOCAL_COMMAND: u8 = 0x20;
    const PROXY_COMMAND: u8 = 0x21;
    const UNSPECIFIED: u8 = 0x00;
    const TCP_OVER_IPV4: u8 = 0x11;
    const TCP_OVER_IPV6: u8 = 0x21;
    let (source, fields) = match (version_and_command, family) {
        (PROXY_COMMAND, TCP_OVER_IPV4) => split_addresses::<4>(rest).ok_or(ProxyHeaderError::TruncatedAddresses)?,
        (PROXY_COMMAND, TCP_OVER_IPV6) => split_addresses::<16>(rest).ok_or(ProxyHeaderError::TruncatedAddresses)?,
        (PROXY_COMMAND, UNSPECIFIED) => (None, rest),
        // MQTT clients use no other address family.
        (PROXY_COMMAND | LOCAL_COMMAND, _) => return Ok(ProxyHeader::default()),
        (_, _) => return Err(ProxyHeaderError::UnsupportedCommand(version_and_command)),
    };
    Ok(ProxyHeader { source: source.map(canonical_address), common_name: verified_common_name(fields) })
}

/// Reads the source address, the destination address and their ports. Returns the source, and what follows.
fn split_addresses<const N: usize>(bytes: &[u8]) -> Option<(Option<SocketAddr>, &[u8])>
where
    IpAddr: From<[u8; N]>,
{
    let (source, rest) = bytes.split_first_chunk::<N>()?;
    let (source_port, rest) = rest.get(N..)?.split_first_chunk()?;
    Some((Some(SocketAddr::new((*source).into(), u16::from_be_bytes(*source_port))), rest.get(2..)?))
}

/// Returns the common name in the TLS field, if the client has presented a certificate and the proxy has verified it.
fn verified_common_name(fields: &[u8]) -> Option<String> {
    const TLS_FIELD: u8 = 0x20;
    const COMMON_NAME_FIELD: u8 = 0x22;
    /// A certificate was presented on this connection, or earlier in its TLS session.
    const CERTIFICATE_FLAGS: u8 = 0x02 | 0x04;
    let (flags, rest) = find_field(fields, TLS_FIELD)?.split_first()?;
    let (verification_error, subfields) = rest.split_first_chunk::<4>()?;
    if flags & CERTIFICATE_FLAGS == 0 || *verification_error != [0; 4] {
        return None;
    }
    str::from_utf8(find_field(subfields, COMMON_NAME_FIELD)?).ok().map(str::to_owned)
}

/// Returns the value of the first type-length-value field of a type.
fn find_field(mut fields: &[u8], wanted: u8) -> Option<&[u8]> {
    loop {
        let ([kind, high, low], rest) = fields.split_first_chunk()?;
        let (value, rest) = rest.split_at_checked(u16::from_be_bytes([*high, *low]).into())?;
        if *kind == wanted {
            return Some(value);
        }
        fields = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn some_address(text: &str) -> Option<SocketAddr> {
        Some(text.parse().unwrap())
    }

    /// Returns the parsed header and the number of bytes left unread.
    async fn read_header(
        mut bytes: &[u8],
        version: ProxyProtocol,
    ) -> (Result<Option<SocketAddr>, ProxyHeaderError>, usize) {
        let read = read(&mut bytes, version).await;
        (read.map(|header| header.source), bytes.len())
    }

    fn v2_header(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        [&SIGNATURE_V2[..], &[command, family], &(rest.len() as u16).to_be_bytes(), rest].concat()
    }

    const IPV4_ADDRESSES: [u8; 12] = [192, 0, 2, 1, 192, 0, 2, 2, 0x12, 0x34, 0x07, 0x5B];

    #[tokio::test]
    async fn v1_header_yields_source_and_leaves_following_bytes() {
        let line = b"PROXY TCP4 192.0.2.1 192.0.2.2 4660 1883\r\n\x10\x00";
        for version in [ProxyProtocol::V1, ProxyProtocol::Any] {
            let (read, left) = read_header(line, version).await;
            assert_eq!((read.unwrap(), left), (some_address("192.0.2.1:4660"), 2));
        }
        assert!(read_header(line, ProxyProtocol::V2).await.0.is_err());
        let ipv6 = b"PROXY TCP6 2001:db8::1 2001:db8::2 1 2\r\n";
        assert_eq!(read_header(ipv6, ProxyProtocol::V1).await.0.unwrap(), some_address("[2001:db8::1]:1"));
        assert_eq!(read_header(b"PROXY UNKNOWN whatever\r\n", ProxyProtocol::V1).await.0.unwrap(), None);
    }

    #[tokio::test]
    async fn v2_header_yields_source_and_skips_tlvs() {
        let (read, left) =
            read_header(&[&v2_header(0x21, 0x11, &IPV4_ADDRESSES), &b"\x10"[..]].concat(), ProxyProtocol::V2).await;
        assert_eq!((read.unwrap(), left), (some_address("192.0.2.1:4660"), 1));
        let fields = [&IPV4_ADDRESSES[..], &[0x04, 0, 2, 0, 0]].concat();
        let (read, left) = read_header(&v2_header(0x21, 0x11, &fields), ProxyProtocol::Any).await;
        assert_eq!((read.unwrap(), left), (some_address("192.0.2.1:4660"), 0));
        let ipv6 = [&[0x20, 1, 0x0D, 0xB8][..], &[0; 11], &[1], &[0; 16], &[0, 7, 0, 8]].concat();
        assert_eq!(
            read_header(&v2_header(0x21, 0x21, &ipv6), ProxyProtocol::V2).await.0.unwrap(),
            some_address("[2001:db8::1]:7")
        );
        assert_eq!(read_header(&v2_header(0x20, 0, &[]), ProxyProtocol::V2).await.0.unwrap(), None, "LOCAL command");
        assert_eq!(
            read_header(&v2_header(0x21, 0x31, &[0; 216]), ProxyProtocol::V2).await.0.unwrap(),
            None,
            "a UNIX socket"
        );
    }

    #[tokio::test]
    async fn ipv4_mapped_source_becomes_ipv4() {
        let v1 = b"PROXY TCP6 ::ffff:192.0.2.1 ::ffff:192.0.2.2 7 8\r\n".to_vec();
        let addresses = [&[0; 10][..], &[0xFF, 0xFF, 192, 0, 2, 1], &[0; 16], &[0, 7, 0, 8]].concat();
        for header in [v1, v2_header(0x21, 0x21, &addresses)] {
            assert_eq!(read_header(&header, ProxyProtocol::Any).await.0.unwrap(), some_address("192.0.2.1:7"));
        }
    }

    #[test]
    fn common_name_counts_only_if_a_certificate_was_verified() {
        let common_name = |flags: u8, verification_error: u8, length: u8| {
            let tls =
                [&[0x20, 0, 16, flags, 0, 0, 0, verification_error, 0x21, 0, 1, b'3', 0x22, 0, length], &b"pump"[..]];
            let fields = [&IPV4_ADDRESSES[..], &[0x04, 0, 1, 0], &tls.concat()].concat();
            parse_v2(0x21, 0x11, &fields).unwrap().common_name
        };
        assert_eq!([common_name(0x07, 0, 4), common_name(0x05, 0, 4)], [Some("pump".into()), Some("pump".into())]);
        assert_eq!(common_name(0x01, 0, 4), None, "no certificate");
        assert_eq!(common_name(0x07, 18, 4), None, "self-signed");
        assert_eq!(common_name(0x07, 0, 5), None, "truncated");
    }

    #[tokio::test]
    async fn malformed_or_truncated_header_is_rejected() {
        let long = [b"PROXY TCP4 ".to_vec(), vec![b'1'; 200]].concat();
        let truncated = v2_header(0x21, 0x11, &IPV4_ADDRESSES[..11]);
        let other_version = v2_header(0x31, 0x11, &IPV4_ADDRESSES);
        let too_long = [&SIGNATURE_V2[..], &[0x21, 0x11, 0xFF, 0xFF]].concat();
        let connect = b"\x10\x0C\x00\x04MQTT".to_vec();
        let invalid: [&[u8]; 9] = [
            &long,
            &truncated,
            &other_version,
            &too_long,
            &connect,
            b"PROXY TCP4 192.0.2.1 192.0.2.2 4660\r\n",
            b"PROXY TCP4 2001:db8::1 192.0.2.2 1 2\r\n",
            b"PROXY TCP4 192.0.2.1 192.0.2.2 70000 1\r\n",
            b"PROXY UDP4 192.0.2.1 192.0.2.2 1 2\r\n",
        ];
        for bytes in invalid {
            assert!(read_header(bytes, ProxyProtocol::Any).await.0.is_err(), "{bytes:?}");
        }
        for whole in [&v2_header(0x21, 0x11, &IPV4_ADDRESSES)[..], b"PROXY TCP4 192.0.2.1 192.0.2.2 4660 1883\r\n"] {
            for length in 0..whole.len() {
                assert!(read_header(&whole[..length], ProxyProtocol::Any).await.0.is_err(), "{length} bytes");
            }
        }
    }
}
