//! Bad requests that a server must reject cheaply. The tests of the gateway use them too.

/// A TLS record with a part of a handshake.
fn handshake_record(part: &[u8]) -> Vec<u8> {
    let length = (part.len() as u16).to_be_bytes();
    [&[0x16, 3, 1], &length[..], part].concat()
}

/// The beginning of a ClientHello that claims to have 16 MiB, longer than the server accepts.
pub(crate) fn oversized_handshake() -> Vec<u8> {
    let rest = handshake_record(&[0; 16_000]).repeat(5);
    [handshake_record(&[1, 0xff, 0xff, 0xff]), rest].concat()
}

/// A ClientHello of a client that supports only TLS 1.2.
pub(crate) fn tls12_handshake() -> Vec<u8> {
    // Version, random, no session, one cipher suite, no compression, and one extension: the
    // signature schemes.
    let random = [7; 32];
    let extensions = [0, 8, 0, 13, 0, 4, 0, 2, 4, 3];
    let hello = [&[3, 3][..], &random, &[0, 0, 2, 0xc0, 0x2b, 1, 0], &extensions].concat();
    handshake_record(&[&[1, 0, 0, hello.len() as u8], &hello[..]].concat())
}

/// An HTTP/2 frame.
pub(crate) fn frame(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let length = &(payload.len() as u32).to_be_bytes()[1..];
    [length, &[kind, flags], &stream.to_be_bytes(), payload].concat()
}

/// The HTTP/2 connection preface.
pub(crate) fn preface() -> Vec<u8> {
    [b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n", &frame(4, 0, 0, &[])[..]].concat()
}

/// `POST http:/`, as entries of the HPACK static table (RFC 7541, appendix A).
const REQUEST: [u8; 3] = [0x83, 0x86, 0x84];

/// More requests than a server allows that are cancelled at once (CVE-2023-44487).
pub(crate) fn rapid_resets() -> Vec<u8> {
    let cancel = 8_u32.to_be_bytes();
    let request =
        |n: u32| [frame(1, 4, 2 * n + 1, &REQUEST), frame(3, 0, 2 * n + 1, &cancel)].concat();
    preface().into_iter().chain((0..40_000).flat_map(request)).collect()
}

/// A request whose headers never end (CVE-2024-27316).
pub(crate) fn header_flood() -> Vec<u8> {
    let headers = [frame(1, 0, 1, &REQUEST), frame(9, 0, 1, &[0x90; 16_384]).repeat(50)].concat();
    [preface(), headers].concat()
}
