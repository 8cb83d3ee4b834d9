//! Bob reports a message of Mallory.

use std::collections::BTreeSet;

use serde_json::json;
use switchboard_api::device::v1::error::Code;
use switchboard_api::franking::{
    KEY_BYTES, append_commitment, commit, derive_content_key, derive_franking_key,
};
use switchboard_api::v1::{
    Report, ReportableContent, ReportedFile, ReportedMessage, SubmitReportRequest,
};
use uuid::Uuid;

use super::frame_device::{FrameDevice, message, new_id};
use super::system::{FREQUENT_CHECKPOINTS, SystemSettings, TestSystem};

const KEY: [u8; KEY_BYTES] = [7; KEY_BYTES];

fn send_to_bob(system: &TestSystem, text: &'static [u8]) -> ReportableContent {
    let content = ReportableContent { message_id: new_id(), body: text.into(), is_text: true };
    let mut envelope = b"\xffSBE\x01ciphertext".to_vec();
    append_commitment(&mut envelope, &commit(&KEY, &content));
    system.log_in("mallory").send(&message("bob", envelope)).unwrap();
    content
}

fn receive_proof(bob: &mut FrameDevice, content: ReportableContent) -> ReportedMessage {
    let received = bob.receive_and_acknowledge("mallory");
    ReportedMessage {
        content: Some(content),
        franking_key: KEY.to_vec().into(),
        enqueued_at_ms: received.enqueued_at_ms,
        franking_tag: received.franking_tag,
        file: None,
    }
}

fn build_report(messages: Vec<ReportedMessage>) -> Report {
    let reported_user = "mallory".into();
    let reason = "threats".to_owned();
    Report { id: new_id(), reported_user, reason, messages, ..Report::default() }
}

#[test]
fn a_report_with_a_forged_text_sender_time_or_recipient_is_refused() {
    let system = TestSystem::start(SystemSettings::default());
    let mut bob = system.log_in("bob");
    let proof = receive_proof(&mut bob, send_to_bob(&system, b"hello"));
    let real = build_report(vec![proof.clone(), proof]);
    let forgeries: [fn(&mut Report); 7] = [
        |it| it.messages[1].content.as_mut().unwrap().body = "pay, or else".into(),
        |it| it.messages[1].content.as_mut().unwrap().message_id = new_id(),
        |it| it.messages[1].content = None,
        |it| it.messages[1].enqueued_at_ms += 1,
        |it| it.messages[1].franking_tag.clear(),
        |it| it.messages[1].franking_key = vec![8; KEY_BYTES].into(),
        |it| it.reported_user = "alice".into(),
    ];
    for forge in forgeries {
        let mut forged = real.clone();
        forge(&mut forged);
        assert_eq!(bob.report(&forged), Err(Code::Invalid), "{forged:?}");
    }
    let in_name_of_bob = Report { reporter: "bob".into(), ..real.clone() };
    assert_eq!(system.log_in("carol").report(&in_name_of_bob), Err(Code::Invalid));
    assert_eq!(system.call("GET /v1/reports", "")["reports"], json!([]));
    bob.report(&real).unwrap();
}

#[test]
fn a_report_with_another_file_than_the_sent_one_is_refused() {
    let system = TestSystem::start(SystemSettings::default());
    let file = ReportedFile { name: "a.png".into(), seed: KEY.to_vec().into(), ..<_>::default() };
    let key = derive_franking_key(&derive_content_key(&file));
    let content = ReportableContent { message_id: new_id(), body: "hi".into(), is_text: true };
    let mut envelope = b"\xffSBE\x01ciphertext".to_vec();
    append_commitment(&mut envelope, &commit(&key, &content));
    system.log_in("mallory").send(&message("bob", envelope)).unwrap();
    let mut bob = system.log_in("bob");
    let mut proof = receive_proof(&mut bob, content);
    proof.franking_key = key.to_vec().into();
    proof.file = Some(file);
    let changes: [fn(&mut ReportedFile); 6] = [
        |it| it.name.push('x'),
        |it| it.media_type.push('x'),
        |it| it.bytes += 1,
        |it| it.thumbnail = "x".into(),
        |it| it.sha256 = "x".into(),
        |it| it.seed.clear(),
    ];
    for change in changes {
        let mut changed = proof.clone();
        change(changed.file.as_mut().unwrap());
        assert_eq!(bob.report(&build_report(vec![changed])), Err(Code::Invalid));
    }
    bob.report(&build_report(vec![proof])).unwrap();
    let listed = system.call("GET /v1/reports", "");
    assert_eq!(listed["reports"][0]["messages"][0]["file"]["name"], "a.png");
}

#[test]
fn a_report_outlives_blocks_restarts_and_the_erasure_of_both_users() {
    let mut system = TestSystem::start(FREQUENT_CHECKPOINTS);
    let fetched = send_to_bob(&system, b"pay, or else");
    let mut bob = system.log_in("bob");
    let pushed = send_to_bob(&system, b"\xff");
    let report = build_report([fetched, pushed].map(|it| receive_proof(&mut bob, it)).into());
    system.operate("user block bob mallory --mutual");
    bob.report(&report).unwrap();
    system.call("DELETE /v1/users/mallory", "");
    system.restart_from_checkpoint();
    let listed = system.call("GET /v1/reports", "");
    // The proofs still hold, and a repeated report is stored once.
    system.log_in("bob").report(&report).unwrap();
    system.call("DELETE /v1/users/bob", "");
    assert_eq!(system.call("GET /v1/reports", ""), listed);

    let id = Uuid::from_slice(&report.id).unwrap().to_string();
    for shown in [&listed["reports"][0], &system.operate("user reports")[0]] {
        let head = ["id", "reporter", "reported_user", "reason"].map(|name| shown[name].clone());
        assert_eq!(head, [&id[..], "bob", "mallory", "threats"]);
        assert_eq!(shown["messages"][0]["text"], "pay, or else");
        assert_eq!(shown["messages"][0]["sent_at_ms"], report.messages[0].enqueued_at_ms);
        assert_eq!(shown["messages"][1]["body_base64"], "/w==");
    }
    system.operate(&format!("user remove-report bob {id}"));
    assert_eq!(system.operate("user reports"), json!([]));
}

#[test]
fn pages_have_each_report_of_all_shards_once_while_some_are_removed() {
    let system = TestSystem::start_with_shards(4, SystemSettings::default());
    system.with_client(async |client| {
        // One user has more than a page.
        let submit = |number: usize| {
            let reporter = format!("user-{}", number.max(40)).into();
            let report = Some(Report { reporter, ..build_report(Vec::new()) });
            client.submit_report(SubmitReportRequest { report, ..Default::default() })
        };
        futures::future::try_join_all((0..80).map(submit)).await.unwrap();
    });
    assert_eq!(system.operate("user reports").as_array().unwrap().len(), 80);
    let mut seen = BTreeSet::new();
    let mut next_query = Some(String::new());
    while let Some(query) = next_query {
        let page = system.call(&format!("GET /v1/reports{query}"), "");
        for report in page["reports"].as_array().unwrap() {
            let [reporter, id] = ["reporter", "id"].map(|name| report[name].as_str().unwrap());
            assert!(seen.insert(id.to_owned()), "{report}");
            if seen.len() % 2 == 0 {
                system.call(&format!("DELETE /v1/users/{reporter}/reports/{id}"), "");
            }
        }
        next_query = page["next_cursor"].as_str().map(|cursor| format!("?cursor={cursor}"));
    }
    assert_eq!((seen.len(), system.operate("user reports").as_array().unwrap().len()), (80, 40));
}
