//! An invalid item of any batch is explained, and its neighbours are not.

use bytes::Bytes;
use switchboard_api::rpc::HOLD_MS_HEADER;
use switchboard_api::v1::{
    self, ItemFault, ItemStatus, access_service_client::AccessServiceClient,
    claim_service_client::ClaimServiceClient, enqueue_request, register_request::Kind,
    user_service_client::UserServiceClient, value_service_client::ValueServiceClient,
    value_write::Operation,
};

use crate::harness::{device, message, start};

/// `expected` has the index, the field and a part of the message of each fault.
#[track_caller]
fn assert_faults(faults: &[ItemFault], expected: &[(u32, &str, &str)]) {
    assert_eq!(faults.len(), expected.len(), "{faults:?}");
    for (fault, (index, field, words)) in faults.iter().zip(expected) {
        assert_eq!((fault.index, fault.field.as_str()), (*index, *field), "{fault:?}");
        assert!(fault.message.contains(words), "{fault:?}");
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn an_invalid_message_gets_its_field_and_limit_named() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let valid = || message("alice", "bob", 1, b"hello");
    let uuid_as_text = Bytes::from_static(b"0190a3c2-7b1e-7c3a-9f00-5d2f8a1b6c4e");
    let items = vec![
        enqueue_request::Item { message_id: uuid_as_text, ..valid() },
        valid(),
        enqueue_request::Item { from: Some(device("alice", 0)), ..valid() },
        enqueue_request::Item { from: None, ..valid() },
        enqueue_request::Item { to: Some(device("", 0)), ..valid() },
        enqueue_request::Item { kind: 7, ..valid() },
        enqueue_request::Item { body: vec![0; 65_537].into(), ..valid() },
        enqueue_request::Item { to: Some(device("bob", 7)), ..message("alice", "bob", 2, b"") },
    ];
    let expected = [
        (0, "message_id", "has 36 bytes: must have 16"),
        (2, "from.device", "must be 1 to 65535"),
        (3, "from", "is missing"),
        (4, "to.user", "must have 1 to 64"),
        (5, "kind", "unknown value 7"),
        (6, "body", "the limit is 65536"),
        (7, "to.device", "no such device"),
    ];
    let request = v1::EnqueueRequest { items };

    let held = store.mailboxes.enqueue(request.clone()).await.unwrap().into_inner();
    assert_eq!(held.results[1].status(), ItemStatus::Ok);
    assert_faults(&held.faults, &expected);

    let mut single_attempt = tonic::Request::new(request.clone());
    single_attempt.metadata_mut().insert(HOLD_MS_HEADER, 0.into());
    let response = store.mailboxes.enqueue(single_attempt).await.unwrap().into_inner();
    assert_faults(&response.faults, &expected);

    let requests =
        futures::stream::iter([v1::EnqueueStreamRequest { id: 1, request: Some(request) }]);
    let mut responses = store.mailboxes.enqueue_stream(requests).await.unwrap().into_inner();
    let response = responses.message().await.unwrap().unwrap().response.unwrap();
    assert_faults(&response.faults, &expected);
}

#[tokio::test(flavor = "multi_thread")]
async fn each_batch_of_sessions_and_mailboxes_names_the_wrong_field() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let (gateway_id, incarnation) = store.register("one", Kind::Gateway).await;
    let expected = [(0, "device.device", "must be 1 to 65535")];
    macro_rules! check {
        ($call:ident of $client:expr, $request:ident, $module:ident) => {
            let mut item = v1::$module::Item::default();
            item.device = Some(device("bob", 0));
            let mut request = v1::$request::default();
            request.items.push(item);
            assert_faults(&$client.$call(request).await.unwrap().into_inner().faults, &expected);
        };
    }
    check!(claim of store.sessions, ClaimRequest, claim_request);
    check!(release of store.sessions, ReleaseRequest, release_request);
    check!(unregister of store.sessions, UnregisterRequest, unregister_request);
    check!(forget_push_token of store.sessions, ForgetPushTokenRequest, forget_push_token_request);
    check!(ack of store.mailboxes, AckRequest, ack_request);
    check!(stat of store.mailboxes, StatRequest, stat_request);

    let item = v1::cancel_claim_request::Item { device: Some(device("bob", 1)), connection_id: 0 };
    let request = v1::CancelClaimRequest { items: vec![item], gateway_id, incarnation };
    let response = ClaimServiceClient::new(store.channel.clone()).cancel(request).await.unwrap();
    assert_faults(&response.get_ref().faults, &[(0, "connection_id", "at least 1")]);

    let claim = |number| v1::claim_request::Item {
        device: Some(device("bob", number)),
        ..Default::default()
    };
    let request =
        v1::ClaimRequest { items: (1..=17).map(claim).collect(), gateway_id, incarnation };
    let response = store.sessions.claim(request).await.unwrap();
    assert_faults(&response.get_ref().faults, &[(16, "device.device", "the limit is 16")]);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_look_up_explains_a_wrong_name_in_each_form_of_its_reply() {
    let dir = tempfile::tempdir().unwrap();
    let mut store = start(dir.path()).await;
    let expected = [(1, "", "user id has 0 bytes: must have 1 to 64")];
    for packed in [false, true] {
        let users = vec!["bob".into(), Bytes::new()];
        let request = v1::LocateRequest { users, packed, ..Default::default() };
        let response = store.sessions.locate(request.clone()).await.unwrap().into_inner();
        assert_eq!(response.results.len(), if packed { 0 } else { 2 });
        assert_faults(&response.faults, &expected);

        let requests =
            futures::stream::iter([v1::LocateStreamRequest { id: 1, request: Some(request) }]);
        let mut responses = store.sessions.locate_stream(requests).await.unwrap().into_inner();
        let response = responses.message().await.unwrap().unwrap().response.unwrap();
        assert_faults(&response.into_message().unwrap().faults, &expected);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn each_batch_of_users_and_values_names_the_wrong_field() {
    let dir = tempfile::tempdir().unwrap();
    let store = start(dir.path()).await;

    let mut users = UserServiceClient::new(store.channel.clone());
    let request = v1::RevokeRequest { devices: vec![device("bob", 70_000)], ..Default::default() };
    let response = users.revoke(request).await.unwrap();
    assert_faults(&response.get_ref().faults, &[(0, "device", "70000")]);
    let request = v1::EraseRequest { users: vec![Bytes::new()], ..Default::default() };
    let response = users.erase(request).await.unwrap();
    assert_faults(&response.get_ref().faults, &[(0, "", "must have 1 to 64")]);

    let mut access = AccessServiceClient::new(store.channel.clone());
    let item = v1::change_access_request::Item {
        user: "bob".into(),
        budget_factor: Some(0),
        ..Default::default()
    };
    let request = v1::ChangeAccessRequest { items: vec![item], ..Default::default() };
    let response = access.change(request).await.unwrap();
    assert_faults(&response.get_ref().faults, &[(0, "budget_factor", "1 to 1000000")]);
    let recipients = vec![v1::charge_request::Recipient::default()];
    let item = v1::charge_request::Item { user: "bob".into(), recipients, ..Default::default() };
    let request = v1::ChargeRequest { items: vec![item], ..Default::default() };
    let response = access.charge(request).await.unwrap();
    assert_faults(&response.get_ref().faults, &[(0, "recipients.user", "must have 1 to 64")]);

    let key = v1::ValueRef { key: "greeting".into(), ..Default::default() };
    let no_fields = v1::ValueWrite::new(Operation::SetFields, key.clone());
    let no_list = v1::ValueWrite { data: "hello".into(), ..no_fields.clone() };
    let writes = vec![v1::ValueWrite::put(key, "hello"), no_list, no_fields];
    let request = v1::WriteValuesRequest { writes };
    let response = ValueServiceClient::new(store.channel.clone()).write(request).await.unwrap();
    let expected = [(1, "data", "not a list of fields"), (2, "kind", "at least one field")];
    assert_faults(&response.get_ref().faults, &expected);
}
