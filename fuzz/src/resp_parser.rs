//! Parses arbitrary bytes as the input of a Redis client: at once, byte by byte, and in pieces.

// The parser is compiled again here, with the limits of this crate.
#[path = "../../server/redis/src/parser.rs"]
#[allow(unreachable_pub, reason = "the store exports these items")]
mod parser;

use bytes::{Bytes, BytesMut};

use self::parser::{ParsedCommand, RespParser, RespSyntaxError};
use crate::{
    SeedInput,
    limits::{RESP_ARGUMENTS_MAX, RESP_COMMAND_BYTES_MAX},
};

#[derive(Debug, PartialEq, Eq)]
enum ParserEvent {
    Command(Vec<Bytes>),
    /// With the name of the command.
    TooLarge(Option<Vec<u8>>),
    Error(RespSyntaxError),
    /// The input ends within a command, and this many bytes are left in the buffer.
    Incomplete(usize),
}

/// Returns the seed corpus: a pipeline, typed lines, and commands beyond the limits.
pub fn seeds() -> Vec<SeedInput> {
    let before_get = |command: Vec<u8>| [command, encode(&["GET", "k"])].concat();
    vec![
        ("pipeline", before_get(encode(&["SET", "", "a\r\nb", "EX", "60"]))),
        ("lines", b"PING\r\n\n*0\r\n*-1\r\nset \"a\\x41\\n\" 'it\\'s'\n".to_vec()),
        ("long", before_get(encode(&["ECHO", &"x".repeat(RESP_COMMAND_BYTES_MAX), "y"]))),
        ("many", before_get(encode(&["k"; RESP_ARGUMENTS_MAX + 1]))),
    ]
}

/// Checks one stream. Its bytes also choose the lengths of the pieces.
///
/// # Panics
/// If a check fails.
pub fn run(data: &[u8]) {
    let events = parse([data]);
    assert_eq!(parse(data.chunks(1)), events, "byte by byte");
    let mut rest = data;
    let pieces = data.iter().rev().map_while(|byte| {
        let len = rest.len().min(1 + usize::from(byte % 64));
        rest.split_off(..len).filter(|piece| !piece.is_empty())
    });
    assert_eq!(parse(pieces), events, "in pieces");
    for event in events {
        let ParserEvent::Command(words) = &event else { continue };
        assert!((1..=RESP_ARGUMENTS_MAX).contains(&words.len()));
        assert!(words.iter().map(Bytes::len).sum::<usize>() <= RESP_COMMAND_BYTES_MAX);
        let again = parse([encode(words).as_slice()]);
        check_skip(&encode(words), data.len());
        assert_eq!(again, [event], "a command survives a round trip");
    }
}

/// A command that the node gives up halfway ends as too large, exactly at its last byte.
fn check_skip(command: &[u8], choice: usize) {
    let (start, rest) = command.split_at(choice % command.len());
    let mut parser = RespParser::default();
    let mut buffer = BytesMut::from(start);
    assert_eq!(parser.parse(&mut buffer), Ok(None));
    if parser.is_in_command() {
        parser.skip_command();
        buffer.extend_from_slice(rest);
        assert_eq!(parser.parse(&mut buffer), Ok(Some(ParsedCommand::TooLarge)));
        assert!(buffer.is_empty());
    }
}

fn parse<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Vec<ParserEvent> {
    let mut parser = RespParser::default();
    let mut buffer = BytesMut::new();
    let mut events = Vec::new();
    for piece in pieces {
        buffer.extend_from_slice(piece);
        let capacity = buffer.capacity();
        while let Some(parsed) = parser.parse(&mut buffer).transpose() {
            match parsed {
                Ok(ParsedCommand::Words(_)) => {
                    events.push(ParserEvent::Command(parser.words_mut().to_vec()))
                }
                Ok(ParsedCommand::TooLarge) => {
                    events.push(ParserEvent::TooLarge(parser.command_name().map(<[u8]>::to_vec)));
                }
                Err(error) => {
                    events.push(ParserEvent::Error(error));
                    return events;
                }
            }
        }
        assert!(buffer.len() < RESP_COMMAND_BYTES_MAX, "{} bytes wait", buffer.len());
        let words_bytes_max = RESP_COMMAND_BYTES_MAX + RESP_ARGUMENTS_MAX * size_of::<Bytes>();
        assert!(parser.buffered_bytes() <= words_bytes_max, "an unfinished command is bounded");
        assert!(parser.awaited_bytes() <= RESP_COMMAND_BYTES_MAX, "a word is bounded");
        assert!(buffer.capacity() <= capacity, "a declared length reserves no memory");
    }
    if parser.is_in_command() || !buffer.is_empty() {
        events.push(ParserEvent::Incomplete(buffer.len()));
    }
    events
}

fn encode(words: &[impl AsRef<[u8]>]) -> Vec<u8> {
    let mut out = format!("*{}\r\n", words.len()).into_bytes();
    for word in words.iter().map(AsRef::as_ref) {
        out.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    out
}
