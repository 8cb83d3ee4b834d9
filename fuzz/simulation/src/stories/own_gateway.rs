//! Stories of devices at the apps, which are gateways by the SDK's `Directory`.

use std::time::{Duration, Instant, SystemTime};

use anyhow::Result;
use futures::future::{join_all, try_join_all};
use parking_lot::Mutex;
use switchboard_campaign::checks::{DELIVERY_TIMEOUT, Guarantee, PRESENCE_TIMEOUT};
use switchboard_engine::DirectoryError;
use switchboard_engine::directory::{Connection, ConnectionEnd};
use switchboard_harness::checker::{ExpectedMessage, MessageChecker, MessageFault, body_hash};
use tokio::time::{sleep, timeout};

use super::scene::{Scene, up_to_ms};

/// An impatient device gives its login up within this time. The SDK repeats a claim after 2 s.
const PATIENCE_MS_MAX: u64 = 4_000;
const TEXT: &str = "hello";

async fn log_in(scene: Scene) -> Result<Connection, DirectoryError> {
    scene.call("connect", scene.here.gateway.connect((scene.user, 1), SystemTime::now())).await
}

/// Logs in and leaves again, or gives the login up. Returns true if the login was answered.
async fn come_and_go(scene: Scene) -> bool {
    let Ok(Ok(_connection)) = timeout(up_to_ms(PATIENCE_MS_MAX), log_in(scene)).await else {
        return false;
    };
    sleep(up_to_ms(1_000)).await;
    true
}

/// A device leaves and never returns. No late claim may give it a session.
pub(super) async fn visit(scene: Scene) -> Result<()> {
    come_and_go(scene).await;
    scene.check_offline().await;
    Ok(())
}

/// A device leaves, and stays at the other gateway. No late claim may end that connection.
pub(super) async fn change_gateway(scene: Scene) -> Result<()> {
    let was_answered = come_and_go(scene).await;
    scene.run_there(|scene| stay_connected(scene, was_answered)).await
}

async fn stay_connected(scene: Scene, was_first_login_answered: bool) -> Result<()> {
    let mut since = Instant::now();
    let mut connection = log_in(scene).await?;
    if !was_first_login_answered {
        // The first claim may still take effect until its gateway has cancelled it.
        scene.world.timeline.wait_for_background_calls().await;
        let sessions = scene.locate().await?;
        if sessions.iter().all(|session| session.epoch != connection.epoch()) {
            since = Instant::now();
            connection = log_in(scene).await?;
        }
    }
    scene.wait_for_late_attempts().await;
    let connection = &connection;
    let epoch = connection.epoch();
    let observe = || async move {
        let sessions = scene.locate().await.map_err(|error| error.to_string())?;
        let had_outage = !scene.world.timeline.was_service_due(since);
        match connection.end_reason() {
            None if sessions.iter().any(|session| session.epoch == epoch) => Ok(()),
            None => {
                Err(format!("the connection {epoch} is open, but a look-up finds {sessions:?}"))
            }
            // A gateway that wakes up after its lease may first read that the store has released it.
            Some(ConnectionEnd::LeaseLost | ConnectionEnd::Released) if had_outage => Ok(()),
            Some(reason) => Err(format!("the only connection has ended as {reason:?}")),
        }
    };
    scene.check_eventually(Guarantee::OneConnection, PRESENCE_TIMEOUT, observe).await;
    Ok(())
}

/// A device writes at a steady pace. One unreachable node costs its gateway one pause, and no more.
pub(super) async fn keep_writing(scene: Scene) -> Result<()> {
    const MESSAGES: u32 = 8;
    const SEND_INTERVAL: Duration = Duration::from_millis(400);
    const STEADY_SEND_TIME_MAX: Duration = Duration::from_millis(500);
    let since = Instant::now();
    let connection = &log_in(scene).await?;
    let send = |number: u32| async move {
        sleep(number * SEND_INTERVAL).await;
        let friend = format!("{}-friend", scene.user);
        let began = Instant::now();
        scene.call("send", connection.send(u128::from(number) + 1, friend, TEXT)).await?;
        if scene.world.timeline.was_steady(began) {
            let time = began.elapsed();
            let violation = format!("`send` takes {time:.1?}, long after the fault has begun");
            scene.check(Guarantee::Service, time <= STEADY_SEND_TIME_MAX, violation);
        }
        anyhow::Ok(())
    };
    try_join_all((0..MESSAGES).map(send)).await?;
    if scene.world.timeline.was_service_due(since) {
        let end = connection.end_reason();
        let violation = format!("the connection has ended as {end:?}, without an outage");
        scene.check(Guarantee::Service, end.is_none(), violation);
    }
    Ok(())
}

/// Messages arrive in order, also if their sender repeats them at the other app.
pub(super) async fn converse(scene: Scene) -> Result<()> {
    const MESSAGES: u128 = 4;
    let expected = ExpectedMessage {
        from: 0,
        to: 1,
        body_hash: body_hash(TEXT.as_bytes()),
        is_marked_as_read: false,
    };
    let mut checker = MessageChecker::default();
    for id in 1..=MESSAGES {
        let message = checker.submit(expected, id.to_be_bytes(), 0);
        checker.on_accepted(message, 0);
    }
    let checker = Mutex::new(checker);
    let write_and_wait = async {
        let mut last_sent = send_in_order(scene, 0, MESSAGES).await;
        while last_sent < MESSAGES {
            sleep(up_to_ms(500)).await;
            last_sent = scene.run_there(|scene| send_in_order(scene, last_sent, MESSAGES)).await;
        }
        scene.wait_for_late_attempts().await;
        let observe = || async {
            let shown = checker.lock().counts().delivered;
            if u128::from(shown) >= MESSAGES {
                Ok(())
            } else {
                Err(format!("{shown} messages have arrived"))
            }
        };
        scene.check_eventually(Guarantee::NothingMissed, DELIVERY_TIMEOUT, observe).await;
    };
    tokio::select! {
        () = write_and_wait => {}
        () = read_messages(scene, &checker) => {}
    }
    let mut faults = checker.into_inner().finish();
    // The `Directory` has no receipts.
    faults.retain(|(fault, _)| *fault != MessageFault::DeliveredReceiptMissing);
    scene.check(Guarantee::InOrder, faults.is_empty(), format!("{faults:?}"));
    Ok(())
}

/// Sends the messages after `last_sent` without waiting for each. Returns the id up to which all
/// have succeeded.
async fn send_in_order(scene: Scene, last_sent: u128, last: u128) -> u128 {
    const SEND_INTERVAL: Duration = Duration::from_millis(40);
    let send = |id: u128| async move {
        sleep((id - last_sent) as u32 * SEND_INTERVAL).await;
        scene.call("send", scene.here.directory.send(("sender", 1), id, scene.user, TEXT)).await
    };
    let results = join_all((last_sent + 1..=last).map(send)).await;
    last_sent + results.iter().take_while(|result| result.is_ok()).count() as u128
}

/// Does what a device does, without end. It ignores a repeat, unless it has acknowledged that message.
async fn read_messages(scene: Scene, checker: &Mutex<MessageChecker>) {
    let mut unacknowledged = None;
    loop {
        if let Ok(connection) = log_in(scene).await {
            while let Ok(Some(message)) = connection.next().await {
                if unacknowledged.replace(message.id()) != Some(message.id()) {
                    let id = message.id().to_be_bytes();
                    checker.lock().on_delivered(1, &id, Some(0), message.body(), 0);
                }
                if scene.call("ack", connection.ack(&message)).await.is_err() {
                    break;
                }
                unacknowledged = None;
            }
        }
        sleep(up_to_ms(500)).await;
    }
}

/// Bursts arrive whole and in order at a connection that has read everything. The store pushes the small
/// messages, and the connection has to fetch the large ones between them.
pub(super) async fn receive_pushes(scene: Scene) -> Result<()> {
    const BURSTS: u128 = 3;
    const BODY_BYTES: [usize; 4] = [10, 5_000, 0, 4_096];
    const PER_BURST: u128 = BODY_BYTES.len() as u128;
    let body = |id: u128| vec![id as u8; BODY_BYTES[(id % PER_BURST) as usize]];
    let connection = &log_in(scene).await?;
    let received = &Mutex::new(0);
    let read = async {
        while let Ok(Some(message)) = connection.next().await {
            let due = std::mem::replace(&mut *received.lock(), message.id() + 1);
            let is_due = message.id() == due && *message.body() == body(due);
            let violation = format!("message {} arrives in the place of {due}", message.id());
            scene.check(Guarantee::InOrder, is_due, violation);
            // Without an ack, the next push names this message as its predecessor.
            if rand::random() && scene.call("ack", connection.ack(&message)).await.is_err() {
                break;
            }
        }
    };
    let write_and_wait = async {
        let directory = &scene.here.directory;
        let send = |id| scene.call("send", directory.send(("sender", 1), id, scene.user, body(id)));
        for burst in 0..BURSTS {
            sleep(up_to_ms(1_000)).await;
            try_join_all((burst * PER_BURST..(burst + 1) * PER_BURST).map(send)).await?;
        }
        let observe = || async {
            let count = *received.lock();
            if count == BURSTS * PER_BURST {
                Ok(())
            } else {
                Err(format!("{count} messages have arrived"))
            }
        };
        scene.check_eventually(Guarantee::NothingMissed, DELIVERY_TIMEOUT, observe).await;
        Ok(())
    };
    tokio::select! {
        result = write_and_wait => result,
        () = read => Ok(()),
    }
}

/// A friend comes and goes at the other app. A watch ends up with what a look-up finds.
pub(super) async fn watch_friend(scene: Scene) -> Result<()> {
    let mut watch = scene.call("watch", scene.here.directory.watch([scene.user])).await?;
    let reported = Mutex::new(None);
    let follow = async {
        loop {
            match watch.next().await {
                Ok(presence) => *reported.lock() = Some(presence.sessions),
                Err(_) => sleep(up_to_ms(500)).await,
            }
        }
    };
    let compare = async {
        let _connection = scene.run_there(come_and_perhaps_stay).await;
        scene.wait_for_late_attempts().await;
        let observe = || async {
            let located = scene.locate().await.ok();
            let reported = reported.lock();
            if *reported == located {
                return Ok(());
            }
            Err(format!("the watch has {reported:?}, but a look-up finds {located:?}"))
        };
        scene.check_eventually(Guarantee::WatchesAgree, PRESENCE_TIMEOUT, observe).await;
    };
    tokio::select! {
        () = compare => Ok(()),
        () = follow => unreachable!("a watch has no end"),
    }
}

async fn come_and_perhaps_stay(scene: Scene) -> Option<Connection> {
    let mut connection = None;
    for _ in 0..rand::random_range(1..=4) {
        sleep(up_to_ms(2_000)).await;
        connection = if connection.is_some() { None } else { log_in(scene).await.ok() };
    }
    connection
}
