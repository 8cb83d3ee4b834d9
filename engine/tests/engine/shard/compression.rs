//! Body files of version 2, in which records are compressed where that saves space.

use std::path::{Path, PathBuf};

use bytes::Bytes;
use switchboard_engine::{
    Rules,
    internal::{
        Command, RaiseFormat, ShardOptions,
        fs::{Files as _, sim::Random},
        scrub::scrub,
    },
};

use super::support::{LogDriver, TestReplica, ack, device, enqueue};

/// A replica in which Bob has a mailbox, and the bodies that were sent to him.
struct MailboxOfBob {
    replica: TestReplica,
    driver: LogDriver,
    bodies: Vec<Bytes>,
}

impl MailboxOfBob {
    fn in_format(format: u32) -> Self {
        let replica = TestReplica::new(1, ShardOptions { purge_after_checkpoint: true });
        let driver = LogDriver::initialize(&[&replica], Rules::default());
        let mut mailbox = Self { replica, driver, bodies: Vec::new() };
        mailbox.propose(Command::RaiseFormat(RaiseFormat { to: format }));
        mailbox
    }

    fn propose(&mut self, command: Command) {
        self.driver.propose_one(&[&self.replica], command);
    }

    /// Enqueues the bodies and takes a checkpoint.
    fn store(&mut self, bodies: impl IntoIterator<Item = Bytes>) {
        for body in bodies {
            self.bodies.push(body.clone());
            self.propose(enqueue("bob", 1, self.bodies.len() as u64, body));
        }
        self.checkpoint();
    }

    fn checkpoint(&mut self) {
        self.propose(Command::Tick);
        self.replica.shard.checkpoint().unwrap();
    }
}

fn texts(count: usize) -> impl Iterator<Item = Bytes> {
    (0..count).map(|n| format!("Your parcel {n} will arrive tomorrow between {n} and noon.").into())
}

fn ciphertexts(count: usize, len: usize) -> impl Iterator<Item = Bytes> {
    let mut random = Random::new(len as u64);
    (0..count).map(move |_| (0..len).map(|_| random.next() as u8).collect())
}

fn body_files(replica: &TestReplica) -> Vec<(PathBuf, Vec<u8>)> {
    let mut paths = replica.files.paths();
    paths.retain(|path| path.extension().is_some_and(|extension| extension == "old"));
    paths.sort();
    paths.into_iter().map(|path| (path.clone(), replica.files.content(&path).unwrap())).collect()
}

fn versions(replica: &TestReplica) -> Vec<u8> {
    body_files(replica).iter().map(|(_, content)| content[8]).collect()
}

fn fetch_bodies(replica: &TestReplica) -> Vec<Bytes> {
    replica.fetch(&device("bob", 1)).messages.into_iter().map(|message| message.body).collect()
}

fn stored_len(format: u32, bodies: impl Iterator<Item = Bytes>) -> usize {
    let mut mailbox = MailboxOfBob::in_format(format);
    mailbox.store(bodies);
    assert_eq!(fetch_bodies(&mailbox.replica), mailbox.bodies);
    body_files(&mailbox.replica)[0].1.len()
}

#[test]
fn text_takes_less_space_and_ciphertext_hardly_more() {
    assert!(stored_len(3, texts(1_000)) < stored_len(2, texts(1_000)) / 2);
    let plain = stored_len(2, ciphertexts(1_000, 400));
    assert!((plain..plain + plain / 500).contains(&stored_len(3, ciphertexts(1_000, 400))));
}

#[test]
fn bodies_of_every_size_and_kind_survive_a_power_cut() {
    let mut mailbox = MailboxOfBob::in_format(3);
    let extremes = [Bytes::from(vec![7; 65_000]), Bytes::new()];
    let bodies = texts(150).chain(extremes).chain(ciphertexts(20, 65_000)).chain(texts(500));
    mailbox.store(bodies);
    assert_eq!(fetch_bodies(&mailbox.replica.reopen_after_power_cut()), mailbox.bodies);
}

#[test]
fn files_are_compressed_only_after_the_format_is_raised_and_older_ones_stay() {
    let mut mailbox = MailboxOfBob::in_format(2);
    mailbox.store(texts(100));
    mailbox.propose(Command::RaiseFormat(RaiseFormat { to: 3 }));
    mailbox.store(texts(100));
    let replica = mailbox.replica.reopen();
    assert_eq!(versions(&replica), [1, 2]);
    assert_eq!(fetch_bodies(&replica), mailbox.bodies);
}

#[test]
fn an_import_writes_the_version_of_the_exported_format() {
    for (format, version) in [(2, 1), (3, 2)] {
        let mut mailbox = MailboxOfBob::in_format(format);
        mailbox.store(texts(400));
        let mut export = Vec::new();
        mailbox.replica.shard.export(&mut export).unwrap();
        let other = TestReplica::new(2, ShardOptions::default());
        other.shard.import(&mut &export[..]).unwrap();
        assert_eq!(versions(&other), [version]);
        assert_eq!(fetch_bodies(&other), mailbox.bodies);
    }
}

#[test]
fn a_compressed_file_is_rewritten_when_less_than_half_of_its_messages_wait() {
    let mut mailbox = MailboxOfBob::in_format(3);
    mailbox.store(texts(1_000));
    let first = body_files(&mailbox.replica).remove(0).0;
    let messages = mailbox.replica.fetch(&device("bob", 1)).messages;
    for (acked, is_kept) in [(400, true), (600, false)] {
        mailbox.propose(ack(&device("bob", 1), 0, messages[acked - 1].seq));
        // The first checkpoint counts the messages, and the second acts on the count.
        mailbox.checkpoint();
        mailbox.checkpoint();
        assert_eq!(body_files(&mailbox.replica)[0].0 == first, is_kept);
        assert_eq!(fetch_bodies(&mailbox.replica), mailbox.bodies[acked..]);
    }
}

#[test]
fn a_damaged_index_does_not_stop_checkpoints() {
    let mut mailbox = MailboxOfBob::in_format(3);
    mailbox.store(texts(400));
    let (path, content) = body_files(&mailbox.replica).remove(0);
    mailbox.replica = mailbox.replica.reopen();
    for offset in content.len() as u64 - 16..content.len() as u64 {
        mailbox.replica.files.flip(&path, offset, 64);
        mailbox.checkpoint();
        mailbox.replica.files.flip(&path, offset, 64);
    }
    assert_eq!(body_files(&mailbox.replica), [(path, content)]);
}

#[test]
fn a_second_file_begins_at_64_mib_of_plain_records() {
    let mut mailbox = MailboxOfBob::in_format(3);
    mailbox.propose(Command::SetRules(Rules { mailbox_bytes_max: 1 << 30, ..Rules::default() }));
    mailbox.store((0..1_040).map(|n| vec![n as u8; 65_000].into()));
    assert_eq!(versions(&mailbox.replica), [2, 2]);
    let mut seq = 0;
    let mut bodies = mailbox.bodies.iter();
    while bodies.len() > 0 {
        let page = mailbox.replica.shard.fetch(&device("bob", 1), seq, 64, 4 << 20).unwrap();
        seq = page.messages.last().unwrap().seq;
        assert!(page.messages.iter().all(|message| Some(&message.body) == bodies.next()));
    }
}

#[test]
fn a_flipped_bit_is_found_by_a_scrub_and_never_changes_a_message() {
    let mut mailbox = MailboxOfBob::in_format(3);
    mailbox.store([Bytes::from(vec![7; 17_000])].into_iter().chain(ciphertexts(1, 100)));
    let MailboxOfBob { replica, bodies, .. } = mailbox;
    let (path, content) = body_files(&replica).remove(0);
    // Scrubs run on a copy without the log, which takes long to read.
    let copy = TestReplica::new(2, ShardOptions::default()).files;
    copy.paths().iter().for_each(|other| copy.remove(other).unwrap());
    for other in replica.files.paths().iter().filter(|it| it.parent() != Some(Path::new("/data"))) {
        let dir = other.parent().unwrap();
        let name = other.file_name().unwrap().to_str().unwrap();
        copy.create_dir_all(dir).unwrap();
        let bytes = replica.files.content(other).unwrap();
        switchboard_engine::internal::fs::write_atomic(&copy, dir, name, &bytes).unwrap();
    }
    let find_faults = || scrub(&copy, Path::new("/data"), 1, &|_| {}).unwrap().faults;
    assert_eq!(find_faults(), []);
    // The day in the header has no CRC and is never read.
    for offset in (0..content.len() as u64).filter(|offset| !(20..24).contains(offset)) {
        let flip =
            || [&copy, &replica.files].map(|files| files.flip(&path, offset, 1 << (offset % 8)));
        flip();
        let faults = find_faults();
        assert!(faults.len() == 1 && faults[0].file == path, "{offset}: {faults:?}");
        match replica.open_again().unwrap().fetch(&device("bob", 1), 0, 10, 1 << 20) {
            Ok(page) => assert!(page.messages.iter().map(|it| &it.body).eq(&bodies), "{offset}"),
            Err(error) => assert!(error.to_string().contains(path.to_str().unwrap()), "{error}"),
        }
        flip();
    }
}
