//! What a file discloses, what its message proves, and what it costs the storage.

use std::fs;

use axum::{Router, http::StatusCode};
use serde_json::json;
use switchboard_api::files::CHUNK_BYTES;
use switchboard_core::text_ids::format_hex;
use switchboard_harness::{parse_json, wait_until};
use switchboard_messenger::{
    ConversationError, DatabaseKey, DeviceOptions, FileError, FileOptions, Messenger,
};

use crate::{
    encrypted_devices::LinkedDevices,
    support::{run, run_successfully, text},
};

const PHOTO: &[u8] = b"\xff\xd8\xff\xe1\0\x15Exif\0\x0052.52N 13.40E\xff\xda\0\x02pixels\xff\xd9";
const CLEANED_PHOTO: &[u8] = b"\xff\xd8\xff\xda\0\x02pixels\xff\xd9";
const CLEANED_PHOTO_SHA256: &str =
    "770e1a41a0ef97ea968bb702e18073282bafc0070ddd9c831b23b04a22f9bef5";
/// Has a location in its tags and in its subtitles.
const VIDEO: &[u8] = include_bytes!("../../../../client/core/tests/located.mp4");

fn has_location(video: &[u8]) -> bool {
    String::from_utf8_lossy(video).contains("12.3456")
}

async fn start_carol(devices: &LinkedDevices) -> Messenger {
    let gateways = vec![devices.dev.address("gateway-tcp").parse().unwrap()];
    let options = DeviceOptions::new("carol", 1, gateways);
    let key = DatabaseKey::from_bytes([1; 32]);
    let (carol, mut updates) =
        Messenger::start(options, devices.path("carol.db"), &key).await.unwrap();
    tokio::spawn(async move { while updates.recv().await.is_some() {} });
    carol
}

#[test]
fn a_photo_leaves_without_its_location_unless_it_is_sent_as_a_file() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    devices.send_file("cat.jpg", PHOTO);
    devices.run("alice", &["send", "bob", "--file", &devices.path("cat.jpg"), "--as-file"]);
    let lines = devices.lines("bob", &["recv", "--save-to", &devices.path("saved")]);
    let saved = lines.iter().map(|it| fs::read(it["file"]["path"].as_str().unwrap()).unwrap());
    assert_eq!(saved.collect::<Vec<_>>(), [CLEANED_PHOTO, PHOTO]);
}

#[test]
fn a_video_leaves_without_its_location_or_with_a_warning() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    devices.send_file("cat.MOV", VIDEO);
    let lines = devices.lines("bob", &["recv", "--save-to", &devices.path("saved")]);
    let saved = fs::read(lines[0]["file"]["path"].as_str().unwrap()).unwrap();
    assert!(has_location(VIDEO) && !has_location(&saved));
    assert_eq!(saved.len(), VIDEO.len());

    for (name, content, is_sent) in [("cut.mp4", &VIDEO[..700], false), ("cat.avi", b"RIFF", true)]
    {
        fs::write(devices.path(name), content).unwrap();
        let ended = run(devices.args("alice", &["send", "bob", "--file", &devices.path(name)]));
        assert!(text(&ended.stderr).contains("may have a location"), "{ended:?}");
        assert_eq!(ended.status.success(), is_sent);
    }
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_video_is_cleaned_in_every_chunk_and_is_forwarded_without_a_download() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    let carol = start_carol(&devices).await;
    let path = devices.path("film.mp4");
    let trailer = b"12.3456".repeat(CHUNK_BYTES / 4);
    fs::write(&path, [VIDEO, &trailer].concat()).unwrap();
    let id = carol.send_file("alice", &path, FileOptions::default(), |_, _| {}).await.unwrap();
    let original = carol.sent_message(id).await.unwrap().unwrap().body.file().unwrap();
    carol.forward_file("bob", original, "look").await.unwrap();
    let save = ["recv", "--save-to", &devices.path("saved")];
    wait_until("the copy has arrived", || devices.run("bob", &save).contains("look"));
    let saved = fs::read(devices.path("saved/film.mp4")).unwrap();
    assert_eq!(saved.len(), VIDEO.len() + trailer.len());
    assert!(!has_location(&saved));
}

#[test]
fn a_report_proves_the_file_of_a_message() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    devices.send_file("offensive.jpg", PHOTO);
    devices.receive("bob");
    assert_eq!(devices.run("bob", &["report", "alice"]).trim(), "reported alice; messages: 1");
    let store = devices.dev.address("store-grpc");
    let listed = run_successfully(["user", "reports", "--store", &store, "--output", "json"]);
    let expected = json!({
        "name": "offensive.jpg",
        "media_type": "image/jpeg",
        "bytes": CLEANED_PHOTO.len(),
        "sha256": CLEANED_PHOTO_SHA256,
        "thumbnail_base64": "",
    });
    assert_eq!(parse_json(&listed)[0]["messages"][0]["file"], expected);
}

#[tokio::test]
async fn a_large_file_has_few_objects_and_is_saved_only_with_the_digest_of_its_message() {
    let devices = LinkedDevices::with_attachments("reserve_bytes = 0");
    let carol = start_carol(&devices).await;
    let content: Vec<_> = (0..33 * CHUNK_BYTES).map(|at| (at % 251) as u8).collect();
    let path = devices.path("film");
    let saved = devices.path("saved");
    fs::write(&path, &content).unwrap();
    let mut options = FileOptions::default();
    options.name = Some("報".repeat(100) + ".mp4");
    options.thumbnail = PHOTO.into();
    let id = carol.send_file("bob", &path, options, |_, _| {}).await.unwrap();
    assert_eq!(devices.chunks().len(), 3);

    let mut file = carol.sent_message(id).await.unwrap().unwrap().body.file().unwrap();
    assert_eq!((&file.name, &file.thumbnail[..]), (&("報".repeat(64) + "….mp4"), CLEANED_PHOTO));
    assert_eq!(
        format_hex(&file.digest),
        "3cc55f3a671077b4edab1cddbf56662c5a20237664624beea40451027e3b9191"
    );
    file.digest[0] ^= 1;
    let refused = carol.save_file(&file, &saved, |_, _| {}).await;
    assert!(matches!(refused, Err(ConversationError::File(FileError::WrongDigest))), "{refused:?}");
    assert!(!fs::exists(&saved).unwrap());
    // Release 0.3 sends no digest.
    file.digest.clear();
    carol.save_file(&file, &saved, |_, _| {}).await.unwrap();
    assert!(fs::read(&saved).unwrap() == content);
}

#[tokio::test(flavor = "multi_thread")]
async fn a_bucket_in_another_region_is_an_alarm_and_an_error_for_the_sender() {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr().unwrap();
    let secret = tempfile::NamedTempFile::new().unwrap();
    let redirect = async || (StatusCode::MOVED_PERMANENTLY, [("x-amz-bucket-region", "eu-west-1")]);
    tokio::spawn(async move { axum::serve(listener, Router::new().fallback(redirect)).await });
    fs::write(&secret, "secret").unwrap();
    let devices = LinkedDevices::with_attachments(&format!(
        "s3_url = 'http://{address}'\ns3_bucket = 'chat'\ns3_access_key_id = 'id'\n\
         s3_secret_file = '{}'",
        secret.path().display()
    ));
    let status = ["cluster", "status", "--store", &devices.dev.address("store-grpc")];
    wait_until("the alarm names the region", || text(&run(status).stderr).contains("eu-west-1"));
    let send = ["send", "bob", "--file", secret.path().to_str().unwrap()];
    devices.expect_error("alice", &send, "the storage of files has failed");
}
