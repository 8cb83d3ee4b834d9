//! Tests the checks of frames and requests.

use bytes::Bytes;

use super::*;
use crate::{
    NO_PUSH_TOKEN,
    device::v1 as frames,
    v1::{DeviceKeys, PublishKeysRequest, RemoveDeviceRequest, enqueue_request, route_request},
};

fn device_ref(user: &[u8], device: u32) -> Option<DeviceRef> {
    Some(DeviceRef { user: Bytes::copy_from_slice(user), device })
}

fn valid_item() -> enqueue_request::Item {
    enqueue_request::Item {
        to: device_ref(b"bob", 0),
        from: device_ref(b"alice", 1),
        message_id: Bytes::from_static(&[7; 16]),
        body: Bytes::from_static(b"hello"),
        ..enqueue_request::Item::default()
    }
}

#[test]
fn a_valid_item_passes() {
    assert_eq!(enqueue_item(&valid_item()), Ok(()));
    let largest = Bytes::from(vec![0; limits::BODY_BYTES_MAX]);
    assert_eq!(enqueue_item(&enqueue_request::Item { body: largest, ..valid_item() }), Ok(()));
}

#[test]
fn each_error_has_its_status() {
    let cases = [
        (enqueue_request::Item { to: None, ..valid_item() }, ItemStatus::Invalid),
        (enqueue_request::Item { to: device_ref(b"", 1), ..valid_item() }, ItemStatus::Invalid),
        (
            enqueue_request::Item { to: device_ref(&[b'x'; 65], 1), ..valid_item() },
            ItemStatus::Invalid,
        ),
        (
            enqueue_request::Item { to: device_ref(b"bob", 65_536), ..valid_item() },
            ItemStatus::Invalid,
        ),
        (
            enqueue_request::Item { from: device_ref(b"alice", 0), ..valid_item() },
            ItemStatus::Invalid,
        ),
        (enqueue_request::Item { kind: 2, ..valid_item() }, ItemStatus::Invalid),
        (
            enqueue_request::Item { message_id: Bytes::from_static(&[7; 15]), ..valid_item() },
            ItemStatus::Invalid,
        ),
        (
            enqueue_request::Item {
                body: Bytes::from(vec![0; limits::BODY_BYTES_MAX + 1]),
                ..valid_item()
            },
            ItemStatus::TooLarge,
        ),
    ];
    for (invalid, status) in cases {
        let error = enqueue_item(&invalid).unwrap_err();
        assert_eq!(error.status(), status, "{error}");
        assert!(!error.reason().is_empty());
    }
}

#[test]
fn a_message_to_oneself_is_never_taken_for_a_copy() {
    let id = |version: u8| Bytes::from(vec![version << 4; 16]);
    for (to, version, error) in [
        (b"alice", 15, Err(ValidationError::CopyId)),
        (b"alice", 7, Ok(())),
        (b"alice", 4, Ok(())),
        (b"robby", 15, Ok(())),
    ] {
        let sent = frames::Send {
            message_id: id(version),
            to_user: Bytes::copy_from_slice(to),
            ..frames::Send::default()
        };
        assert_eq!(send(b"alice", &sent), error);
        let routed = route_request::Send {
            from: device_ref(b"alice", 1),
            to: device_ref(to, 0),
            message_id: id(version),
            ..route_request::Send::default()
        };
        assert_eq!(route_send(&routed), error);
    }
    assert_eq!(ValidationError::CopyId.status(), ItemStatus::Invalid);
}

#[test]
fn device_0_is_valid_as_a_recipient_only() {
    assert!(destination("to", device_ref(b"bob", 0).as_ref()).is_ok());
    assert_eq!(
        device("device", device_ref(b"bob", 0).as_ref()),
        Err(ValidationError::DeviceRange { device: 0 })
    );
    assert!(device("device", device_ref(b"bob", 65_535).as_ref()).is_ok());
}

#[test]
fn a_push_token_is_a_text_of_a_push_service() {
    for valid in ["", "apns:00ff", "{\"endpoint\":\"https://push.example.org/é\"}"] {
        assert_eq!(push_token(valid), Ok(()));
    }
    assert_eq!(push_token(&"t".repeat(limits::PUSH_TOKEN_BYTES_MAX)), Ok(()));
    let error = push_token(&"t".repeat(limits::PUSH_TOKEN_BYTES_MAX + 1)).unwrap_err();
    assert_eq!(error.to_string(), "`push_token` has 4097 bytes: must have 0 to 4096");
    assert!(push_token(NO_PUSH_TOKEN).is_err() && push_token("a\nb").is_err());
}

#[test]
fn an_error_about_keys_or_devices_names_them() {
    let key = Bytes::from(vec![0; limits::KEY_BYTES_MAX]);
    let keys = DeviceKeys { one_time_keys: vec![key.clone(); 64], fallback_key: key };
    let device = device_ref(b"alice", 1);
    let request = PublishKeysRequest { device: device.clone(), keys: Some(keys), ..<_>::default() };
    let error = publish_keys(&request).unwrap_err();
    assert!(error.to_string().starts_with("published keys have "), "{error}");
    assert_eq!(error.status(), ItemStatus::TooLarge);
    let error =
        remove_device(&RemoveDeviceRequest { device, device_list: None, ..Default::default() })
            .unwrap_err();
    assert!(error.to_string().starts_with("`device_list` is missing"), "{error}");
}

#[test]
fn batches_are_bounded() {
    assert_eq!(items(limits::ITEMS_PER_BATCH_MAX), Ok(()));
    let error = items(limits::ITEMS_PER_BATCH_MAX + 1).unwrap_err();
    assert_eq!(error.to_string(), "`items` has 1025 entries: the limit is 1024");
}

#[test]
fn receipts_name_1_to_1024_messages() {
    let mut receipts = route_request::Receipts {
        by: device_ref(b"bob", 1),
        to: device_ref(b"alice", 1),
        ..route_request::Receipts::default()
    };
    assert!(matches!(route_receipts(&receipts), Err(ValidationError::Empty { .. })));
    receipts.message_ids = vec![Bytes::from_static(&[1; 16]); 1_024];
    assert_eq!(route_receipts(&receipts), Ok(()));
    receipts.message_ids.push(Bytes::from_static(&[1; 16]));
    assert!(matches!(route_receipts(&receipts), Err(ValidationError::TooMany { .. })));
}

#[test]
fn clamps_follow_the_contract() {
    assert_eq!(ttl_ms(0), limits::TTL_MS_MAX);
    assert_eq!(ttl_ms(u64::MAX), limits::TTL_MS_MAX);
    assert_eq!(ttl_ms(5), 5);
    assert_eq!((window(0), window(9), window(5_000)), (64, 9, 1_024));
    assert_eq!((page_messages(0), page_messages(u32::MAX)), (64, 1_024));
    assert_eq!((page_bytes(0), page_bytes(u32::MAX)), (1 << 20, limits::FETCH_BYTES_MAX));
}
