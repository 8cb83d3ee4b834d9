//! Reads keys, certificates and settings in the forms in which editors and shells save them.
//!
//! Editors on Windows begin a file with a byte order mark, and `>` in Windows PowerShell writes
//! UTF-16. Neither is visible to the person who wrote the file.

use std::hash::{BuildHasher as _, BuildHasherDefault, DefaultHasher};
use std::{borrow::Cow, fs, io, path::Path};

const BYTE_ORDER_MARK: &str = "\u{feff}";

/// Removes a byte order mark, and converts UTF-16 that begins with one to UTF-8. Returns all other
/// bytes unchanged.
#[must_use]
pub fn decode_text(bytes: &[u8]) -> Cow<'_, [u8]> {
    let utf16 = match bytes {
        [0xff, 0xfe, rest @ ..] => String::from_utf16le(rest).ok(),
        [0xfe, 0xff, rest @ ..] => String::from_utf16be(rest).ok(),
        _ => None,
    };
    match utf16 {
        Some(text) => text.into_bytes().into(),
        None => bytes.strip_prefix(BYTE_ORDER_MARK.as_bytes()).unwrap_or(bytes).into(),
    }
}

/// Reads a file in UTF-8 or UTF-16.
///
/// # Errors
/// When the file cannot be read, or has another encoding. The error then names the line.
pub fn read_text_file(path: &Path) -> io::Result<String> {
    text_from_bytes(&fs::read(path)?)
}

/// A hash that changes with the content of a file. The date and length would not do: reproducible
/// builds fix the date, and keys of one kind have one length.
///
/// `None` if the file cannot be read, or is a pipe, which a read would empty.
#[must_use]
pub fn hash_file_content(path: &Path) -> Option<u64> {
    let content = path.is_file().then(|| fs::read(path).ok())??;
    Some(BuildHasherDefault::<DefaultHasher>::new().hash_one(content))
}

/// Converts the content of a file in UTF-8 or UTF-16.
///
/// # Errors
/// When it has another encoding. The error names the line.
pub fn text_from_bytes(bytes: &[u8]) -> io::Result<String> {
    String::from_utf8(decode_text(bytes).into_owned()).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        let message = format!("line {line} is not UTF-8: save the file as UTF-8");
        io::Error::new(io::ErrorKind::InvalidData, message)
    })
}

/// Reads a PEM file; see [`normalize_pem`].
///
/// # Errors
/// When the file cannot be read.
pub fn read_pem_file(path: &Path) -> io::Result<String> {
    Ok(normalize_pem(&fs::read(path)?))
}

/// Returns PEM text in which each block begins at the start of a line, because parsers skip all
/// other blocks without an error. Such blocks come from indented text, and from joining files that
/// have a byte order mark or lack the final line break.
#[must_use]
pub fn normalize_pem(bytes: &[u8]) -> String {
    let text = String::from_utf8_lossy(&decode_text(bytes))
        .replace(BYTE_ORDER_MARK, "")
        .replace("----------BEGIN ", "-----\n-----BEGIN ");
    let lines = text.split(['\r', '\n']).map(str::trim).filter(|line| !line.is_empty());
    lines.flat_map(|line| [line, "\n"]).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    const BLOCK: &str = "-----BEGIN CERTIFICATE-----\nAA==\n-----END CERTIFICATE-----\n";

    #[test]
    fn a_byte_order_mark_selects_the_encoding_and_is_removed() {
        for encoded in [&b"\xef\xbb\xbfa\xc3\xa9"[..], b"\xff\xfea\0\xe9\0", b"\xfe\xff\0a\0\xe9"] {
            assert_eq!(decode_text(encoded), "aé".as_bytes());
        }
        for other in [&b""[..], b"a\xe9", b"\xff\xfea", b"\xff\xfe\0\xd8"] {
            assert_eq!(decode_text(other), other);
        }
    }

    #[test]
    fn no_block_of_joined_or_indented_files_is_skipped() {
        for text in [
            BLOCK.trim_end().repeat(2),
            format!("\u{feff}{BLOCK}").repeat(2),
            format!("\u{feff}{}", BLOCK.trim_end()).repeat(2),
            BLOCK.repeat(2).replace('\n', " \r\n\t"),
            BLOCK.repeat(2).replace('\n', "\r"),
        ] {
            assert_eq!(normalize_pem(text.as_bytes()), BLOCK.repeat(2), "{text:?}");
        }
    }

    #[test]
    fn a_block_in_a_comment_stays_there() {
        let comment: String = BLOCK.lines().flat_map(|line| ["# ", line, "\n"]).collect();
        assert_eq!(normalize_pem(comment.as_bytes()), comment);
    }
}
