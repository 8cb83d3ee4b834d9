//! A message names its file, and has its key. The chunks travel separately.

use switchboard_api::files::FILE_BYTES_MAX;

use super::ContentError;
use crate::limits::{NAME_BYTES_MAX, THUMBNAIL_BYTES_MAX};

/// Leaves room for a suffix that makes a name unique.
const SAFE_NAME_BYTES_MAX: usize = 200;

/// A file that belongs to a message. The sender chooses all fields.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Attachment {
    /// The name, without a path.
    #[prost(string, tag = "1")]
    pub name: String,
    /// Such as `image/png`. Do not open a file as HTML or SVG because it says so.
    #[prost(string, tag = "2")]
    pub media_type: String,
    /// The size.
    #[prost(uint64, tag = "3")]
    pub bytes: u64,
    /// A small picture; empty if there is none.
    #[prost(bytes = "vec", tag = "4")]
    pub thumbnail: Vec<u8>,
    /// In pixels; 0 if unknown.
    #[prost(uint32, tag = "5")]
    pub width: u32,
    /// Like `width`.
    #[prost(uint32, tag = "6")]
    pub height: u32,
    /// Secret. The key (32 bytes), the id (16 bytes) and the owner.
    #[prost(bytes = "vec", tag = "7")]
    pub reference: Vec<u8>,
}

/// Separators of any system, and characters that hide or reorder a part of a name.
fn is_unsafe(character: char) -> bool {
    matches!(character, '\0'..' ' | '\x7f'..='\u{9f}' | '/' | '\\' | ':' | '*' | '?' | '"' | '<' | '>' | '|')
        || matches!(character, '\u{200e}' | '\u{200f}' | '\u{2028}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

/// Windows opens a device for these names, with any extension.
fn is_device_name(name: &str) -> bool {
    let stem = name.as_bytes().split(|it| b". ".contains(it)).next().unwrap_or_default();
    let (start, rest) = stem.split_at(stem.len().min(3));
    let names: &[&[u8; 3]] = match rest {
        [] => &[b"con", b"prn", b"aux", b"nul"],
        [b'0'..=b'9'] => &[b"com", b"lpt"],
        _ => &[],
    };
    names.iter().any(|it| it.eq_ignore_ascii_case(start))
}

impl Attachment {
    pub(crate) fn check(&self) -> Result<(), ContentError> {
        if !(1..=NAME_BYTES_MAX).contains(&self.name.len())
            || self.name.bytes().any(|it| b"/\\\0".contains(&it))
        {
            Err(ContentError::InvalidFileName)
        } else if !(1..=NAME_BYTES_MAX).contains(&self.media_type.len()) {
            Err(ContentError::InvalidKind)
        } else if self.bytes > FILE_BYTES_MAX || self.thumbnail.len() > THUMBNAIL_BYTES_MAX {
            Err(ContentError::FileTooLarge)
        } else {
            Ok(())
        }
    }

    /// Makes the name harmless. `None` if the attachment breaks a bound.
    pub(crate) fn sanitize(mut self) -> Option<Self> {
        let mut name = String::new();
        // A long name keeps its end, which has the extension.
        let skipped = self.name.len().saturating_sub(SAFE_NAME_BYTES_MAX);
        for (at, character) in self.name.char_indices().filter(|(at, _)| *at >= skipped) {
            let is_at_edge = name.is_empty() || at + 1 == self.name.len();
            let is_replaced =
                is_unsafe(character) || (is_at_edge && matches!(character, '.' | ' ' | '-'));
            name.push(if is_replaced { '_' } else { character });
        }
        if name.is_empty() || is_device_name(&name) {
            name.insert(0, '_');
        }
        self.name = name;
        self.check().ok().map(|()| self)
    }

    /// The text of a message without a caption.
    #[must_use]
    pub fn fallback_text(&self) -> String {
        format!("(file: {})", self.name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_received_name_stays_in_its_directory_and_shows_its_extension() {
        let (long, cut) = ("é".repeat(500) + ".pdf", "é".repeat(98) + ".pdf");
        for (name, safe) in [
            ("../../.ssh/config", "_._.._.ssh_config"),
            ("C:\\boot.ini", "C__boot.ini"),
            ("..", "__"),
            ("", "_"),
            (".profile", "_profile"),
            ("photo\u{202e}gpj.exe", "photo_gpj.exe"),
            ("run.exe ", "run.exe_"),
            ("a\nb\x1b", "a_b_"),
            ("NUL.txt", "_NUL.txt"),
            ("résumé 2.pdf", "résumé 2.pdf"),
            (&long, &cut),
        ] {
            let file = Attachment { name: name.into(), media_type: "a/b".into(), ..<_>::default() };
            assert_eq!(file.sanitize().unwrap().name, safe);
        }
    }
}
