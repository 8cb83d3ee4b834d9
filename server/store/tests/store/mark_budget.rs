//! Calls with request ids use up the budget of marks. The store then refuses, and forgets no mark.

use switchboard_api::{
    reasons,
    v1::{self, ItemStatus, user_service_client::UserServiceClient},
};
use switchboard_store::StoreConfig;
use tonic::{Code, Status};

use crate::{
    cluster::send,
    harness::{TestStore, assert_error, config, device, id},
    http_api::create_back_end,
    memory::Container,
};

const BATCH: u64 = 250;
/// Far more marks than a container of 10 MiB has room for.
const BATCHES_MAX: u64 = 200;

fn list_users(batch: u64) -> Vec<String> {
    (0..BATCH).map(|number| format!("user-{batch}-{number}")).collect()
}

fn check_statuses(mut statuses: impl Iterator<Item = ItemStatus>) {
    assert!(statuses.all(|status| status == ItemStatus::Ok));
}

async fn ack(store: &mut TestStore, users: &[String], up_to_seq: u64) -> Result<(), Status> {
    let item = |user: &String| v1::ack_request::Item {
        device: Some(device(user, 1)),
        up_to_seq,
        ..Default::default()
    };
    let items = users.iter().map(item).collect();
    let request = v1::AckRequest { items, request_id: id(1), ..Default::default() };
    let response = store.mailboxes.ack(request).await?.into_inner();
    check_statuses(response.results.iter().map(v1::ack_response::Result::status));
    Ok(())
}

async fn erase(store: &TestStore, users: &[String]) -> Result<(), Status> {
    let users = users.iter().map(|user| user.clone().into()).collect();
    let request = v1::EraseRequest { users, request_id: id(2) };
    let response = UserServiceClient::new(store.channel.clone()).erase(request).await?;
    check_statuses(response.get_ref().results.iter().map(v1::erase_response::Result::status));
    Ok(())
}

/// Makes calls until one is refused. Returns the number of the accepted ones.
async fn call_until_refused(
    store: &mut TestStore,
    call: impl AsyncFn(&mut TestStore, &[String]) -> Result<(), Status>,
) -> u64 {
    for batch in 0..BATCHES_MAX {
        // This renews the shares of the memory.
        let is_refusing = store.server.node().values.refuses_for_memory();
        if let Err(error) = call(store, &list_users(batch)).await {
            assert_error(&error, Code::ResourceExhausted, reasons::MEMORY_FULL, true);
            assert!(is_refusing);
            return batch;
        }
    }
    panic!("no call was refused");
}

#[tokio::test(flavor = "multi_thread")]
async fn calls_are_refused_at_the_end_of_the_budget_and_a_late_erasure_spares_later_messages() {
    let dir = tempfile::tempdir().unwrap();
    let container = Container::with_mib(10);
    let mut store = container.start(StoreConfig { shards: 1, ..config(dir.path()) }).await;
    let (back_end, _) = create_back_end(&store, &[]).await;
    let bob = ["bob".to_owned()];
    send(&mut store, "bob", 1).await;
    erase(&store, &bob).await.unwrap();

    let ack_everything =
        async |store: &mut TestStore, users: &[String]| ack(store, users, u64::MAX).await;
    assert!(call_until_refused(&mut store, ack_everything).await > 10);
    let erase_all = async |store: &mut TestStore, users: &[String]| erase(store, users).await;
    assert!(call_until_refused(&mut store, erase_all).await > 10, "erasures have a reserve");
    let refusal = back_end.expect_refusal("DELETE", "/v1/users/ann", "").await;
    assert_eq!(refusal, (429, reasons::MEMORY_FULL.to_owned()));

    send(&mut store, "bob", 2).await;
    send(&mut store, "bob", 3).await;
    erase(&store, &bob).await.unwrap();
    let waiting = store.fetch(device("bob", 1)).await.messages;
    assert_eq!(waiting.len(), 2);

    ack(&mut store, &list_users(BATCHES_MAX), waiting[0].seq).await.unwrap();
    ack(&mut store, &bob, waiting[0].seq).await.unwrap();
    ack(&mut store, &bob, u64::MAX).await.unwrap();
    assert!(store.fetch(device("bob", 1)).await.messages.is_empty());
    store.server.shutdown().await;
}
