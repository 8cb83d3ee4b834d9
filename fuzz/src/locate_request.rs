//! The node's reader of look-ups agrees with prost on any bytes.

use prost::Message as _;
use switchboard_api::{
    locate::BorrowedLocateRequest,
    v1::{LocateRequest, LocateStreamRequest, Read},
};

use crate::SeedInput;

/// Reads `data` as a request on a stream.
pub fn run(data: &[u8]) {
    let own = BorrowedLocateRequest::decode_on_stream(data);
    let expected = match LocateStreamRequest::decode(data) {
        Ok(expected) => expected,
        // The node skips unknown groups that are nested one level deeper than prost allows.
        Err(error) if error.to_string().contains("recursion limit") => return,
        Err(error) => return assert!(own.is_err(), "prost says: {error}"),
    };
    let (id, own) = own.expect("prost reads this request");
    let request = expected.request.unwrap_or_default();
    assert_eq!(id, expected.id);
    assert_eq!(own.read, request.read());
    assert_eq!(own.is_packed, request.packed);
    assert_eq!(own.user_count, request.users.len());
    assert_eq!(own.users, request.users[..own.users.len()]);
}

/// One request with every field.
#[must_use]
pub fn seeds() -> Vec<SeedInput> {
    let users = vec!["alice".into(), "".into(), vec![b'x'; 200].into()];
    let request = Some(LocateRequest { users, read: Read::Lease.into(), packed: true });
    vec![("request", LocateStreamRequest { id: 300, request }.encode_to_vec())]
}
