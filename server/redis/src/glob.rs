//! The patterns of keys and channels, on bytes: `*`, `?`, `[a-c]`, `[^a]`, and `\` before a literal byte.

pub(crate) fn literal_prefix_len(pattern: &[u8]) -> usize {
    pattern.iter().take_while(|byte| !b"*?[\\".contains(byte)).count()
}

/// Only the last `*` is ever tried again, so the time is at most the product of both lengths.
pub(crate) fn matches(mut pattern: &[u8], mut key: &[u8]) -> bool {
    let mut last_star = None;
    loop {
        if let [b'*', rest @ ..] = pattern {
            pattern = rest;
            last_star = Some((rest, key));
            continue;
        }
        let Some((byte, rest_of_key)) = key.split_first() else { return pattern.is_empty() };
        (pattern, key) = match (match_byte(pattern, *byte), last_star) {
            (Some(rest), _) => (rest, rest_of_key),
            (None, Some((pattern, [_, key @ ..]))) => *last_star.insert((pattern, key)),
            (None, _) => return false,
        };
    }
}

/// Returns the rest of the pattern if its first item matches.
fn match_byte(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (mut class, is_negated) = match pattern {
        [b'[', b'^', class @ ..] => (class, true),
        [b'[', class @ ..] => (class, false),
        [b'?', rest @ ..] => return Some(rest),
        [b'\\', literal, rest @ ..] | [literal, rest @ ..] => {
            return (*literal == byte).then_some(rest);
        }
        [] => return None,
    };
    let mut is_in_class = false;
    loop {
        let (one, other, rest) = match class {
            [b']', rest @ ..] | rest @ [] => return (is_in_class != is_negated).then_some(rest),
            [b'\\', literal, rest @ ..] => (literal, literal, rest),
            [one, b'-', other, rest @ ..] => (one, other, rest),
            [literal, rest @ ..] => (literal, literal, rest),
        };
        is_in_class |= (one.min(other)..=one.max(other)).contains(&&byte);
        class = rest;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_match_whole_keys() {
        for (pattern, matching, other) in [
            ("sess:*", "sess:", "ses"),
            ("*a?c", "aabc", "abcd"),
            ("[c-a][^x]", "by", "bx"),
            (r"\*[\]]", "*]", "a]"),
            (&("a*".repeat(400) + "b"), &("a".repeat(900) + "b"), &"a".repeat(900)),
        ] {
            assert!(matches(pattern.as_bytes(), matching.as_bytes()), "{pattern}");
            assert!(!matches(pattern.as_bytes(), other.as_bytes()), "{pattern}");
        }
    }
}
