use std::{fs, time::Duration};

use switchboard_engine::{ManualClock, internal::fs::RealFiles};

use super::*;

fn new_history(node_id: NodeId) -> (Arc<ClusterHistory>, Arc<ManualClock>) {
    let clock = Arc::new(ManualClock::at_unix_ms(5_000));
    (ClusterHistory::new(node_id, clock.clone()), clock)
}

fn texts(history: &ClusterHistory) -> Vec<String> {
    history.list(0).events.iter().map(|it| format!("{} x{}", it.text, it.count)).collect()
}

#[test]
fn repeats_are_merged_until_they_pause_for_an_hour() {
    let (history, clock) = new_history(1);
    for text in ["lost", "back", "lost"] {
        history.record(EventKind::Contact.event(text));
        clock.advance(Duration::from_secs(1));
    }
    assert_eq!(texts(&history), ["back x1", "lost x2"]);
    let lost = &history.newest(None, 1)[0];
    assert_eq!((lost.first_at_ms, lost.at_ms), (5_000, 7_000));
    clock.advance(EVENT_MERGE_TIME);
    history.record(EventKind::Contact.event("lost"));
    assert_eq!(texts(&history), ["back x1", "lost x2", "lost x1"]);
}

#[test]
fn a_loop_of_different_events_pushes_out_no_other_kind() {
    let (history, _) = new_history(1);
    history.record(EventKind::Backup.event("backup"));
    for number in 0..2 * EVENTS_MAX {
        history.record(EventKind::ApiKey.event(format!("key {number}")));
    }
    let texts = texts(&history);
    assert_eq!(texts.len(), EVENTS_MAX);
    assert_eq!(texts[..2], ["backup x1", "key 1001 x1"]);
}

#[test]
fn nodes_copy_only_changes_and_count_each_event_once() {
    let [(one, _), (other, _)] = [1, 2].map(new_history);
    one.record(EventKind::Flush.event("flush"));
    one.record(EventKind::Election.event("election"));
    let first = one.list(0);
    other.merge(first.events.clone());
    one.record(EventKind::Flush.event("flush"));
    let second = one.list(first.revision);
    assert_eq!(second.events.len(), 1);
    other.merge(second.events);
    other.merge(first.events);
    one.merge(other.list(0).events);
    assert_eq!(one.list(second.revision).events, []);
    assert_eq!(texts(&other), ["election x1", "flush x2"]);
}

#[test]
fn a_text_stays_one_printable_line() {
    let (history, _) = new_history(1);
    let event = history.record(EventKind::Member.event("a\nb").by("\u{1b}[2J"));
    assert_eq!((&*event.text, &*event.caller), ("a b", "\u{fffd}[2J"));
}

#[test]
fn the_file_keeps_its_form_and_an_unknown_version_is_refused() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join(file::FILE_NAME);
    let [(saved, _), (loaded, _)] = [1, 1].map(new_history);
    loaded.load(&RealFiles, dir.path()).unwrap();
    saved.record(EventKind::Backup.event("done").by("anna"));
    saved.save(&RealFiles, dir.path()).unwrap();
    let golden = r#"{"version":1,"events":[{"node_id":1,"kind":"backup","text":"done","caller":"anna","api_key_id":"","error":"","first_at_ms":5000,"at_ms":5000,"count":1}]}"#;
    assert_eq!(fs::read_to_string(&path).unwrap(), golden);
    loaded.load(&RealFiles, dir.path()).unwrap();
    assert_eq!(loaded.list(0).events, saved.list(0).events);
    fs::write(&path, r#"{"version":2,"events":{}}"#).unwrap();
    assert!(matches!(
        loaded.load(&RealFiles, dir.path()),
        Err(HistoryFileError::UnknownVersion(2))
    ));
    fs::write(&path, "{").unwrap();
    assert!(matches!(loaded.load(&RealFiles, dir.path()), Err(HistoryFileError::Damaged(_))));
}
