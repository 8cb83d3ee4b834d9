//! A packed reply is refused, or each of its users gets exactly the bytes at its own position.

use bytes::Bytes;
use switchboard_api::{
    locate::{LocateReply, LocatedDevice, LocatedSession},
    v1::{ItemStatus, LocateResponse},
};

use crate::SeedInput;

/// The first byte of `data` is the number of users in the request, and the rest is the reply.
pub fn run(data: &[u8]) {
    let [users, packed @ ..] = data else { return };
    // An empty field stands for the plain reply.
    if packed.is_empty() {
        return;
    }
    let users = usize::from(*users);
    let response = LocateResponse { packed: Bytes::copy_from_slice(packed), ..Default::default() };
    let Ok(reply) = LocateReply::from_response(response, users) else { return };
    assert_eq!(reply.users().len(), users);
    assert_eq!(reply.to_packed_response().packed, packed);
    for user in reply.users() {
        for (_, session) in user.sessions() {
            assert_eq!(user.status(), ItemStatus::Ok);
            assert!(user.gateway_name(&session).unwrap_or_default().len() < packed.len());
        }
    }
}

/// A reply with a refused user, and with one who has two devices.
#[must_use]
pub fn seeds() -> Vec<SeedInput> {
    let session = LocatedSession { gateway_id: 3, ..LocatedSession::default() };
    let online = LocatedDevice { number: 1, session: Some(session) };
    let offline = LocatedDevice { number: 2, session: None };
    let mut reply = LocateReply::with_status(ItemStatus::Unavailable, 2);
    reply.set_devices(1, [online, offline]);
    reply.add_gateway(3, "zürich");
    reply.add_gateway(4, "");
    vec![("reply", [&[2], &reply.to_packed_response().packed[..]].concat())]
}
