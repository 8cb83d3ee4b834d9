//! Writes while leaders change, copies die and shards split.

use std::cell::Cell;

use futures::future::join_all;
use switchboard_api::v1::BeginSplitRequest;
use switchboard_replicated::{AsyncValues, Batch, ClusterOptions, ReplicatedStore};
use tokio::{runtime::Builder, sync::oneshot};

use crate::copies::{Copies, close_all, read, wait_until};

/// A copy on a runtime of its own, which can end at any moment.
struct KillableCopy {
    kill: oneshot::Sender<()>,
    thread: tokio::task::JoinHandle<()>,
}

impl KillableCopy {
    async fn start(options: ClusterOptions) -> Self {
        let (kill, killed) = oneshot::channel();
        let (report, started) = oneshot::channel();
        let thread = tokio::task::spawn_blocking(move || {
            let runtime = Builder::new_current_thread().enable_all().build().unwrap();
            let _store = runtime.block_on(ReplicatedStore::start(options)).unwrap();
            report.send(()).unwrap();
            let _ = runtime.block_on(killed);
            drop(runtime);
        });
        started.await.unwrap();
        Self { kill, thread }
    }

    async fn kill(self) {
        self.kill.send(()).unwrap();
        self.thread.await.unwrap();
    }
}

/// Lets 16 users apply batches during `accident`. Each must take effect whole and once.
async fn check_batches_during(store: &AsyncValues, accident: impl Future<Output = ()>) {
    let is_over = Cell::new(false);
    let mut transfer = Batch::new();
    transfer.increment("from", -1, None).increment("to", 1, None);
    let keep_writing = async |user: u8| {
        let account = store.of_user([user]);
        let mut count = 0;
        let mut is_last = false;
        while !is_last {
            is_last = is_over.get();
            account.apply(&transfer).await.unwrap();
            count += 1;
        }
        let found = (read(&account, "from").await, read(&account, "to").await);
        assert_eq!(found, (Some(format!("-{count}")), Some(format!("{count}"))), "user {user}");
    };
    tokio::join!(join_all((0..16).map(keep_writing)), async {
        accident.await;
        is_over.set(true);
    });
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_takes_effect_once_while_its_leaders_die() {
    let copies = Copies::new(3);
    let start = |id| KillableCopy::start(copies.options(id));
    let (one, two, [three]) = tokio::join!(start(1), start(2), copies.start([3]));
    let operator = copies.operator(3);
    let mut restarted = Vec::new();
    check_batches_during(&three, async {
        for (id, copy) in [(1, one), (2, two)] {
            for shard in 0..2 {
                let transfer = async || operator.transfer_leader(shard, id).await.is_ok();
                wait_until("the copy leads", transfer).await;
            }
            copy.kill().await;
            restarted.push(start(id).await);
        }
    })
    .await;
    three.close().await.unwrap();
    join_all(restarted.into_iter().map(KillableCopy::kill)).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_batch_takes_effect_once_through_a_split_and_a_close() {
    let copies = Copies::new(3);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    let operator = copies.operator(2);
    check_batches_during(&two, async {
        operator.begin_split(BeginSplitRequest { to: 4, ..Default::default() }).await.unwrap();
        let has_ended =
            async || operator.split_progress().await.is_ok_and(|it| it.hand_overs_left == 0);
        wait_until("the split has ended", has_ended).await;
        one.close().await.unwrap();
    })
    .await;
    assert_eq!(operator.shard_map().await.unwrap().shards, 4);
    close_all([two, three]).await;
}
