use std::time::Duration;

use tokio::{sync::mpsc, time::timeout};

use super::*;
use crate::TASK_ALARM_DURATION;

const HOUR: Duration = Duration::from_secs(3_600);

/// Starts a task that reports each run, and then panics.
fn start_broken(tasks: &BackgroundTasks) -> mpsc::UnboundedReceiver<Instant> {
    let (sender, runs) = mpsc::unbounded_channel();
    tasks.start("broken", sender, |sender| async move {
        sender.send(Instant::now()).unwrap();
        panic!("a secret of a client");
    });
    runs
}

#[tokio::test(start_paused = true)]
async fn a_panic_raises_the_alarm_and_the_task_starts_again_after_a_pause() {
    let tasks = BackgroundTasks::default();
    let scope = tasks.new_scope();
    let mut runs = start_broken(&scope);
    let first = runs.recv().await.unwrap();
    assert_eq!(runs.recv().await.unwrap() - first, Duration::from_millis(100));
    let alarm = tasks.explain_panics().unwrap();
    assert!(alarm.contains("`broken`") && !alarm.contains("secret"), "{alarm}");

    scope.stop().await;
    assert_eq!(runs.recv().await, None);
    sleep(TASK_ALARM_DURATION).await;
    assert!(tasks.panics.list_recent().is_empty());
}

#[tokio::test(start_paused = true)]
async fn a_queue_outlasts_the_item_that_made_its_task_and_its_recovery_panic() {
    let (queue, items) = mpsc::unbounded_channel();
    let (sender, mut results) = mpsc::unbounded_channel();
    BackgroundTasks::default().start_recovering(
        "divide",
        (items, sender),
        |(items, results)| {
            Box::pin(async move {
                while let Some(item) = items.recv().await {
                    results.send(Some(12_u32 / item)).unwrap();
                }
            })
        },
        |(_, results)| {
            results.send(None).unwrap();
            panic!("on purpose");
        },
    );
    for item in [3_u32, 0, 4] {
        queue.send(item).unwrap();
    }
    drop(queue);
    for expected in [Some(Some(4)), Some(None), Some(Some(3)), None] {
        assert_eq!(results.recv().await, expected);
    }
}

#[tokio::test(start_paused = true)]
async fn only_an_essential_task_gets_stuck_and_is_reported_once() {
    let tasks = BackgroundTasks::default();
    let _ordinary = start_broken(&tasks);
    assert!(timeout(HOUR, tasks.wait_for_stuck_task()).await.is_err());

    let runs = start_broken(&tasks.essential());
    assert_eq!(tasks.wait_for_stuck_task().await, StuckTask { name: "broken" });
    assert_eq!(runs.len(), 5);
    tasks.tolerate_stuck_task();
    assert!(timeout(HOUR, tasks.wait_for_stuck_task()).await.is_err());
    assert!(runs.len() > 100, "it still starts again");
}

#[tokio::test(start_paused = true)]
async fn rare_panics_do_not_make_a_task_stuck() {
    let tasks = BackgroundTasks::default();
    tasks.essential().start("rare", (), |()| async {
        sleep(Duration::from_secs(300)).await;
        panic!("on purpose");
    });
    assert!(timeout(HOUR, tasks.wait_for_stuck_task()).await.is_err());
    assert_eq!(tasks.panics.list_recent(), ["rare"]);
}

#[tokio::test(start_paused = true)]
async fn a_stop_ends_the_pause_and_gives_a_graceful_task_one_last_run() {
    let tasks = BackgroundTasks::default();
    let mut runs = start_broken(&tasks.graceful());
    let first = runs.recv().await.unwrap();
    tasks.stop().await;
    assert_eq!(runs.recv().await, Some(first));
    assert_eq!(runs.recv().await, None);
}

#[tokio::test(start_paused = true)]
async fn work_that_runs_once_raises_the_alarm_too() {
    let tasks = BackgroundTasks::default();
    tasks.start_once("once", async { panic!("on purpose") });
    sleep(Duration::from_secs(1)).await;
    assert_eq!(tasks.panics.list_recent(), ["once"]);
    assert!(tasks.tracker.is_empty());
}
