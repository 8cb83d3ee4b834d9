//! Checks the name of a new zone. Placement compares names exactly, so a slip of the keyboard would
//! put two replicas into one zone unnoticed.

/// A new zone looks like an existing one.
#[derive(Debug, thiserror::Error)]
#[error(
    "the zone {new:?} differs from the zone {known:?} only in case or spaces: write it the same \
     way, or choose another name"
)]
pub struct SimilarZone {
    new: String,
    known: String,
}

/// A zone that is among the `known` ones passes, even if an earlier release has admitted a similar one.
pub(crate) fn check_zone(zone: &str, known: &[String]) -> Result<(), SimilarZone> {
    if zone.is_empty() || known.iter().any(|it| it == zone) {
        return Ok(());
    }
    let normalized = normalize(zone);
    match known.iter().find(|it| !it.is_empty() && normalize(it) == normalized) {
        Some(similar) => Err(SimilarZone { new: zone.to_owned(), known: similar.clone() }),
        None => Ok(()),
    }
}

fn normalize(zone: &str) -> String {
    String::from_iter(zone.split_whitespace()).to_lowercase()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_zone_must_differ_in_more_than_case_and_spaces() {
        let known = ["", "rack a", "Zürich", "old", "OLD"].map(str::to_owned);
        for zone in ["Rack A", "rack a ", "racka", "rack\u{a0}a", "rack a\r", "ZÜRICH", "Old"] {
            assert!(check_zone(zone, &known).is_err(), "{zone:?}");
        }
        for zone in ["", "rack a", "rack-a", "rack b", "OLD"] {
            assert!(check_zone(zone, &known).is_ok(), "{zone:?}");
        }
    }
}
