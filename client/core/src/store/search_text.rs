//! Compares texts without regard to letter case and accents.

/// Returns the form NFKD of a text, in lower case. The platform supplies it, so that the web
/// package needs no tables of Unicode.
pub type Decompose = fn(&str) -> String;

/// The text that a user searches for.
pub(super) struct SearchText {
    /// `None` if the text has nothing but accents.
    folded: Option<String>,
    decompose: Decompose,
}

impl SearchText {
    pub(super) fn new(text: &str, decompose: Decompose) -> Self {
        let folded = Some(fold(text, decompose)).filter(|it| it.is_empty() == text.is_empty());
        Self { folded, decompose }
    }

    pub(super) fn is_in(&self, text: &str) -> bool {
        let Some(wanted) = &self.folded else { return false };
        let text = fold(text, self.decompose);
        let mut matches = text.match_indices(wanted.as_str());
        matches.any(|(at, _)| !text[at + wanted.len()..].starts_with(continues_syllable))
    }
}

/// The voicing marks of Japanese and the final consonants of Korean make another syllable, so a
/// match must not end before them.
fn continues_syllable(character: char) -> bool {
    matches!(character, '\u{3099}' | '\u{309a}' | '\u{11a8}'..='\u{11ff}')
}

fn fold(text: &str, decompose: Decompose) -> String {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = String::with_capacity(text.len());
    for character in decompose(text).chars() {
        match character {
            // Accents of Latin, Greek and Cyrillic, and the optional vowels of Hebrew and Arabic.
            // The marks of other scripts are letters to their readers.
            '\u{300}'..='\u{36f}' | '\u{591}'..='\u{5bd}' | '\u{5bf}' | '\u{5c1}' | '\u{5c2}' => {}
            '\u{5c7}' | '\u{64b}'..='\u{65f}' | '\u{670}' => {}
            // Unicode does not decompose these.
            'ß' => folded.push_str("ss"),
            'æ' => folded.push_str("ae"),
            'œ' => folded.push_str("oe"),
            'đ' => folded.push('d'),
            'ħ' => folded.push('h'),
            'ı' => folded.push('i'),
            'ł' => folded.push('l'),
            'ø' => folded.push('o'),
            'ς' => folded.push('σ'),
            other => folded.push(other),
        }
    }
    folded
}
