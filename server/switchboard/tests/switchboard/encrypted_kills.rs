//! Two users with three devices each write to each other, while their devices and the server are
//! killed at random times.
//!
//! Set these variables for a longer run:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_MESSAGES` | 180 | number of messages |
//! | `SWITCHBOARD_TEST_KILLS` | 1 | kills of the server |

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};
use switchboard_harness::checker::body_hash;
use switchboard_harness::{InboxMessage, TestProcess, check_inbox, parse_json};

use crate::support::{env_or, run_successfully, start_process, start_server};

const DEVICES: [&str; 6] = ["alice", "alice/2", "alice/3", "bob", "bob/2", "bob/3"];
/// How long a device may take to send or to receive the remaining messages after the last kill.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(300);

fn text_prefix(device: &str) -> String {
    format!("{}:", device.replace('/', "-"))
}

fn numbered_text(device: &str, number: usize) -> String {
    format!("{} {number:06}", text_prefix(device))
}

struct KilledDevices {
    gateway: String,
    data: PathBuf,
}

impl KilledDevices {
    fn args(&self, device: &str, args: &[&str]) -> Vec<String> {
        let data = self.data.join(device.replace('/', "-")).display().to_string();
        let mut all = vec!["device", "--as", device, "--gateway", &self.gateway, "--data", &data];
        all.extend(args);
        all.into_iter().map(str::to_owned).collect()
    }

    /// The texts on a device that contain `wanted`, in the order in which they were stored.
    fn search_texts(&self, device: &str, wanted: &str) -> Vec<String> {
        let found = run_successfully(self.args(device, &["search", wanted, "--limit", "1000000"]));
        let text = |line: &str| parse_json(line)["text"].as_str().unwrap().to_owned();
        let mut texts: Vec<String> = found.lines().map(text).collect();
        texts.reverse();
        texts
    }

    fn link(&self, device: &str, by: &str) {
        let new = start_process(self.args(device, &["recv", "--follow"]));
        let code = new.wait_for_message("--data DIR link ");
        let old = start_process(self.args(by, &["link", &code]));
        new.wait_for_message("this device belongs to the account");
        drop(old);
    }

    /// Writes `count` messages. The device is killed after random times, and continues with the
    /// first message that it has not stored.
    fn write(&self, device: &str, count: usize, random: &mut StdRng) {
        let to = if device.starts_with("alice") { "bob" } else { "alice" };
        loop {
            let stored = self.search_texts(device, &text_prefix(device)).len();
            let mut chat = start_process(self.args(device, &["chat", to]));
            let killed_at = Instant::now() + Duration::from_millis(random.random_range(300..3_000));
            for number in stored..count {
                if Instant::now() >= killed_at {
                    break;
                }
                chat.write_line(&numbered_text(device, number));
                std::thread::sleep(Duration::from_millis(random.random_range(0..20)));
            }
            if Instant::now() < killed_at {
                chat.write_line("/quit");
                // The chat first sends the messages that were written while the server was down.
                let deadline = Instant::now() + BACKLOG_TIMEOUT;
                while chat.is_running() && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(20));
                }
                if chat.wait().unwrap().success() {
                    return;
                }
                // The chat gives up if the server is unreachable for long. The next one continues.
                assert!(chat.stderr().contains("disconnected"), "{device}: {}", chat.stderr());
                continue;
            }
            chat.kill().unwrap();
        }
    }

    /// Receives until the device has all messages, and checks them.
    fn check(&self, device: &str, total: usize) {
        let deadline = Instant::now() + BACKLOG_TIMEOUT;
        let texts = loop {
            run_successfully(self.args(device, &["recv"]));
            let texts = self.search_texts(device, ":");
            if texts.len() >= total {
                break texts;
            }
            assert!(Instant::now() < deadline, "{device} has {} of {total}", texts.len());
        };
        // A text names its sender and its number, so the text serves as the id.
        let message = |text: &String| {
            let from = DEVICES.iter().position(|sender| text.starts_with(&text_prefix(sender)));
            let from = from.expect("a device wrote it");
            let body = text.clone().into_bytes();
            InboxMessage { id: body_hash(&body), from, body }
        };
        let texts_of = |sender| (0..total / DEVICES.len()).map(move |it| numbered_text(sender, it));
        let written: Vec<_> =
            DEVICES.into_iter().flat_map(texts_of).map(|it| message(&it)).collect();
        let checked = check_inbox(&written, &texts.iter().map(message).collect::<Vec<_>>());
        checked.unwrap_or_else(|error| panic!("{device}: {error}"));
    }
}

fn start_dev(data: &Path) -> TestProcess {
    let data = data.join("server").display().to_string();
    let addresses = [
        "--listen-tcp",
        "--listen-tls",
        "--listen-ws",
        "--listen-quic",
        "--listen-store",
        "--listen-gateway",
        "--listen-chat",
        "--http-store",
        "--http-gateway",
        "--http-chat",
    ];
    let mut server = start_server("dev", &["--data", &data], &addresses);
    server.wait_ready().unwrap();
    server
}

#[test]
fn killed_devices_with_encryption_show_every_message_once_and_in_order() {
    let seed = env_or("SWITCHBOARD_TEST_SEED", u64::from(std::process::id()));
    let messages: usize = env_or("SWITCHBOARD_TEST_MESSAGES", 180);
    let mut kills_left: u32 = env_or("SWITCHBOARD_TEST_KILLS", 1);
    eprintln!("seed {seed} (SWITCHBOARD_TEST_SEED)");
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_dev(dir.path());
    let devices =
        KilledDevices { gateway: server.arg("--listen-tcp"), data: dir.path().to_owned() };
    for user in ["alice", "bob"] {
        run_successfully(devices.args(user, &["recv"]));
        devices.link(&format!("{user}/2"), user);
        devices.link(&format!("{user}/3"), user);
    }
    let count = messages.div_ceil(DEVICES.len());
    std::thread::scope(|scope| {
        let mut writers = Vec::new();
        for (number, device) in (0_u64..).zip(DEVICES) {
            let devices = &devices;
            let mut random = StdRng::seed_from_u64(seed.wrapping_add(number));
            writers.push(scope.spawn(move || devices.write(device, count, &mut random)));
        }
        let mut random = StdRng::seed_from_u64(seed);
        while !writers.iter().all(|writer| writer.is_finished()) {
            std::thread::sleep(Duration::from_millis(random.random_range(1_000..4_000)));
            if kills_left > 0 {
                kills_left -= 1;
                server.kill_and_restart(&mut random).unwrap();
            }
        }
    });
    DEVICES.iter().for_each(|device| devices.check(device, count * DEVICES.len()));
}
