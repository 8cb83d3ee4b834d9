//! Runs the script of network events that all platforms share.

use std::time::Duration;

use bytes::BytesMut;
use prost::Message as _;
use switchboard_api::{device::v1::ClientFrame, frame::Decoder};
use switchboard_core::text_ids::{format_hex, parse_hex};
use switchboard_device::Code;
use switchboard_messenger::{
    DatabaseKey, DeviceOptions, MessageBody, Messenger, MessengerEvent, Update,
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
    time::timeout,
};

const SCRIPT: &str = include_str!("../../../core/tests/conformance/network.txt");

/// `None` for an event that the script leaves out.
fn describe(update: Update) -> Option<String> {
    Some(match update {
        Update::Offline { code, replaced, fatal, .. } => {
            let stopped = if replaced || fatal { " stopped" } else { "" };
            let refused = if code == Some(Code::Unauthenticated) { " tokenRefused" } else { "" };
            format!("offline{stopped}{refused}")
        }
        Update::PushTokenRefused { reason } => format!("pushTokenRefused {reason}"),
        Update::RenewalFailed { reason } => format!("renewalFailed {reason}"),
        Update::Messenger(event) => match event {
            MessengerEvent::WrongClock { .. } => return None,
            MessengerEvent::Message(message) => {
                let MessageBody::Text(text) = message.body else { panic!("{message:?}") };
                format!("message {} {text}", message.key.from_user.escape_ascii())
            }
            MessengerEvent::State { state, .. } => format!("state {state:?}").to_lowercase(),
            MessengerEvent::WaitingForKeys { user } => {
                format!("waitingForKeys {}", user.escape_ascii())
            }
            other => format!("{other:?}").to_lowercase(),
        },
        other => format!("{other:?}").to_lowercase(),
    })
}

/// Skips frames until one has this field.
async fn await_frame((stream, received): &mut (TcpStream, BytesMut), field: u8) {
    loop {
        match Decoder::new().next::<ClientFrame>(received).unwrap() {
            Some(frame) if frame.encode_to_vec()[0] >> 3 == field => return,
            Some(_) => {}
            None => assert_ne!(stream.read_buf(received).await.unwrap(), 0, "closed"),
        }
    }
}

#[tokio::test]
async fn the_application_gets_the_events_of_the_script() {
    let dir = tempfile::tempdir().unwrap();
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let gateway = listener.local_addr().unwrap().to_string().parse().unwrap();
    let options = DeviceOptions::new("alice", 1, vec![gateway]);
    let key = DatabaseKey::create();
    let (alice, mut updates) =
        Messenger::start(options, dir.path().join("db"), &key).await.unwrap();
    let mut connection = None;
    let mut id = String::new();
    let mut run = async |line: &str| match line.split_once(' ').unwrap_or((line, "")) {
        ("accept", _) => {
            let accepted = (listener.accept().await.unwrap().0, BytesMut::new());
            await_frame(connection.insert(accepted), 1).await;
        }
        ("await", field) => await_frame(connection.as_mut().unwrap(), field.parse().unwrap()).await,
        ("send", hex) => {
            let frame = parse_hex(&hex.replace("ID", &id)).unwrap();
            let mut bytes = Vec::new();
            prost::encode_length_delimiter(frame.len(), &mut bytes).unwrap();
            bytes.extend(frame);
            connection.as_mut().unwrap().0.write_all(&bytes).await.unwrap();
        }
        ("close", _) => connection = None,
        ("write", user) => id = format_hex(&alice.send(user, "hello").await.unwrap()),
        ("reconnect", _) => alice.connection().go_online(),
        ("event", expected) => loop {
            if let Some(event) = describe(updates.recv().await.unwrap()) {
                break assert_eq!(event, expected);
            }
        },
        _ => panic!("unknown step: {line}"),
    };
    for line in SCRIPT.lines().filter(|line| !line.is_empty() && !line.starts_with('#')) {
        timeout(Duration::from_secs(60), run(line)).await.expect(line);
    }
}
