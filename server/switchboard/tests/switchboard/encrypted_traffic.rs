//! Searches everything that the server gets or writes for the text of an encrypted message.

use std::io::{Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use switchboard_harness::{dev_args, parse_json};

use crate::support::{command, run_successfully, spawn};

/// Compression does not shorten these texts, so only encryption can hide them.
const SECRET: &str = "Zq7#Kx9!Vw2$";
const PLAIN: &str = "Jy4%Xb8&Qf3@";

/// The bytes of each direction of each connection.
type RecordedStreams = Arc<Mutex<Vec<Vec<u8>>>>;

/// Passes connections on to `gateway`, and records them. Returns the address to connect to.
fn start_recorder(gateway: String, streams: RecordedStreams) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let address = listener.local_addr().unwrap().to_string();
    std::thread::spawn(move || {
        for device in listener.incoming() {
            let device = device.unwrap();
            let gateway = TcpStream::connect(&gateway).unwrap();
            for (from, to) in [(&device, &gateway), (&gateway, &device)] {
                let from = from.try_clone().unwrap();
                let to = to.try_clone().unwrap();
                let streams = streams.clone();
                std::thread::spawn(move || record(from, to, &streams));
            }
        }
    });
    address
}

fn record(mut from: TcpStream, mut to: TcpStream, streams: &RecordedStreams) {
    let position = {
        let mut streams = streams.lock();
        streams.push(Vec::new());
        streams.len() - 1
    };
    let mut bytes = [0; 4096];
    while let Ok(length @ 1..) = from.read(&mut bytes) {
        streams.lock()[position].extend_from_slice(&bytes[..length]);
        if to.write_all(&bytes[..length]).is_err() {
            break;
        }
    }
    // Fails if the other side has closed the connection first.
    let _ = to.shutdown(Shutdown::Write);
}

fn read_files(dir: &Path) -> Vec<Vec<u8>> {
    let paths = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap().path());
    let read = |path: &Path| match path.is_dir() {
        true => read_files(path),
        false => vec![std::fs::read(path).unwrap()],
    };
    paths.flat_map(|path| read(&path)).collect()
}

fn contains(places: &[Vec<u8>], text: &str) -> bool {
    places.iter().any(|bytes| String::from_utf8_lossy(bytes).contains(text))
}

#[test]
fn an_encrypted_text_is_in_no_file_log_or_connection() {
    let data = tempfile::tempdir().unwrap();
    let devices = tempfile::tempdir().unwrap();
    let mut dev = command(dev_args(data.path()));
    dev.env("SWITCHBOARD_LOG__FILTER", "info,switchboard=trace");
    let mut dev = spawn(dev);
    let streams = RecordedStreams::default();
    let gateway =
        start_recorder(dev.wait_ready().unwrap()["gateway-tcp"].to_string(), streams.clone());
    let run = |user: &str, args: &[&str]| {
        run_successfully([&["device", "--as", user, "--gateway", &gateway], args].concat())
    };
    let [alice, bob] = ["alice", "bob"].map(|user| devices.path().join(user).display().to_string());
    run("bob", &["--data", &bob, "recv"]);
    run("alice", &["--data", &alice, "send", "bob", SECRET]);
    assert_eq!(parse_json(&run("bob", &["--data", &bob, "recv"]))["text"], SECRET);
    run("carol", &["send", "dave", PLAIN]);

    let logs = vec![dev.stderr().into_bytes()];
    let files = read_files(data.path());
    let traffic = streams.lock().clone();
    assert!(contains(&files, PLAIN) && contains(&traffic, PLAIN), "the search finds plain texts");
    assert!(contains(&logs, "INFO"), "the log filter is in effect");
    assert!(!contains(&files, SECRET), "in the files of the server");
    assert!(!contains(&logs, SECRET), "in the logs");
    assert!(!contains(&traffic, SECRET), "in the traffic");
    assert!(!contains(&read_files(devices.path()), SECRET), "in the files of the devices");
}
