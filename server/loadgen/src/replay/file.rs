//! Files of conversations.
//!
//! Two formats are read, gzipped or not: JSON lines `{"conversation", "n", "at", "from", "to",
//! "text"}`, and the `dataset.json` described in [`super::chitchat`]. Each JSON line is one
//! message. Lines of different conversations may be interleaved; within a conversation, `n` counts
//! up from 0. Only JSON lines are written.

use std::collections::HashMap;
use std::fs::File;
use std::io::{self, BufWriter, Read, Write};
use std::path::Path;

use flate2::Compression;
use flate2::read::MultiGzDecoder;
use flate2::write::GzEncoder;
use serde::{Deserialize, Serialize};
use switchboard_api::limits::{BODY_BYTES_MAX, USER_BYTES_MAX};
use switchboard_transport::text_from_bytes;

use super::chitchat;
use super::corpus::{Corpus, CorpusBuilder, CorpusError};
use crate::limits::CORPUS_BYTES_MAX;

const GZIP_MAGIC: [u8; 2] = [0x1f, 0x8b];

/// One message, as a JSON line.
#[derive(Serialize, Deserialize)]
struct MessageLine {
    conversation: String,
    n: u64,
    at: i64,
    from: String,
    to: String,
    text: String,
}

/// Reads a file of conversations.
pub fn read_corpus(path: &Path) -> Result<Corpus, CorpusError> {
    parse(&read_text(path, CORPUS_BYTES_MAX)?)
}

/// Reads a file as text, and unpacks it if it is gzipped. Neither the file nor the text may be
/// larger than `bytes_max`.
fn read_text(path: &Path, bytes_max: u64) -> Result<String, CorpusError> {
    let read_error = |source| CorpusError::Read { path: path.to_owned(), source };
    let too_large = || CorpusError::TooLarge { path: path.to_owned() };
    let file = File::open(path).map_err(read_error)?;
    let mut bytes = read_limited(file, bytes_max).map_err(read_error)?.ok_or_else(too_large)?;
    if bytes.starts_with(&GZIP_MAGIC) {
        let decoder = MultiGzDecoder::new(bytes.as_slice());
        bytes = read_limited(decoder, bytes_max).map_err(read_error)?.ok_or_else(too_large)?;
    }
    text_from_bytes(&bytes).map_err(read_error)
}

/// Reads the whole input; `None` if it is larger than `bytes_max`.
fn read_limited(input: impl Read, bytes_max: u64) -> io::Result<Option<Vec<u8>>> {
    let mut bytes = Vec::new();
    input.take(bytes_max + 1).read_to_end(&mut bytes)?;
    Ok((bytes.len() as u64 <= bytes_max).then_some(bytes))
}

fn parse(text: &str) -> Result<Corpus, CorpusError> {
    let first = text.lines().find(|line| !line.trim().is_empty()).unwrap_or("");
    let corpus = if is_meant_as_line(first) || text.trim().is_empty() {
        parse_lines(text)?
    } else {
        chitchat::parse(text)?
    };
    check_messages(&corpus)?;
    Ok(corpus)
}

/// Whether `line` begins like a message, even if it has a flaw. In a `dataset.json`, the first
/// value is an object, or on the next line.
fn is_meant_as_line(line: &str) -> bool {
    let first_value = line.trim_start().strip_prefix('{').and_then(|rest| rest.split_once(':'));
    first_value.is_some_and(|(_, value)| !value.trim_start().starts_with('{'))
}

fn parse_lines(text: &str) -> Result<Corpus, CorpusError> {
    let mut corpus = CorpusBuilder::default();
    let mut expected = HashMap::<String, u64>::new();
    for (index, line) in text.lines().enumerate().filter(|(_, line)| !line.trim().is_empty()) {
        let line =
            parse_line(line).map_err(|source| CorpusError::Line { line: index + 1, source })?;
        let next = expected.entry(line.conversation.clone()).or_default();
        if line.n != *next {
            return Err(CorpusError::Message {
                conversation: line.conversation,
                n: line.n,
                reason: "n must count up from 0 within a conversation",
            });
        }
        *next += 1;
        corpus.push(&line.conversation, &line.from, &line.to, line.at, line.text);
    }
    Ok(corpus.finish())
}

/// Parses one line. An error begins with the name of its field.
fn parse_line(line: &str) -> Result<MessageLine, serde_json::Error> {
    let mut json = serde_json::Deserializer::from_str(line);
    let message = serde_path_to_error::deserialize(&mut json).map_err(serde::de::Error::custom)?;
    json.end().map(|()| message)
}

fn check_messages(corpus: &Corpus) -> Result<(), CorpusError> {
    for conversation in &corpus.conversations {
        for (n, message) in (0u64..).zip(&conversation.messages) {
            let is_valid_user = |index: usize| {
                corpus
                    .users
                    .get(index)
                    .is_some_and(|name| (1..=USER_BYTES_MAX).contains(&name.len()))
            };
            let reason = if !is_valid_user(message.from) || !is_valid_user(message.to) {
                "the name of a user must have 1 to 64 bytes"
            } else if message.text.len() > BODY_BYTES_MAX {
                "the text is longer than 64 KiB"
            } else {
                continue;
            };
            return Err(CorpusError::Message {
                conversation: conversation.name.clone(),
                n,
                reason,
            });
        }
    }
    Ok(())
}

/// Writes a corpus as JSON lines in order of time, gzipped if the name ends in `.gz`.
pub fn write_corpus(corpus: &Corpus, path: &Path) -> io::Result<()> {
    let file = BufWriter::new(File::create(path)?);
    if path.extension().is_some_and(|extension| extension == "gz") {
        let mut encoder = GzEncoder::new(file, Compression::default());
        write_lines(corpus, &mut encoder)?;
        encoder.finish()?.flush()
    } else {
        let mut file = file;
        write_lines(corpus, &mut file)?;
        file.flush()
    }
}

fn write_lines(corpus: &Corpus, out: &mut impl Write) -> io::Result<()> {
    let user = |index: usize| corpus.users.get(index).cloned().unwrap_or_default();
    let mut lines: Vec<MessageLine> = Vec::with_capacity(corpus.messages());
    for conversation in &corpus.conversations {
        for (n, message) in (0u64..).zip(&conversation.messages) {
            lines.push(MessageLine {
                conversation: conversation.name.clone(),
                n,
                at: message.at,
                from: user(message.from),
                to: user(message.to),
                text: message.text.clone(),
            });
        }
    }
    lines.sort_by_key(|line| line.at);
    // Timestamps may go backwards within a conversation. If sorting by time has reordered a
    // conversation, the lines are sorted by conversation and `n` instead.
    let is_in_order = lines
        .iter()
        .try_fold(HashMap::<&str, u64>::new(), |mut next, line| {
            let expected = next.entry(&line.conversation).or_default();
            let fits = line.n == *expected;
            *expected += 1;
            fits.then_some(next)
        })
        .is_some();
    if !is_in_order {
        lines.sort_by(|a, b| (&a.conversation, a.n).cmp(&(&b.conversation, b.n)));
    }
    for line in lines {
        serde_json::to_writer(&mut *out, &line)?;
        out.write_all(b"\n")?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINES: &str = concat!(
        r#"{"conversation":"x","n":0,"at":5,"from":"a","to":"b","text":"one"}"#,
        "\n\n",
        r#"{"conversation":"y","n":0,"at":6,"from":"c","to":"a","text":""}"#,
        "\n",
        r#"{"conversation":"x","n":1,"at":7,"from":"b","to":"a","text":"zwei é"}"#,
        "\n",
    );

    #[test]
    fn lines_survive_a_round_trip_plain_and_gzipped() {
        let corpus = parse(LINES).unwrap();
        assert_eq!((corpus.messages(), corpus.users.len()), (3, 3));
        let dir = tempfile::tempdir().unwrap();
        for name in ["plain.jsonl", "packed.jsonl.gz"] {
            let path = dir.path().join(name);
            write_corpus(&corpus, &path).unwrap();
            assert_eq!(read_corpus(&path).unwrap(), corpus, "{name}");
        }
        assert!(
            std::fs::read(dir.path().join("packed.jsonl.gz")).unwrap().starts_with(&GZIP_MAGIC)
        );
    }

    #[test]
    fn a_file_above_the_limit_is_too_large_wherever_it_is_cut() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        let gzip = |text: &str, level| {
            let mut encoder = GzEncoder::new(Vec::new(), level);
            encoder.write_all(text.as_bytes()).unwrap();
            encoder.finish().unwrap()
        };
        // With this limit, 101 bytes are read, so the read ends in the middle of a UTF-8 character.
        let limit = 100;
        let text = "é".repeat(100);
        let packed = gzip(&text, Compression::default());
        let stored = gzip(&text, Compression::none());
        assert!(packed.len() < limit && stored.len() > limit);
        for content in [text.into_bytes(), packed, stored] {
            std::fs::write(&path, content).unwrap();
            let error = read_text(&path, limit as u64).unwrap_err();
            assert!(matches!(error, CorpusError::TooLarge { .. }), "{error}");
        }
        std::fs::write(&path, "é".repeat(limit / 2)).unwrap();
        assert_eq!(read_text(&path, limit as u64).unwrap().len(), limit);
    }

    #[test]
    fn timestamps_that_go_backwards_do_not_change_the_order() {
        let corpus = parse(&LINES.replace(r#""at":7"#, r#""at":1"#)).unwrap();
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x.jsonl");
        write_corpus(&corpus, &path).unwrap();
        assert_eq!(read_corpus(&path).unwrap().conversations, corpus.conversations);
    }

    #[test]
    fn a_flaw_in_the_first_line_is_named() {
        for (right, wrong, named) in
            [(r#""at":5"#, r#""at":5.5"#, "at: "), (r#""n":0,"#, "", "`n`"), ("}", "", "EOF")]
        {
            let error = parse(&LINES.replacen(right, wrong, 1)).unwrap_err().to_string();
            assert!(error.starts_with("line 1 ") && error.contains(named), "{error}");
        }
    }

    #[test]
    fn conversations_are_read_as_windows_saves_them() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("x");
        let text = format!("\u{feff}{LINES}").replace('\n', "\r\n");
        let utf16 = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
        for content in [utf16, text.into_bytes()] {
            std::fs::write(&path, content).unwrap();
            assert_eq!(read_corpus(&path).unwrap(), parse(LINES).unwrap());
        }
    }

    #[test]
    fn errors_name_the_line_or_message() {
        let gap = LINES.replace(r#""n":1"#, r#""n":2"#);
        assert!(parse(&gap).unwrap_err().to_string().contains("message 2 in conversation x"));
        let truncated = format!("{LINES}{{\"conversation\":\n");
        assert!(parse(&truncated).unwrap_err().to_string().starts_with("line 5 "));
        let no_sender = LINES.replace(r#""from":"c""#, r#""from":"""#);
        assert!(parse(&no_sender).unwrap_err().to_string().contains("1 to 64 bytes"));
        assert!(parse("[1, 2]").unwrap_err().to_string().contains("dataset.json"));
    }
}
