//! Two users with three devices each write to each other, while their devices and the server are
//! killed at random times.
//!
//! `scripts/encrypted-kills` sets these variables for longer runs:
//!
//! | variable | default | meaning |
//! |---|---|---|
//! | `SWITCHBOARD_TEST_MESSAGES` | 180 | number of messages |
//! | `SWITCHBOARD_TEST_KILLS` | 1 | kills of the server |

use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use crate::dev::parse_json;
use crate::support::cluster::TestServer;
use crate::support::{TestProcess, env_or, run_successfully};

const DEVICES: [&str; 6] = ["alice", "alice/2", "alice/3", "bob", "bob/2", "bob/3"];
/// How long a device may take to send or to receive the remaining messages after the last kill.
const BACKLOG_TIMEOUT: Duration = Duration::from_secs(300);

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
        let new = TestProcess::start(self.args(device, &["recv", "--follow"]));
        let code = new.wait_for_message("--data DIR link ");
        let old = TestProcess::start(self.args(by, &["link", &code]));
        new.wait_for_message("this device belongs to the account");
        drop(old);
    }

    /// Writes `count` messages. The device is killed after random times, and continues with the
    /// first message that it has not stored.
    fn write(&self, device: &str, count: usize, random: &mut StdRng) {
        let to = if device.starts_with("alice") { "bob" } else { "alice" };
        let prefix = format!("{}:", device.replace('/', "-"));
        loop {
            let stored = self.search_texts(device, &prefix).len();
            let mut chat = TestProcess::start(self.args(device, &["chat", to]));
            let killed_at = Instant::now() + Duration::from_millis(random.random_range(300..3_000));
            for number in stored..count {
                if Instant::now() >= killed_at {
                    break;
                }
                chat.write_line(&format!("{prefix} {number:06}"));
                std::thread::sleep(Duration::from_millis(random.random_range(0..20)));
            }
            if Instant::now() < killed_at {
                chat.write_line("/quit");
                // The chat first sends the messages that were written while the server was down.
                let deadline = Instant::now() + BACKLOG_TIMEOUT;
                while chat.is_running() && Instant::now() < deadline {
                    std::thread::sleep(Duration::from_millis(20));
                }
                if chat.wait().success() {
                    return;
                }
                // The chat gives up if the server is unreachable for long. The next one continues.
                assert!(chat.stderr().contains("disconnected"), "{device}: {}", chat.stderr());
                continue;
            }
            chat.kill();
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
        assert_eq!(texts.len(), total, "{device}");
        for sender in DEVICES {
            let prefix = format!("{}:", sender.replace('/', "-"));
            let of_sender: Vec<_> = texts.iter().filter(|it| it.starts_with(&prefix)).collect();
            assert!(
                of_sender.is_sorted(),
                "{device} has the messages of {sender} in another order"
            );
            assert_eq!(of_sender.len(), total / DEVICES.len(), "{device}, {sender}");
        }
    }
}

fn start_server(data: &Path) -> TestServer {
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
    let mut server = TestServer::start("dev", &["--data", &data], &addresses);
    server.process.wait_ready();
    server
}

#[test]
fn killed_devices_with_encryption_show_every_message_once_and_in_order() {
    let seed = env_or("SWITCHBOARD_TEST_SEED", u64::from(std::process::id()));
    let messages: usize = env_or("SWITCHBOARD_TEST_MESSAGES", 180);
    let kills: u32 = env_or("SWITCHBOARD_TEST_KILLS", 1);
    eprintln!("seed {seed} (SWITCHBOARD_TEST_SEED)");
    let dir = tempfile::tempdir().unwrap();
    let mut server = start_server(dir.path());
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
            if server.kills < kills {
                server.kill_and_restart(&mut random);
            }
        }
    });
    DEVICES.iter().for_each(|device| devices.check(device, count * DEVICES.len()));
}
