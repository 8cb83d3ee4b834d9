//! Signed lists of devices, and safety numbers.

use switchboard_core::{
    DeviceList, DeviceListError, Keyring, SafetyNumber, SignedDeviceList, UserKey,
};

fn new_device_list(version: u64, devices: u16) -> DeviceList {
    let devices = (1..=devices).map(|device| Keyring::new(device).identity()).collect();
    DeviceList { user: b"bob".to_vec(), version, devices }
}

#[test]
fn a_signed_list_is_accepted_and_may_grow() {
    let key = UserKey::create();
    let first = new_device_list(1, 1);
    let (read, user_key) = first.sign(&key).verify(b"bob", None).unwrap();
    assert_eq!((read, user_key), (first, key.public_key()));
    let next = new_device_list(2, 3);
    let restored = UserKey::from_bytes(&key.to_bytes());
    let read = next.sign(&restored).verify(b"bob", Some((user_key, 1))).unwrap();
    assert_eq!(read.0, next);
}

#[test]
fn a_wrong_list_is_refused_with_its_reason() {
    let key = UserKey::create();
    let other_key = UserKey::create();
    let known = Some((key.public_key(), 5));
    let refusal = |signed: &SignedDeviceList, user: &[u8]| signed.verify(user, known).unwrap_err();
    let signed = new_device_list(5, 2).sign(&key);
    assert_eq!(refusal(&signed, b"carol"), DeviceListError::OtherUser);
    let outdated = DeviceListError::Outdated { version: 4, known: 5 };
    assert_eq!(refusal(&new_device_list(4, 2).sign(&key), b"bob"), outdated);
    assert_eq!(
        refusal(&new_device_list(6, 2).sign(&other_key), b"bob"),
        DeviceListError::KeyChanged
    );
    let not_a_list = SignedDeviceList::from_bytes(b"not a list".to_vec());
    assert_eq!(refusal(&not_a_list, b"bob"), DeviceListError::Malformed);
    // More devices than a user can have, and a device that is listed twice.
    assert_eq!(refusal(&new_device_list(6, 17).sign(&key), b"bob"), DeviceListError::Malformed);
    let mut twice = new_device_list(6, 1);
    twice.devices.push(twice.devices[0]);
    assert_eq!(refusal(&twice.sign(&key), b"bob"), DeviceListError::Malformed);
}

#[test]
fn no_changed_byte_is_accepted() {
    let key = UserKey::create();
    let signed = new_device_list(1, 2).sign(&key);
    for position in 0..signed.as_bytes().len() {
        let mut bytes = signed.as_bytes().to_vec();
        bytes[position] ^= 1;
        let read = SignedDeviceList::from_bytes(bytes).verify(b"bob", Some((key.public_key(), 0)));
        assert!(read.is_err(), "byte {position}");
    }
}

#[test]
fn both_users_see_the_same_safety_number() {
    let alice = UserKey::from_bytes(&[1; 32]);
    let bob = UserKey::from_bytes(&[2; 32]);
    let alice = alice.public_key();
    let bob = bob.public_key();
    let number = SafetyNumber::new((b"alice", &alice), (b"bob", &bob));
    assert_eq!(number, SafetyNumber::new((b"bob", &bob), (b"alice", &alice)));
    let groups: Vec<String> = number.to_string().split(' ').map(str::to_owned).collect();
    assert_eq!(groups.len(), 12);
    assert!(groups.iter().all(|group| group.len() == 5), "{number}");
    let other = UserKey::from_bytes(&[3; 32]).public_key();
    assert_ne!(number, SafetyNumber::new((b"alice", &alice), (b"bob", &other)));
}
