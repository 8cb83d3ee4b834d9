//! Blocks, the policy and reports, on the command line and in messengers.

use switchboard_api::v1::{
    AccessEntry, ChangeAccessRequest, ListReportsRequest, Report, change_access_request::Item,
};
use switchboard_core::runtime::Call;
use switchboard_device::{Offline, Outgoing, new_message_id};
use switchboard_harness::parse_json;
use switchboard_messenger::{
    AccessChange, AccessPolicy, DatabaseKey, DeviceOptions, MESSAGE_BYTES_MAX, MessageBody,
    MessageDetails, MessageKey, MessageState, Messenger, MessengerEvent as Event, Update,
};
use switchboard_sdk::{Client, ClientOptions};
use tokio::{
    sync::mpsc,
    time::{Duration, timeout},
};

use crate::encrypted_devices::LinkedDevices;
use crate::support::{run, run_successfully, start_process, text};

struct Person {
    messenger: Messenger,
    updates: mpsc::Receiver<Update>,
}

impl LinkedDevices {
    async fn open_device(&self, user: &'static str, device: u16) -> Person {
        let options = DeviceOptions::new(
            user,
            device,
            vec![self.dev.address("gateway-tcp").parse().unwrap()],
        );
        let path = self.data.path().join(format!("{user}-{device}.db"));
        let key = DatabaseKey::from_bytes([1; 32]);
        let (messenger, updates) = Messenger::start(options, path, &key).await.unwrap();
        Person { messenger, updates }
    }

    async fn register(&self, user: &'static str) -> Person {
        let mut person = self.open_device(user, 1).await;
        person.expect(|it| *it == Event::Linked).await;
        person
    }

    async fn link(&self, user: &'static str, device: u16, by: &Person) -> Person {
        let mut new = self.open_device(user, device).await;
        if let Event::NotLinked { code, .. } =
            new.expect(|it| matches!(it, Event::NotLinked { .. })).await
        {
            by.messenger.link(code).await.unwrap();
        }
        new.expect(|it| matches!(it, Event::History { is_complete: true, .. })).await;
        new
    }

    fn store(&self) -> Client {
        Client::connect(&[self.dev.address("store-grpc")], ClientOptions::default()).unwrap()
    }

    /// The reports that the store has verified.
    async fn reports(&self) -> Vec<Report> {
        let store = self.store();
        let mut reports = Vec::new();
        for shard in 0.. {
            let request = ListReportsRequest { shard, ..<_>::default() };
            let Ok(page) = store.list_reports(request).await else { break };
            reports.extend(page.reports);
        }
        reports
    }
}

fn texts_of(report: &Report) -> Vec<String> {
    report.messages.iter().map(|it| text(&it.content.as_ref().unwrap().body)).collect()
}

impl Person {
    async fn next_update(&mut self) -> Update {
        timeout(Duration::from_secs(60), self.updates.recv()).await.unwrap().unwrap()
    }

    async fn expect(&mut self, is_wanted: impl Fn(&Event) -> bool) -> Event {
        loop {
            match self.next_update().await {
                Update::Messenger(event) if is_wanted(&event) => return event,
                _ => {}
            }
        }
    }

    async fn state(&self, id: [u8; 16]) -> MessageState {
        self.messenger.sent_message(id).await.unwrap().unwrap().state
    }

    async fn wait_for_state(&mut self, id: [u8; 16], state: MessageState) {
        while self.state(id).await < state {
            self.next_update().await;
        }
    }

    async fn send(&mut self, to: &str, text: &str) -> [u8; 16] {
        let id = self.messenger.send(to, text).await.unwrap();
        self.wait_for_state(id, MessageState::Sent).await;
        id
    }

    /// Waits for the last of `texts`. The conversation then has exactly these, and no gap.
    async fn expect_texts(&mut self, with: &str, texts: &[&str]) {
        loop {
            let timeline = self.messenger.timeline(with, None, 100).await.unwrap();
            let found: Vec<_> =
                timeline.page.messages.iter().filter_map(|it| it.body.text()).collect();
            if found.last() == texts.last() {
                return assert_eq!((&found[..], timeline.marks.len()), (texts, 0));
            }
            self.next_update().await;
        }
    }

    async fn change(&mut self, change: AccessChange) {
        self.messenger.change_access(change).await.unwrap();
        while self.messenger.access_list().await.unwrap().has_unsent_changes {
            self.next_update().await;
        }
    }

    async fn go_offline(&mut self) {
        self.messenger.connection().go_offline(Offline::Goodbye).await;
        while !matches!(self.next_update().await, Update::Offline { .. }) {}
    }

    async fn go_online(&mut self) {
        self.messenger.connection().go_online();
        while self.next_update().await != Update::Drained {}
    }

    /// Returns when the device has received and sent all that waits.
    async fn catch_up(&mut self) {
        self.go_offline().await;
        self.go_online().await;
    }
}

#[tokio::test]
async fn the_command_line_reports_blocks_and_unblocks() {
    let devices = LinkedDevices::start();
    let run_plain = |user, args: &[&str]| run_successfully(devices.dev.device_args(user, args));
    devices.receive("bob");
    devices.run("mallory", &["send", "bob", "abuse"]);
    run_plain("mallory/2", &["send", "bob", "not encrypted"]);
    let printed = devices.run("bob", &["report", "mallory", "--reason", "rude"]);
    assert_eq!(printed.trim(), "reported mallory; messages: 1; left out for lack of proof: 1");
    let [report] = &devices.reports().await[..] else { panic!("not one report") };
    assert_eq!((&report.reason[..], texts_of(report)), ("rude", vec!["abuse".to_owned()]));

    assert_eq!(devices.run("bob", &["block", "mallory"]).trim(), "blocked mallory");
    devices.run("mallory", &["send", "bob", "during"]);
    assert_eq!(devices.receive("bob"), [""; 0]);
    let mut chat = start_process(devices.args("bob", &["chat", "mallory"]));
    chat.wait_for_message("until you type /unblock");
    chat.write_line("/unblock\n/report again\n/quit");
    assert!(chat.wait().unwrap().success());
    devices.run("mallory", &["send", "bob", "after"]);
    assert_eq!(devices.receive("bob"), ["after"]);
    assert_eq!(run(devices.args("bob", &["block", "bob"])).status.code(), Some(2));

    let mut chat = start_process(devices.dev.device_args("carol", &["chat", "bob"]));
    chat.write_line("/block trudy\n/quit");
    assert!(chat.wait().unwrap().success());
    run_plain("trudy", &["send", "carol", "during"]);
    run_plain("carol", &["report", "trudy"]);
    run_plain("carol", &["unblock", "trudy"]);
    run_plain("trudy", &["send", "carol", "after"]);
    assert_eq!(parse_json(&run_plain("carol", &["recv"]))["text"], "after");
    assert_eq!(devices.reports().await.len(), 3);
}

#[tokio::test]
async fn a_device_that_was_away_shows_and_answers_nothing_of_a_blocked_user() {
    let devices = LinkedDevices::start();
    let mut bob = devices.register("bob").await;
    let mut mallory = devices.register("mallory").await;
    let shown = mallory.send("bob", "shown").await;
    mallory.wait_for_state(shown, MessageState::Delivered).await;
    bob.go_offline().await;
    let in_mailbox = mallory.send("bob", "in the mailbox").await;
    // The back end blocks so many users that Mallory is on the second page.
    let users = (0..1_100).map(|number| number.to_string()).chain(["mallory".to_owned()]);
    let block =
        |user: String| AccessEntry { user: user.into(), blocked: Some(true), ..<_>::default() };
    for entries in users.map(block).collect::<Vec<_>>().chunks(256) {
        let change = Item { user: "bob".into(), entries: entries.to_vec(), ..<_>::default() };
        let request = ChangeAccessRequest { items: vec![change], ..Default::default() };
        devices.store().change_access(request).await.unwrap();
    }
    bob.messenger.show("mallory", vec![shown]).await.unwrap();
    bob.go_online().await;
    assert_eq!(bob.messenger.access_list().await.unwrap().blocked.len(), 1_101);
    bob.messenger.set_typing("mallory", true).await.unwrap();
    bob.send("mallory", "stop it").await;
    let next = mallory.expect(|it| matches!(it, Event::Typing { .. } | Event::Message(_))).await;
    assert!(matches!(next, Event::Message(_)), "{next:?}");
    bob.expect_texts("mallory", &["shown", "stop it"]).await;
    bob.change(AccessChange::Unblock("mallory".into())).await;
    bob.catch_up().await;
    mallory.catch_up().await;
    assert_eq!(mallory.state(shown).await, MessageState::Delivered);
    assert_eq!(mallory.state(in_mailbox).await, MessageState::Sent);
}

#[tokio::test]
async fn the_messages_of_a_block_reach_no_device_afterwards_and_leave_no_gap() {
    let devices = LinkedDevices::start();
    let mut phone = devices.register("bob").await;
    let mut mallory = devices.register("mallory").await;
    let mut laptop = devices.link("bob", 2, &phone).await;
    mallory.send("bob", "before").await;
    for device in [&mut phone, &mut laptop] {
        device.expect_texts("mallory", &["before"]).await;
    }
    laptop.go_offline().await;
    phone.change(AccessChange::Block("mallory".into())).await;
    let during = mallory.send("bob", "during").await;
    phone.change(AccessChange::Unblock("mallory".into())).await;
    // A new device makes the sender repeat what is not delivered.
    let mut tablet = devices.link("bob", 3, &phone).await;
    phone.catch_up().await;
    mallory.send("bob", "after").await;
    mallory.catch_up().await;
    mallory.send("bob", "last").await;
    laptop.go_online().await;
    for device in [&mut phone, &mut laptop, &mut tablet] {
        device.expect_texts("mallory", &["before", "after", "last"]).await;
    }
    mallory.catch_up().await;
    assert_eq!(mallory.state(during).await, MessageState::Sent);

    laptop.change(AccessChange::Block("mallory".into())).await;
    while !tablet.messenger.access_list().await.unwrap().is_blocked(b"mallory") {
        tablet.expect(|it| *it == Event::AccessChanged).await;
    }
    // The history has the proofs too.
    tablet.messenger.report("mallory", None, "").await.unwrap();
    tablet.expect(|it| matches!(it, Event::Reported { .. })).await;
    assert_eq!(texts_of(&devices.reports().await[0]), ["before", "after", "last"]);
}

#[tokio::test]
async fn a_user_who_is_not_allowed_is_told_so_and_can_retry() {
    let devices = LinkedDevices::start();
    let mut alice = devices.register("alice").await;
    let mut bob = devices.register("bob").await;
    bob.change(AccessChange::Policy(AccessPolicy::AllowedOnly)).await;
    // The first message needs keys, and the second one has a session.
    for texts in [&["one"][..], &["one", "two"]] {
        let message_id = alice.messenger.send("bob", texts[texts.len() - 1]).await.unwrap();
        alice
            .expect(|it| *it == Event::NotAllowed { conversation: "bob".into(), message_id })
            .await;
        assert_eq!(alice.state(message_id).await, MessageState::Refused);
        bob.change(AccessChange::Allow("alice".into())).await;
        alice.messenger.retry(message_id).await.unwrap();
        bob.expect_texts("alice", texts).await;
        bob.change(AccessChange::Disallow("alice".into())).await;
    }
    let refused = text(&run(devices.args("carol", &["send", "bob", "hi"])).stderr);
    assert!(refused.contains("not allowed to write"), "{refused}");
}

#[tokio::test]
async fn a_large_report_and_a_block_outlive_a_restart() {
    let devices = LinkedDevices::start();
    let mut bob = devices.register("bob").await;
    let mut mallory = devices.register("mallory").await;
    // The first message is lost, so its repeat carries the proof.
    bob.go_offline().await;
    let mut ids = vec![mallory.send("bob", "lost").await];
    let store = devices.dev.address("store-grpc");
    run_successfully(["mailbox", "purge", "bob/1", "--reason", "test", "--store", &store]);
    bob.go_online().await;
    let reply =
        MessageDetails::reply(&MessageKey { from_user: "mallory".into(), message_id: ids[0] });
    let mut bodies = vec![MessageBody::with_details("a reply", &reply).unwrap(); 100];
    bodies.extend(vec![MessageBody::Data(vec![b'x'; MESSAGE_BYTES_MAX]); 2]);
    for body in bodies {
        ids.push(mallory.messenger.send_body("bob", body).await.unwrap());
    }
    for id in &ids {
        mallory.wait_for_state(*id, MessageState::Delivered).await;
    }
    bob.go_offline().await;
    let named = [&ids[..], &[ids[0], [9; 16]]].concat();
    let summary = bob.messenger.report("mallory", Some(named), "r".repeat(2_048)).await.unwrap();
    assert_eq!((summary.included, summary.unproven), (ids, vec![[9; 16]]));
    bob.messenger.change_access(AccessChange::Block("mallory".into())).await.unwrap();
    bob.messenger.shutdown().await;

    let mut bob = devices.open_device("bob", 1).await;
    assert!(bob.messenger.access_list().await.unwrap().is_blocked(b"mallory"));
    bob.expect(|it| matches!(it, Event::Reported { .. })).await;
    let reports = devices.reports().await;
    assert_eq!(reports.iter().map(|it| it.messages.len()).collect::<Vec<_>>(), [100, 2, 1]);
    assert_eq!(texts_of(&reports[0])[..2], ["lost", "a reply"]);
}

#[tokio::test]
async fn a_receipt_of_a_third_user_changes_no_message() {
    let devices = LinkedDevices::start();
    let mut alice = devices.register("alice").await;
    let mallory = devices.register("mallory").await;
    devices.register("bob").await.go_offline().await;
    let to_bob = alice.send("bob", "hi").await;
    let to_mallory = alice.send("mallory", "hi").await;
    mallory.messenger.connection().read(&"alice".into(), vec![to_bob, [9; 16], to_mallory]);
    alice.wait_for_state(to_mallory, MessageState::Read).await;
    assert_eq!(alice.state(to_bob).await, MessageState::Sent);
    assert_eq!(alice.messenger.sent_message([9; 16]).await.unwrap(), None);
}

#[tokio::test]
async fn a_reused_id_hides_no_message_receipt_or_proof() {
    let devices = LinkedDevices::start();
    let mut bob = devices.register("bob").await;
    let message_id = new_message_id();
    let mut alice = devices.register("alice").await;
    let mut mallory = devices.register("mallory").await;
    for (from, to, text) in
        [(&mut bob, "mallory", "own"), (&mut mallory, "bob", "abuse"), (&mut alice, "bob", "hi")]
    {
        let to_user = to.into();
        let body = MessageBody::Text(text.into());
        from.messenger.call_with_output(Call::Send { message_id, to_user, body }).await.unwrap();
        from.wait_for_state(message_id, MessageState::Delivered).await;
    }
    let other = Outgoing {
        message_id,
        to_user: "bob".into(),
        to_device: 0,
        ttl_ms: 0,
        body: "kind".into(),
    };
    devices.open_device("mallory", 2).await.messenger.connection().send(other).await.unwrap();
    bob.go_offline().await;
    for user in ["mallory", "alice"] {
        bob.messenger.show(user, vec![message_id]).await.unwrap();
    }
    bob.go_online().await;
    bob.expect_texts("mallory", &["own", "abuse"]).await;
    alice.wait_for_state(message_id, MessageState::Read).await;
    mallory.wait_for_state(message_id, MessageState::Read).await;
    bob.messenger.report("mallory", Some(vec![message_id]), "").await.unwrap();
    bob.expect(|it| matches!(it, Event::Reported { .. })).await;
    assert_eq!(texts_of(&devices.reports().await[0]), ["abuse"]);
}
