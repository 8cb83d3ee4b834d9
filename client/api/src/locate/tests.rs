use bytes::Bytes;
use proptest::{
    collection::{btree_map, vec},
    option,
    prelude::*,
    test_runner::RngSeed,
};
use prost::Message as _;

use super::*;
use crate::{
    limits::ITEMS_PER_BATCH_MAX,
    v1::{
        DeviceRef, GatewayName, ItemStatus, LocateRequest, LocateResponse, LocateStreamRequest,
        Read, SessionInfo, locate_response,
    },
};

/// Numbers of every encoded length, and 0.
fn any_number() -> impl Strategy<Value = u64> {
    (any::<u64>(), 0..=64_u32).prop_map(|(number, shift)| number.unbounded_shr(shift))
}

prop_compose! {
    fn any_user()(
        name in vec(any::<u8>(), 1..=64),
        status in prop_oneof![4 => Just(0), 1 => 1..=9],
        devices in btree_map(1..=0xffff_u32, option::of(vec(any_number(), 5)), 0..6),
    ) -> (Bytes, locate_response::Result) {
        let name = Bytes::from(name);
        let mut result = locate_response::Result { status, ..Default::default() };
        if status != 0 {
            return (name, result);
        }
        for (device, numbers) in devices {
            result.devices.push(device);
            result.sessions.extend(numbers.map(|numbers| SessionInfo {
                device: Some(DeviceRef { user: name.clone(), device }),
                gateway_id: numbers[0] as u32,
                incarnation: numbers[1],
                connection_id: numbers[2],
                epoch: numbers[3],
                connected_at_ms: numbers[4],
            }));
        }
        (name, result)
    }
}

prop_compose! {
    fn any_look_up()(
        users in vec(any_user(), 0..6),
        staleness_ms in any_number(),
        names in btree_map(any::<u32>(), ".{0,64}", 0..3),
    ) -> (Vec<Bytes>, LocateResponse) {
        let (users, results) = users.into_iter().unzip();
        let gateways = names.into_iter().map(|(gateway_id, name)| GatewayName { gateway_id, name });
        let gateways = gateways.collect();
        (users, LocateResponse { results, staleness_ms, gateways, ..Default::default() })
    }
}

fn encode_plain(reply: &LocateReply, users: &[Bytes]) -> Vec<u8> {
    let users = users.iter().map(|user| &user[..]).collect();
    BorrowedLocateRequest { users, ..Default::default() }.encode_response(reply)
}

fn unpack(packed: &[u8], users: usize) -> Result<LocateReply, MalformedLocate> {
    let packed = Bytes::copy_from_slice(packed);
    LocateReply::from_response(LocateResponse { packed, ..Default::default() }, users)
}

proptest! {
    #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..Default::default() })]

    #[test]
    fn both_forms_of_a_reply_give_the_bytes_of_prost((users, response) in any_look_up()) {
        let plain = LocateReply::from_response(response.clone(), users.len())?;
        let packed = LocateReply::from_response(plain.to_packed_response(), users.len())?;
        let request = BorrowedLocateRequest { is_packed: true, ..Default::default() };
        let expected = plain.to_packed_response().encode_to_vec();
        let on_stream = request.encode_response_on_stream(300, &plain);
        prop_assert_eq!(on_stream, encode_on_stream(300, &expected));
        prop_assert_eq!(request.encode_response(&plain), expected);
        for reply in [plain, packed] {
            prop_assert_eq!(encode_plain(&reply, &users), response.encode_to_vec());
            prop_assert_eq!(&reply.to_results(&users), &response.results);
        }
    }

    #[test]
    fn a_packed_reply_of_another_length_is_refused((users, response) in any_look_up()) {
        let packed = LocateReply::from_response(response, users.len())?.to_packed_response().packed;
        for len in 1..packed.len() {
            prop_assert!(unpack(&packed[..len], users.len()).is_err());
        }
        prop_assert!(unpack(&[&packed[..], &[0]].concat(), users.len()).is_err());
        prop_assert!(unpack(&packed, users.len() + 1).is_err());
    }

    #[test]
    fn a_request_has_the_bytes_of_prost(
        id in any_number(),
        users in vec(vec(any::<u8>(), 0..200), 0..6),
        read in 0..3,
    ) {
        let mut encoded = EncodedUsers::default();
        for user in &users {
            encoded.push(user);
        }
        let encoded = encode_on_stream(id, &encoded.into_request(Read::try_from(read)?));
        let users = users.into_iter().map(Bytes::from).collect();
        let request = Some(LocateRequest { users, read, packed: true });
        prop_assert_eq!(encoded, LocateStreamRequest { id, request }.encode_to_vec());
    }

    /// Covers fields that repeat, are unknown, have the wrong type or are cut off.
    #[test]
    fn any_request_is_read_as_prost_reads_it(fields in vec(
        prop_oneof![
            8 => (1..5_u8, 0..4_u8).prop_map(|(field, number)| vec![field << 3, number]),
            8 => any::<u8>().prop_map(|name| vec![0x0a, 1, name]),
            1 => vec(0..48_u8, 1..6),
        ],
        0..6,
    )) {
        let encoded = encode_on_stream(7, &fields.concat()).repeat(2);
        let own = BorrowedLocateRequest::decode_on_stream(&encoded);
        let expected = LocateStreamRequest::decode(&encoded[..]);
        prop_assert_eq!(own.is_ok(), expected.is_ok());
        if let (Ok((id, own)), Ok(expected)) = (own, expected) {
            let request = expected.request.unwrap();
            prop_assert_eq!((id, own.read, own.is_packed), (7, request.read(), request.packed));
            prop_assert_eq!(own.users, request.users);
        }
    }
}

#[test]
fn the_packed_reply_has_the_bytes_of_its_table() {
    let session = LocatedSession {
        gateway_id: 3,
        incarnation: 4,
        connection_id: 5,
        epoch: 6,
        connected_at_ms: 7,
    };
    let mut reply = LocateReply::with_status(ItemStatus::Unavailable, 2);
    reply.set_devices(1, [LocatedDevice { number: 0x0102, session: Some(session) }]);
    reply.add_gateway(3, "eu");
    let golden: [&[u8]; 7] = [
        &[2, 0, 0, 0],
        &[8, 0, 0, 0],
        &[0, 0, 1, 0],
        &[2, 1, 1, 0, 3, 0, 0, 0],
        &[4_u64, 5, 6, 7].map(u64::to_le_bytes).concat(),
        &[1, 0, 0, 0],
        &[3, 0, 0, 0, 2, 0, b'e', b'u'],
    ];
    assert_eq!(reply.to_packed_response().packed, golden.concat());
    assert_eq!(unpack(&golden.concat(), 2).unwrap().user(1).gateway_name(&session), Some("eu"));
}

#[test]
fn an_unknown_status_does_not_pass_for_offline() {
    let reply = unpack(&[1, 0, 0, 0, 99, 0, 0, 0, 0, 0, 0, 0], 1).unwrap();
    assert_eq!(reply.user(0).status(), ItemStatus::Unavailable);
}

#[test]
fn users_beyond_the_limit_are_counted_and_take_no_memory() {
    let encoded = [0x0a, 0].repeat(5_000);
    let request = BorrowedLocateRequest::decode(&encoded).unwrap();
    assert_eq!(request.users.len(), ITEMS_PER_BATCH_MAX);
    let refusal = LocateResponse::decode(&request.encode_refusal(ItemStatus::Invalid)[..]).unwrap();
    assert_eq!(refusal.results.len(), 5_000);
    assert_eq!(refusal.results[4_999].status(), ItemStatus::Invalid);
}
