//! An operator revokes one device of a user whose tokens name no device.

use std::path::Path;
use std::process::Command;
use std::sync::{Arc, Mutex};

use switchboard_device::{Code, Device, DeviceOptions, Event, Offline};
use switchboard_harness::{Operator, TestProcess, store_addresses};

use crate::released::released_folder;
use crate::support::{
    binary, operator_at, run_successfully, start_cluster, start_gateway, start_single_store, text,
};
use crate::test_device::TestDevice;

/// Signs the tokens of alice.
struct BackEnd {
    key: String,
}

impl BackEnd {
    fn create(dir: &Path) -> Self {
        let key = dir.join("login-key").display().to_string();
        run_successfully(["token", "key", &key]);
        Self { key }
    }

    fn mint(&self, flags: &[&str]) -> String {
        let mint = ["token", "mint", "--user", "alice", "--key", &self.key];
        run_successfully([&mint, flags].concat()).trim().to_owned()
    }

    fn start_gateway(&self, stores: &str) -> TestProcess {
        let mut gateway = start_gateway(stores, &["--auth-keys", &format!("{}.pub", self.key)]);
        gateway.wait_ready().unwrap();
        gateway
    }
}

fn options_of(number: u16, gateway: &TestProcess) -> DeviceOptions {
    DeviceOptions::new("alice", number, vec![gateway.arg("--listen-tcp").parse().unwrap()])
}

fn start_device(number: u16, gateway: &TestProcess, token: &str) -> TestDevice {
    let token = token.to_owned();
    TestDevice::from_options(DeviceOptions { token, ..options_of(number, gateway) })
}

/// Returns the code with which the token is refused, or `None` if the device logs in.
async fn wait_for_verdict(device: &mut TestDevice) -> Option<Code> {
    let verdict = |event| match event {
        Event::Online { .. } => Some(None),
        Event::Offline {
            code: Some(code @ (Code::Unauthenticated | Code::ExpiredToken)), ..
        } => Some(Some(code)),
        _ => None,
    };
    device.wait_for("a login or its refusal", verdict).await
}

/// Only device 2 is revoked, so the others are told that a new token helps.
async fn assert_is_worthless(token: &str, gateway: &TestProcess) {
    for (number, code) in [
        (2, Code::Unauthenticated),
        (1, Code::ExpiredToken),
        (3, Code::ExpiredToken),
        (0, Code::ExpiredToken),
    ] {
        let verdict = wait_for_verdict(&mut start_device(number, gateway, token)).await;
        assert_eq!(verdict, Some(code), "device {number}");
    }
}

fn restore_single_store(backup: &Path, data: &Path) -> TestProcess {
    let backup = backup.to_str().unwrap();
    run_successfully(["backup", "restore", backup, "--data", data.to_str().unwrap()]);
    let mut store = start_single_store(data, &[]);
    store.wait_ready().unwrap();
    store
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_revoked_phone_takes_no_other_number_even_after_a_split_and_a_restore() {
    let dir = tempfile::tempdir().unwrap();
    let back_end = BackEnd::create(dir.path());
    let stores = start_cluster(dir.path(), 1);
    let operator = Operator::new(binary(), store_addresses(&stores));
    let gateway = back_end.start_gateway(&store_addresses(&stores));
    let stolen = back_end.mint(&[]);
    let of_tablet = back_end.mint(&["--device", "4"]);
    start_device(2, &gateway, &stolen).wait_until_online().await;

    operator.retry("user revoke alice/2");
    assert_is_worthless(&stolen, &gateway).await;
    assert_eq!(wait_for_verdict(&mut start_device(4, &gateway, &of_tablet)).await, None);

    operator.retry("shard split --to 2");
    assert_is_worthless(&stolen, &gateway).await;

    let backup = dir.path().join("backup.sbb");
    operator.retry(&format!("backup create {}", backup.display()));
    drop((gateway, stores));
    let store = restore_single_store(&backup, &dir.path().join("restored"));
    let gateway = back_end.start_gateway(&store.arg("--listen"));
    assert_is_worthless(&stolen, &gateway).await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn another_device_stays_connected_and_later_fetches_a_new_token_by_itself() {
    let dir = tempfile::tempdir().unwrap();
    let back_end = BackEnd::create(dir.path());
    let mut store = start_single_store(&dir.path().join("data"), &[]);
    store.wait_ready().unwrap();
    let gateway = back_end.start_gateway(&store.arg("--listen"));
    let cached = Arc::new(Mutex::new(back_end.mint(&[])));
    let token = cached.clone();
    let (device, events) = Device::start_with_tokens(options_of(1, &gateway), move || {
        std::future::ready(Ok::<_, String>(token.lock().unwrap().clone()))
    });
    let mut laptop = TestDevice { device, events, user: "alice".into() };
    laptop.wait_until_online().await;

    let operator = operator_at(&store);
    assert_eq!(operator.json("user revoke alice/2")["connections"], 0);
    assert_eq!(operator.json("user devices alice")["devices"][0]["connected"], true);

    laptop.device.go_offline(Offline::Goodbye).await;
    laptop.wait_for("the end", |event| matches!(event, Event::Offline { .. }).then_some(())).await;
    laptop.device.go_online();
    assert_eq!(wait_for_verdict(&mut laptop).await, Some(Code::ExpiredToken));
    *cached.lock().unwrap() = back_end.mint(&[]);
    laptop.wait_until_online().await;
}

#[test]
fn before_format_11_the_command_says_to_revoke_the_whole_user() {
    const ADVICE: &str = "revoke the whole user: switchboard user revoke alice";
    let dir = tempfile::tempdir().unwrap();
    let mut unpack = Command::new("tar");
    unpack.arg("-xzf").arg(released_folder().join("backups.tar.gz")).arg("-C").arg(dir.path());
    assert!(unpack.status().unwrap().success());
    let store = restore_single_store(&dir.path().join("format-9.sbb"), &dir.path().join("data"));
    let operator = operator_at(&store);
    let has_advice = |line: &str| text(&operator.retry(line).stderr).contains(ADVICE);
    assert!(has_advice("user revoke alice/2"));
    assert!(has_advice("user remove-device alice/2"));
    assert!(!has_advice("user revoke alice"));
    operator.retry("cluster upgrade");
    assert!(!has_advice("user revoke alice/2"));
}
