//! What each call does by itself.

use std::{
    ops::{Bound, RangeBounds},
    time::Duration,
};

use futures::future::try_join_all;
use serde_json::json;
use switchboard_replicated::{Batch, Expiry, TakeOptions, UpdateExpiry, Value, ValueError};

use super::Handles;
use crate::copies::{HOUR, read};

pub(super) async fn check_single_calls([writer, reader, _]: &Handles) {
    let version = writer.put("k", "v", HOUR).await.unwrap();
    let found = reader.get("k").await.unwrap().unwrap();
    assert_eq!((&*found, found.key(), found.version()), (&b"v"[..], &b"k"[..], version));
    let conflict = writer.put_if_absent("k", "w", None).await;
    assert!(matches!(conflict, Err(ValueError::Conflict { version: it }) if it == version));
    let version = writer.put_if_version("k", version, "w", Expiry::Keep).await.unwrap();
    let expiry = async || reader.get("k").await.unwrap().unwrap().info().expires_at_ms();
    assert_eq!(expiry().await, found.info().expires_at_ms());

    reader.get_sliding("k", 2 * HOUR).await.unwrap().unwrap();
    assert!(expiry().await >= found.info().expires_at_ms().map(|it| it + 3_600_000));
    assert!(writer.touch("k", None).await.unwrap());
    assert_eq!(expiry().await, None);
    assert!(matches!(writer.increment("k", 1, None).await, Err(ValueError::NotAnInteger)));
    writer.delete_if_version("k", version).await.unwrap();
    assert!(!writer.delete("k").await.unwrap());

    assert_eq!(writer.increment("n", 5, None).await.unwrap(), 5);
    writer.update("n", None, |old| old.map(|it| [it, b"0"].concat())).await.unwrap();
    assert_eq!(reader.get_json::<u32>("n").await.unwrap(), Some(50));
    assert!(matches!(reader.get_json::<bool>("n").await, Err(ValueError::WrongType { .. })));
    writer.put("n", "gone", Duration::ZERO).await.unwrap();
    assert_eq!(read(reader, "n").await, None);

    let large = vec![7; 300_000];
    writer.put("large", &large, None).await.unwrap();
    assert!(*reader.get("large").await.unwrap().unwrap() == large);
    assert!(matches!(writer.put("k", vec![0; 2 << 20], None).await, Err(ValueError::TooLong(_))));
}

pub(super) async fn check_batches([writer, reader, _]: &Handles) {
    let ann = writer.of_user("ann");
    let read_ann = reader.of_user("ann");
    let version = ann.put("old", "1", None).await.unwrap();
    let mut rotation = Batch::new();
    rotation.increment("count", 1, None).require_version("old", version).delete("old");
    rotation.put("large", [1; 9_000], HOUR).put("new", "2", HOUR);
    ann.apply(&rotation).await.unwrap();
    assert!(matches!(ann.apply(&rotation).await, Err(ValueError::Conflict { version: 0 })));
    assert_eq!(read(&read_ann, "count").await.as_deref(), Some("1"));
    assert_eq!(*read_ann.get("large").await.unwrap().unwrap(), [1; 9_000]);
    assert_eq!(ann.delete_all().await.unwrap(), 3);

    writer.apply(Batch::new().require_absent("a").put("a", "1", None)).await.unwrap();
    assert_eq!(read(reader, "a").await.as_deref(), Some("1"));
}

pub(super) async fn check_lifetime_of_update([writer, reader, _]: &Handles) {
    let update = async |expiry: UpdateExpiry| {
        writer.update("k", expiry, |_| Some("v")).await.unwrap();
        reader.get("k").await.unwrap().unwrap().info().expires_at_ms().unwrap()
    };
    let first_ms = update(UpdateExpiry::if_new(HOUR)).await;
    assert_eq!(update(UpdateExpiry::if_new(2 * HOUR)).await, first_ms);
    assert!(update((2 * HOUR).into()).await > first_ms);
}

/// Needs an empty store.
pub(super) async fn check_namespaces([writer, reader, _]: &Handles) {
    assert!(reader.namespaces().await.unwrap().is_empty());
    let names = [&b""[..], b"carts", b"web", &[u8::MAX; 64]];
    for name in names {
        let values = writer.in_namespace(name);
        try_join_all((0..4).map(|key| values.put([key], "", None))).await.unwrap();
    }
    let mut many: Vec<_> = (0..1_030).map(|number| number.to_string().into_bytes()).collect();
    many.sort();
    for chunk in many.chunks(600) {
        let mut batch = Batch::new();
        for name in chunk {
            batch.in_namespace(name).put("k", "", None);
        }
        writer.of_user("eve").apply(&batch).await.unwrap();
    }
    assert_eq!(reader.of_user("eve").namespaces().await.unwrap(), many);
    assert_eq!(reader.namespaces().await.unwrap(), names);
    assert_eq!(writer.clear().await.unwrap(), 4);
    assert_eq!(reader.in_namespace("web").namespaces().await.unwrap(), names[1..]);
}

pub(super) async fn check_pages([writer, reader, cleaner]: &Handles) {
    let keys: Vec<_> = (0..1_100).map(|n| format!("key-{n:04}")).collect();
    for chunk in keys.chunks(275) {
        try_join_all(chunk.iter().map(|key| writer.put(key, key, None))).await.unwrap();
    }
    assert_eq!(reader.count().await.unwrap(), 1_100);
    let scanned = reader.scan("key-", Some(b"key-0009"), 1_050).await.unwrap();
    let in_range = reader.range("key-0010".."key-1060", usize::MAX).await.unwrap();
    for page in [scanned, in_range] {
        assert!(page.iter().map(Value::key).eq(keys[10..1_060].iter().map(String::as_bytes)));
        assert!(page.iter().all(|value| value.key() == &**value));
    }
    assert_eq!(cleaner.clear().await.unwrap(), 1_100);
    assert_eq!(reader.count().await.unwrap(), 0);
    assert!(writer.scan("", None, usize::MAX).await.unwrap().is_empty());
}

pub(super) async fn check_ranges([writer, reader, _]: &Handles) {
    let keys = [vec![], vec![0], [&[0][..], &[255; 1_023]].concat(), vec![1], vec![255; 1_024]];
    try_join_all(keys.iter().map(|key| writer.put(key, "", None))).await.unwrap();
    let bounds = keys.iter().flat_map(|key| [Bound::Included(key), Bound::Excluded(key)]);
    let bounds = bounds.chain([Bound::Unbounded]);
    for start in bounds.clone() {
        for end in bounds.clone() {
            let range = (start.cloned(), end.cloned());
            let found = reader.range(range.clone(), 4).await.unwrap();
            let expected = keys.iter().filter(|key| range.contains(*key)).take(4);
            assert!(found.iter().map(Value::key).eq(expected), "{range:?}");
        }
    }
    assert!(matches!(reader.range(vec![0; 8_193].., 1).await, Err(ValueError::TooLong(_))));
}

pub(super) async fn check_json([writer, reader, _]: &Handles) {
    let roots = (1..200).map(|number| f64::from(number).sqrt() / 7.0);
    let floats: Vec<_> = roots.chain([-0.0, 5e-324, f64::MAX]).collect();
    writer.put_json("k", &floats, None).await.unwrap();
    let found: Vec<f64> = reader.get_json("k").await.unwrap().unwrap();
    assert!(found.into_iter().map(f64::to_bits).eq(floats.into_iter().map(f64::to_bits)));

    let deepest = (0..127).fold(json!(null), |inner, _| json!({ "in": inner }));
    writer.put_json("k", &deepest, None).await.unwrap();
    for refused in [
        writer.put_json("k", &f64::NAN, None).await,
        writer.put_json("k", &("in a tuple", [Some(f32::INFINITY)]), None).await,
        writer.put_json("k", &[&deepest], None).await,
        writer.put_json("k", &Ok::<_, ()>(&deepest), None).await,
    ] {
        assert!(matches!(refused, Err(ValueError::NotEncodable { .. })), "{refused:?}");
    }
    assert_eq!(reader.get_json("k").await.unwrap(), Some(deepest));
}

pub(super) async fn check_kept_expiries([writer, worker, other_worker]: &Handles) {
    let instant = Duration::from_millis(1);
    let missing = worker.take_expired(TakeOptions::new()).await;
    assert!(matches!(missing, Err(ValueError::NotKeepingExpired { .. })), "{missing:?}");
    writer.keep_expired(HOUR).await.unwrap();
    writer.put("bought", "1", HOUR).await.unwrap();
    writer.delete("bought").await.unwrap();
    let version = writer.of_user("ann").put("cart", "2", instant).await.unwrap();

    let patient = TakeOptions::new().wait(Duration::from_mins(1));
    let first = worker.take_expired(patient.lease(instant)).await.unwrap();
    let again = other_worker.take_expired(patient.lease(HOUR)).await.unwrap();
    for expired in [&first, &again] {
        let [cart] = &expired[..] else { panic!("{expired:?}") };
        assert_eq!((cart.user(), cart.key()), (Some(&b"ann"[..]), &b"cart"[..]));
        assert_eq!((&**cart.value(), cart.version()), (&b"2"[..], version));
    }
    writer.ack_expired(&first).await.unwrap();
    assert!(worker.take_expired(patient.wait(Duration::ZERO)).await.unwrap().is_empty());

    writer.discard_expired().await.unwrap();
    let missing = worker.take_expired(patient).await;
    assert!(matches!(missing, Err(ValueError::NotKeepingExpired { .. })), "{missing:?}");
}
