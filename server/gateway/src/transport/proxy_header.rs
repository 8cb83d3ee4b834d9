//! The header of the PROXY protocol, versions 1 and 2, in which a proxy passes on its client's
//! address. Follows <https://www.haproxy.org/download/3.0/doc/proxy-protocol.txt>.

use std::{
    io,
    net::{IpAddr, Ipv4Addr, Ipv6Addr},
    str::FromStr,
};

use tokio::{io::AsyncReadExt as _, net::TcpStream};

const TEXT_SIGNATURE: &[u8] = b"PROXY ";
const BINARY_SIGNATURE: &[u8] = b"\r\n\r\n\0\r\nQUIT\n";

/// Bytes of the longest header of version 1.
const TEXT_BYTES_MAX: usize = 107;
/// Number of bytes read at a time. Proxies keep their headers below this size, so that a header
/// fits into any TCP segment.
const CHUNK_BYTES: usize = 536;

/// A complete header.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct ProxyHeader {
    /// The address of the client. `None` if the proxy does not know the address, or connects on its
    /// own behalf, as in a health check.
    pub(crate) client: Option<IpAddr>,
}

impl ProxyHeader {
    const WITHOUT_CLIENT: Self = Self { client: None };

    fn with_client(client: impl Into<IpAddr>) -> Self {
        Self { client: Some(client.into().to_canonical()) }
    }
}

/// The result of parsing the first bytes of a connection.
#[derive(Debug, PartialEq, Eq)]
enum ConnectionStart {
    Header {
        header: ProxyHeader,
        length: usize,
    },
    PartOfHeader,
    /// Another protocol, or an invalid header.
    Other,
}

/// Reads the header at the start of `stream`, and nothing after it. Returns `None` if there is no
/// valid header.
pub(crate) async fn read_proxy_header(stream: &mut TcpStream) -> io::Result<Option<ProxyHeader>> {
    let mut read = Vec::new();
    let mut chunk = [0; CHUNK_BYTES];
    loop {
        let start = read.len();
        let received = stream.peek(&mut chunk).await?;
        read.extend_from_slice(&chunk[..received]);
        let (header, length) = match ConnectionStart::parse(&read) {
            ConnectionStart::Header { header, length } => (Some(header), length),
            ConnectionStart::PartOfHeader if received > 0 => (None, read.len()),
            ConnectionStart::PartOfHeader => return Err(io::ErrorKind::UnexpectedEof.into()),
            ConnectionStart::Other => return Ok(None),
        };
        stream.read_exact(&mut chunk[..length - start]).await?;
        if header.is_some() {
            return Ok(header);
        }
    }
}

impl ConnectionStart {
    fn parse(bytes: &[u8]) -> Self {
        if let Some(rest) = bytes.strip_prefix(BINARY_SIGNATURE) {
            Self::parse_binary(rest)
        } else if bytes.starts_with(TEXT_SIGNATURE) {
            Self::parse_text(&bytes[..bytes.len().min(TEXT_BYTES_MAX)])
        } else if TEXT_SIGNATURE.starts_with(bytes) || BINARY_SIGNATURE.starts_with(bytes) {
            Self::PartOfHeader
        } else {
            Self::Other
        }
    }

    /// Parses a version 1 header: `PROXY TCP4 <source> <destination> <source port> <destination
    /// port>\r\n`
    fn parse_text(bytes: &[u8]) -> Self {
        let Some(end) = bytes.windows(2).position(|pair| pair == b"\r\n") else {
            return if bytes.len() < TEXT_BYTES_MAX { Self::PartOfHeader } else { Self::Other };
        };
        let line = String::from_utf8_lossy(&bytes[TEXT_SIGNATURE.len()..end]);
        let fields: Vec<&str> = line.split(' ').collect();
        let header = match fields[..] {
            ["UNKNOWN", ..] => Some(ProxyHeader::WITHOUT_CLIENT),
            ["TCP4", from, to, ref ports @ ..] => parse_fields::<Ipv4Addr>(from, to, ports),
            ["TCP6", from, to, ref ports @ ..] => parse_fields::<Ipv6Addr>(from, to, ports),
            _ => None,
        };
        Self::from_header(header, end + 2)
    }

    /// Parses a version 2 header. `bytes` start after the signature: version and command (1 byte),
    /// address family and protocol (1 byte), and the length of the rest (2 bytes). The rest holds
    /// the source (client) address, the destination address and extensions.
    fn parse_binary(bytes: &[u8]) -> Self {
        let Some((&[command, family, high, low], rest)) = bytes.split_first_chunk() else {
            return Self::PartOfHeader;
        };
        let length = usize::from(u16::from_be_bytes([high, low]));
        let Some(addresses) = rest.get(..length) else { return Self::PartOfHeader };
        let header = match (command, family) {
            // The command is LOCAL, so the addresses have no meaning.
            (0x20, _) => Some(ProxyHeader::WITHOUT_CLIENT),
            (0x21, 0x11 | 0x12) if length >= 12 => {
                addresses.first_chunk::<4>().map(|source| ProxyHeader::with_client(*source))
            }
            (0x21, 0x21 | 0x22) if length >= 36 => {
                addresses.first_chunk::<16>().map(|source| ProxyHeader::with_client(*source))
            }
            // Unix sockets, and families or protocols that the proxy does not know.
            (0x21, 0x00..=0x02 | 0x10 | 0x20 | 0x30..=0x32) => Some(ProxyHeader::WITHOUT_CLIENT),
            _ => None,
        };
        Self::from_header(header, BINARY_SIGNATURE.len() + 4 + length)
    }

    fn from_header(header: Option<ProxyHeader>, length: usize) -> Self {
        header.map_or(Self::Other, |header| Self::Header { header, length })
    }
}

/// Parses the addresses and ports of a version 1 header. Returns `None` unless each field has
/// exactly the specified format.
fn parse_fields<A: FromStr + Into<IpAddr>>(
    source: &str,
    destination: &str,
    ports: &[&str],
) -> Option<ProxyHeader> {
    let is_port = |port: &&str| port.parse().is_ok_and(|it: u16| it.to_string() == **port);
    let is_valid =
        destination.parse::<A>().is_ok() && ports.len() == 2 && ports.iter().all(is_port);
    if !is_valid {
        return None;
    }
    source.parse::<A>().ok().map(ProxyHeader::with_client)
}

#[cfg(test)]
mod tests {
    use tokio::{io::AsyncWriteExt as _, net::TcpListener};

    use super::*;

    fn binary_header(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        [BINARY_SIGNATURE, &[command, family], &length, rest].concat()
    }

    /// Parses a header, which must be complete, and returns its client address.
    fn parse_client_address(bytes: &[u8]) -> Option<String> {
        for length in 0..bytes.len() {
            assert_eq!(
                ConnectionStart::parse(&bytes[..length]),
                ConnectionStart::PartOfHeader,
                "{length} of {bytes:?}"
            );
        }
        match ConnectionStart::parse(bytes) {
            ConnectionStart::Header { header, length } if length == bytes.len() => {
                header.client.map(|address| address.to_string())
            }
            other => panic!("{other:?} for {bytes:?}"),
        }
    }

    #[test]
    fn both_versions_name_the_client() {
        let v4 = b"PROXY TCP4 203.0.113.7 10.0.0.1 56324 443\r\n";
        assert_eq!(parse_client_address(v4).unwrap(), "203.0.113.7");
        let v6 = b"PROXY TCP6 2001:db8::7 2001:db8::1 56324 443\r\n";
        assert_eq!(parse_client_address(v6).unwrap(), "2001:db8::7");
        let addresses = [203, 0, 113, 7, 10, 0, 0, 1, 220, 4, 1, 187];
        assert_eq!(
            parse_client_address(&binary_header(0x21, 0x11, &addresses)).unwrap(),
            "203.0.113.7"
        );
        // An extension of type NOOP follows the addresses.
        let extended = [&addresses[..], &[4, 0, 2, 0, 0]].concat();
        assert_eq!(
            parse_client_address(&binary_header(0x21, 0x11, &extended)).unwrap(),
            "203.0.113.7"
        );
        let mapped = [&[0; 10][..], &[255, 255, 203, 0, 113, 7], &[0; 20]].concat();
        assert_eq!(
            parse_client_address(&binary_header(0x21, 0x21, &mapped)).unwrap(),
            "203.0.113.7"
        );
    }

    #[test]
    fn a_proxy_may_speak_for_itself_or_not_know_its_client() {
        let longest = format!("PROXY UNKNOWN {0} {0} 65535 65535\r\n", ["ffff"; 8].join(":"));
        assert_eq!(longest.len(), TEXT_BYTES_MAX);
        assert_eq!(parse_client_address(longest.as_bytes()), None);
        assert_eq!(parse_client_address(b"PROXY UNKNOWN\r\n"), None);
        assert_eq!(parse_client_address(&binary_header(0x20, 0x00, &[])), None);
        assert_eq!(
            parse_client_address(&binary_header(0x20, 0x11, &[])),
            None,
            "LOCAL ignores the family"
        );
        assert_eq!(parse_client_address(&binary_header(0x21, 0x31, &[0; 216])), None);
    }

    #[test]
    fn invalid_headers_and_other_protocols_are_recognised() {
        let no_end = format!("PROXY UNKNOWN {}", "x".repeat(200));
        for other in [
            b"PROXY TCP4 203.0.113.7 10.0.0.1 56324\r\n".to_vec(),
            b"PROXY TCP4 203.0.113.07 10.0.0.1 56324 443\r\n".to_vec(),
            b"PROXY TCP4 203.0.113.7 10.0.0.1 +1 443\r\n".to_vec(),
            b"PROXY TCP4 2001:db8::7 2001:db8::1 1 2\r\n".to_vec(),
            b"PROXY UDP4 203.0.113.7 10.0.0.1 1 2\r\n".to_vec(),
            no_end.into_bytes(),
            binary_header(0x31, 0x11, &[0; 12]),
            binary_header(0x22, 0x11, &[0; 12]),
            binary_header(0x21, 0x41, &[0; 12]),
            binary_header(0x21, 0x11, &[0; 11]),
            b"GET / HTTP/1.1\r\n".to_vec(),
            b"PUT".to_vec(),
            b"\r\n\r\nx".to_vec(),
            vec![22, 3, 1],
        ] {
            assert_eq!(ConnectionStart::parse(&other), ConnectionStart::Other, "{other:?}");
        }
    }

    #[tokio::test]
    async fn a_header_in_pieces_is_read_and_nothing_after_it() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let mut proxy = TcpStream::connect(listener.local_addr().unwrap()).await.unwrap();
        let (mut stream, _) = listener.accept().await.unwrap();
        let long = binary_header(0x21, 0x11, &[7; 3 * CHUNK_BYTES]);
        let (first, second) = long.split_at(3);
        proxy.write_all(first).await.unwrap();
        let reading = async { read_proxy_header(&mut stream).await.unwrap().unwrap().client };
        let writing = async {
            tokio::task::yield_now().await;
            proxy.write_all(&[second, b"hello"].concat()).await.unwrap();
        };
        let (client, ()) = tokio::join!(reading, writing);
        assert_eq!(client, Some([7, 7, 7, 7].into()));
        assert_eq!(read_proxy_header(&mut stream).await.unwrap(), None);
        let mut rest = [0; 5];
        stream.read_exact(&mut rest).await.unwrap();
        assert_eq!(&rest, b"hello");
    }
}
