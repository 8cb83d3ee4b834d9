use std::collections::BTreeMap;

use super::*;
use crate::fs::sim::Random;

#[test]
fn fields_follow_a_sorted_map_through_changes_across_pages() {
    let mut random = Random::new(1);
    let mut fields = Fields::default();
    let mut model = BTreeMap::<Vec<u8>, Vec<u8>>::new();
    for round in 0..600 {
        let mut build = |_| {
            let len = if random.below(300) == 0 { 20_000 } else { random.below(200) };
            (random.below(2_000).to_string().into_bytes(), vec![round as u8; len as usize])
        };
        let changes: BTreeMap<_, _> = (0..[1, 3, 60][round % 3]).map(&mut build).collect();
        let given = Fields::from_iter(&changes);
        let old = fields.clone();
        if round % 4 == 0 || round > 450 {
            fields = fields.merge(&given, |_, _| None);
            model.retain(|name, _| !changes.contains_key(name));
        } else {
            fields = fields.merge(&given, |_, given| Some(given));
            model.extend(changes.clone());
        }
        assert_eq!((&fields, fields.len()), (&Fields::from_iter(&model), model.len()));
        assert_eq!(Fields::decode(&fields.encode()).as_ref(), Some(&fields));
        assert!(changes.keys().all(|it| fields.get(it) == model.get(it).map(Vec::as_slice)));
        let named = model.iter().filter(|it| changes.contains_key(it.0));
        assert_eq!(fields.named_in(&given), named.collect());
        let rebuilt = old.merge(&fields.changed_since(&old), |_, given| Some(given));
        assert_eq!(rebuilt.merge(&old.missing_in(&fields), |_, _| None), fields);
    }
}

#[test]
fn a_change_of_one_field_shares_the_other_pages() {
    let old: Fields = (0..50_000_u32).map(|number| (number.to_be_bytes(), [7; 20])).collect();
    let change = Fields::from_iter([(25_000_u32.to_be_bytes(), [8; 21])]);
    let new = old.merge(&change, |_, given| Some(given));
    let is_shared = |page: &&Arc<[u8]>| old.pages.iter().any(|it| Arc::ptr_eq(it, page));
    assert!(old.pages.len() > 50);
    assert!(new.pages.len() - new.pages.iter().filter(is_shared).count() <= 2);
}

#[test]
fn a_damaged_or_unsorted_encoding_is_refused() {
    assert_eq!(
        Fields::from_iter([("b", "2"), ("a", "0"), ("a", "")]).encode(),
        b"\x01a\0\x01b\x012"[..]
    );
    let damaged: [&[u8]; 5] =
        [b"\x01a", b"\x01a\x02x", b"\x01b\0\x01a\0", b"\x01a\0\x01a\0", b"\x81\0a\0"];
    assert!(damaged.iter().all(|encoded| Fields::decode(encoded).is_none()));
}
