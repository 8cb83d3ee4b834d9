//! `KeyService` with real processes: what claimers get, and how a device refills its keys.

use std::collections::BTreeSet;

use bytes::Bytes;
use serde_json::json;
use switchboard_api::limits::{KEYS_LOW, ONE_TIME_KEYS_MAX};
use switchboard_api::v1::{
    ClaimKeysRequest, DeviceKeys, DeviceList, DeviceRef, DevicesRequest, ItemStatus,
    PublishKeysRequest, RemoveDeviceRequest,
};
use switchboard_engine::internal::limits::KEYS_PER_CLAIMER_MAX;
use switchboard_harness::{TIMEOUT, wait_until};
use switchboard_sdk::{Client, ClientOptions, Error};
use tokio::runtime::Runtime;

use crate::support::{DevServer, run, run_successfully, start_process, text};

/// Calls `KeyService` for the devices of Bob.
struct KeysOfBob {
    client: Client,
    runtime: Runtime,
}

impl KeysOfBob {
    fn connect(dev: &DevServer) -> Self {
        let runtime = Runtime::new().unwrap();
        let client = runtime.block_on(async {
            let client = Client::connect(&[dev.address("store-grpc")], ClientOptions::default())?;
            client.ready(TIMEOUT).await.map(|()| client)
        });
        Self { client: client.unwrap(), runtime }
    }

    /// Publishes the keys `key 0`, `key 1`, … and `fallback` for device 1, and a list.
    fn publish(&self, count: usize) -> Result<ItemStatus, Error> {
        let one_time_keys = (0..count).map(|number| format!("key {number}").into()).collect();
        let request = PublishKeysRequest {
            device: Some(DeviceRef { user: "bob".into(), device: 1 }),
            keys: Some(DeviceKeys { one_time_keys, fallback_key: "fallback".into() }),
            device_list: Some(DeviceList { version: 1, signed: "one".into(), previous_version: 0 }),
            ..<_>::default()
        };
        Ok(self.runtime.block_on(self.client.publish_keys(request))?.status())
    }

    fn claim(&self, claimer: &str, request: usize, device: u32) -> Bytes {
        let request = ClaimKeysRequest {
            claimer: Some(DeviceRef { user: claimer.to_owned().into(), device: 1 }),
            request_id: (request as u128).to_le_bytes().to_vec().into(),
            user: "bob".into(),
            devices: vec![device],
        };
        self.runtime.block_on(self.client.claim_keys(request)).unwrap().results.remove(0).key
    }

    fn list_version(&self) -> u64 {
        let response = self.client.devices(DevicesRequest { user: "bob".into() });
        self.runtime.block_on(response).unwrap().device_list.unwrap().version
    }

    fn remove(&self, device: u32, previous_version: u64) -> Result<ItemStatus, Error> {
        let version = previous_version + 1;
        let signed = "without it".into();
        let request = RemoveDeviceRequest {
            device: Some(DeviceRef { user: "bob".into(), device }),
            device_list: Some(DeviceList { version, signed, previous_version }),
            ..Default::default()
        };
        Ok(self.runtime.block_on(self.client.remove_device(request))?.status())
    }
}

#[test]
fn a_one_time_key_has_one_claimer_also_after_the_store_was_killed() {
    let data = tempfile::tempdir().unwrap();
    let mut dev = DevServer::start(data.path());
    let keys = KeysOfBob::connect(&dev);
    assert!(matches!(keys.publish(ONE_TIME_KEYS_MAX + 1), Err(Error::Rejected { .. })));
    assert_eq!(keys.publish(KEYS_PER_CLAIMER_MAX + 1).unwrap(), ItemStatus::Ok);
    let of_eve: Vec<_> = (0..KEYS_PER_CLAIMER_MAX).map(|id| keys.claim("eve", id, 1)).collect();
    assert_eq!(keys.claim("eve", KEYS_PER_CLAIMER_MAX, 1), "fallback");

    dev.process.kill().unwrap();
    let dev = DevServer::start(data.path());
    let keys = KeysOfBob::connect(&dev);
    assert_eq!(keys.claim("eve", 3, 1), of_eve[3], "a repeated request gets the same key");
    let claimed: BTreeSet<_> = of_eve.into_iter().chain([keys.claim("ann", 0, 1)]).collect();
    assert_eq!(
        claimed.iter().filter(|it| it.starts_with(b"key")).count(),
        KEYS_PER_CLAIMER_MAX + 1
    );
    assert_eq!(keys.claim("ann", 1, 1), "fallback");
}

#[test]
fn a_connected_device_refills_its_keys_and_they_are_removed_with_it() {
    let data = tempfile::tempdir().unwrap();
    let devices = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let args = |device: &str, args: &[&str]| {
        let data = devices.path().join(device.replace('/', "-")).display().to_string();
        dev.device_args(device, &[&["--data", &data], args].concat())
    };
    run_successfully(args("bob", &["recv"]));
    let second = start_process(args("bob/2", &["recv", "--follow"]));
    run_successfully(args("bob", &["link", &second.wait_for_message("--data DIR link ")]));
    second.wait_for_message("earlier messages");

    // Eve has claimed her share, so she gets the fallback key until the device publishes new keys.
    let keys = KeysOfBob::connect(&dev);
    let of_eve: Vec<_> = (0..=KEYS_PER_CLAIMER_MAX).map(|id| keys.claim("eve", id, 2)).collect();
    for number in KEYS_PER_CLAIMER_MAX..ONE_TIME_KEYS_MAX - usize::from(KEYS_LOW) {
        keys.claim(&format!("user-{number}"), 0, 2);
    }
    wait_until("new keys", || !of_eve.contains(&keys.claim("eve", KEYS_PER_CLAIMER_MAX, 2)));

    let version = keys.list_version();
    assert_eq!(keys.remove(2, version + 1).unwrap(), ItemStatus::Fenced);
    assert!(matches!(keys.remove(2, version), Err(Error::Rejected { .. })), "it is not signed");
    run_successfully(args("bob", &["remove", "2"]));
    assert_eq!(keys.claim("ann", 0, 2), "");
    assert_ne!(keys.claim("ann", 0, 1), "");
}

#[test]
fn a_token_can_forbid_a_reset() {
    let data = tempfile::tempdir().unwrap();
    let devices = tempfile::tempdir().unwrap();
    let secret = "a secret that is long enough for HS256";
    let secret_file = devices.path().join("secret");
    std::fs::write(&secret_file, secret).unwrap();
    let dev =
        DevServer::start_with(data.path(), &["--auth-secret-file", secret_file.to_str().unwrap()]);
    let run_as = |device: u16, may_reset: bool, command: &str| {
        let now_s = chrono::Utc::now().timestamp();
        let claims =
            json!({ "sub": "bob", "device": device, "reset": may_reset, "exp": now_s + 600 });
        let key = jsonwebtoken::EncodingKey::from_secret(secret.as_bytes()).unwrap();
        let token = jsonwebtoken::encode(&jsonwebtoken::Header::default(), &claims, &key).unwrap();
        let data = devices.path().join(device.to_string()).display().to_string();
        run(dev.device_args("bob/auto", &["--data", &data, "--token", &token, command]))
    };
    assert!(run_as(1, false, "recv").status.success(), "the first key is no reset");
    let refused = text(&run_as(2, false, "reset").stderr);
    assert!(refused.contains("may not reset the account"), "{refused}");
    assert!(text(&run_as(2, true, "reset").stdout).contains("device 2 is the only one"));
}
