//! Who may write to whom, and who may decide it.

use serde_json::json;
use switchboard_api::device::v1::{error::Code, key_request::Request, key_response::Response};
use switchboard_api::v1::{
    AccessEntry, AccessPolicy, GetAccessRequest, change_access_request::Item,
};

use super::frame_device::entry;
use super::system::{SystemSettings, TestSystem};

fn set_policy(policy: AccessPolicy) -> Item {
    Item { policy: Some(policy.into()), ..Item::default() }
}

#[test]
fn a_user_can_accept_only_allowed_senders() {
    let system = TestSystem::start(SystemSettings::default());
    let [mut alice, mut bob] = ["alice", "bob"].map(|user| system.log_in(user));
    bob.change_access(set_policy(AccessPolicy::AllowedOnly)).unwrap();
    bob.greet("alice").unwrap();
    assert_eq!(alice.greet("bob"), Err(Code::NotAllowed));
    assert_eq!(system.count_waiting("bob"), 0);
    bob.set_entry(AccessEntry { allowed: Some(true), ..entry("alice") }).unwrap();
    alice.greet("bob").unwrap();
    bob.receive_from("alice");
    system.operate("user clear bob alice");
    assert_eq!(alice.greet("bob"), Err(Code::NotAllowed));
    system.operate("user access bob --policy cluster_default");
    alice.greet("bob").unwrap();
}

#[test]
fn a_cluster_can_accept_only_allowed_pairs() {
    let system = TestSystem::start(SystemSettings {
        store: "access_policy = 'allowed_only'",
        ..<_>::default()
    });
    let [mut alice, mut bob] = ["alice", "bob"].map(|user| system.log_in(user));
    assert_eq!([alice.greet("bob"), alice.greet("invented")], [Err(Code::NotAllowed); 2]);
    let (status, problem) =
        system.request("POST /v1/messages", r#"{"from": "alice", "to": "bob", "text": "hello"}"#);
    assert_eq!((status, &problem["reason"]), (409, &json!("NOT_ALLOWED")));
    system.call("POST /v1/messages", r#"{"to": "bob", "text": "from the system"}"#);
    alice.greet("alice").unwrap();

    system.operate("user allow alice bob --mutual");
    assert_eq!([alice.greet("bob"), bob.greet("alice")], [Ok(()); 2]);
    system.call("POST /v1/users/support/access", r#"{"policy": "everybody"}"#);
    alice.greet("support").unwrap();
}

#[test]
fn a_device_changes_neither_the_decisions_of_the_back_end_nor_the_list_of_another_user() {
    let system = TestSystem::start(SystemSettings::default());
    let [mut bob, mut mallory] = ["bob", "mallory"].map(|user| system.log_in(user));
    system.operate("user block bob mallory eve");
    system.operate("user forbid mallory bob");
    for forbidden in [Some(false), Some(true)] {
        assert_eq!(
            mallory.set_entry(AccessEntry { forbidden, ..entry("bob") }),
            Err(Code::Invalid)
        );
    }
    let raise = Item { budget_factor: Some(9), ..Item::default() };
    assert_eq!(mallory.change_access(raise), Err(Code::Invalid));
    assert_eq!(mallory.block("switchboard:system"), Err(Code::Invalid));
    mallory.set_entry(AccessEntry { allowed: Some(true), ..entry("bob") }).unwrap();
    assert_eq!(bob.greet("mallory"), Err(Code::NotAllowed));

    // The gateway replaces the owner that a request names.
    let entries = vec![AccessEntry { blocked: Some(false), ..entry("eve") }];
    let of_bob = Item { user: "bob".into(), entries, ..set_policy(AccessPolicy::AllowedOnly) };
    mallory.change_access(of_bob).unwrap();
    let read =
        mallory.ask(&Request::GetAccess(GetAccessRequest { user: "bob".into(), ..<_>::default() }));
    let Ok(Response::GetAccess(own)) = read else { panic!("{read:?}") };
    assert_eq!(
        (own.entries.len(), &own.entries[0].user[..], own.budget_factor),
        (1, &b"bob"[..], 1)
    );
    system.operate("user unblock bob mallory");
    let access = system.operate("user access bob");
    assert_eq!(access["policy"], "cluster_default");
    let eve = json!({ "user": "eve", "blocked": true, "allowed": false, "forbidden": false });
    assert_eq!(access["entries"], json!([eve]));
}
