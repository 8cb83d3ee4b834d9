//! Splits the bytes of a Redis client into commands: arrays of bulk strings, or lines of words.
//! Input may arrive in any pieces, and no declared length causes an allocation.

use bytes::{Buf as _, Bytes, BytesMut};
use switchboard_engine::internal::parse_integer;

use crate::limits::{
    RESP_ARGUMENTS_MAX, RESP_COMMAND_BYTES_MAX, RESP_LINE_BYTES_MAX, RESP_SKIPPED_BYTES_MAX,
    RESP_WORD_BYTES_MAX,
};

/// A marker, a number of 64 bits, and the end of the line.
const HEAD_BYTES_MAX: usize = 23;

/// Input after which the next command cannot be found. The connection has to be closed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ERR Protocol error: {0}")]
pub struct RespSyntaxError(&'static str);

/// A complete command.
#[derive(Debug, PartialEq, Eq)]
pub enum ParsedCommand<'a> {
    /// The name and its arguments.
    Words(&'a [Bytes]),
    /// The command exceeded a limit, and was skipped.
    TooLarge,
}

/// The state of one connection's input.
#[derive(Debug, Default)]
pub struct RespParser {
    words: Vec<Bytes>,
    /// Bulk strings that the current array still lacks.
    missing: usize,
    /// The declared bytes of the current array so far.
    bytes: usize,
    is_too_large: bool,
    /// Bytes that are dropped as they arrive.
    to_skip: usize,
    awaited_bytes: usize,
}

impl RespParser {
    /// The memory of the words of an unfinished command.
    #[must_use]
    pub fn buffered_bytes(&self) -> usize {
        let data_bytes = if self.is_too_large { 0 } else { self.bytes };
        if self.is_in_command() { data_bytes + size_of_val(&self.words[..]) } else { 0 }
    }

    /// Drops the words of the unfinished command but its name, and skips its rest.
    pub fn skip_command(&mut self) {
        self.is_too_large = true;
        self.awaited_bytes = 0;
        self.words = Vec::from_iter(self.words.first().map(|name| Bytes::copy_from_slice(name)));
    }

    /// Whether a command has begun and not ended.
    #[must_use]
    pub fn is_in_command(&self) -> bool {
        self.missing + self.to_skip > 0
    }

    /// The size of the bulk string that has begun to arrive, or 0.
    #[must_use]
    pub fn awaited_bytes(&self) -> usize {
        self.awaited_bytes
    }

    /// The name of the command that was returned last, unless the name itself was skipped.
    #[must_use]
    pub fn command_name(&self) -> Option<&[u8]> {
        self.words.first().map(|name| &name[..])
    }

    /// The words of the command that was returned last, for a caller that keeps some.
    pub fn words_mut(&mut self) -> &mut [Bytes] {
        &mut self.words
    }

    /// Takes the next command from `input`, or returns `None` if more bytes are needed.
    ///
    /// # Errors
    /// See [`RespSyntaxError`].
    pub fn parse(
        &mut self,
        input: &mut BytesMut,
    ) -> Result<Option<ParsedCommand<'_>>, RespSyntaxError> {
        while !self.is_in_command() {
            self.words.clear();
            self.words.shrink_to(16);
            if input.first() == Some(&b'*') {
                let invalid = RespSyntaxError("invalid multibulk length");
                let Some((count, head_len)) = peek_length(input, invalid)? else { return Ok(None) };
                input.advance(head_len);
                self.missing = count.max(0) as usize;
                self.bytes = 0;
                self.is_too_large = self.missing > RESP_ARGUMENTS_MAX;
                continue;
            }
            let too_long = RespSyntaxError("too big inline request");
            let Some(len) = find_line(input, RESP_LINE_BYTES_MAX, too_long)? else {
                return Ok(None);
            };
            let words = split_words(&input.split_to(len));
            self.words = words.ok_or(RespSyntaxError("unbalanced quotes in request"))?;
            if !self.words.is_empty() {
                return Ok(Some(ParsedCommand::Words(&self.words)));
            }
        }
        while self.is_in_command() {
            if input.is_empty() || !self.take_string(input)? {
                return Ok(None);
            }
        }
        Ok(Some(if self.is_too_large {
            ParsedCommand::TooLarge
        } else {
            ParsedCommand::Words(&self.words)
        }))
    }

    /// Returns false if more bytes are needed.
    fn take_string(&mut self, input: &mut BytesMut) -> Result<bool, RespSyntaxError> {
        if self.to_skip > 0 {
            let len = self.to_skip.min(input.len());
            input.advance(len);
            self.to_skip -= len;
            return Ok(true);
        }
        if !input.starts_with(b"$") {
            return Err(RespSyntaxError("expected '$'"));
        }
        let invalid = RespSyntaxError("invalid bulk length");
        let Some((len, head_len)) = peek_length(input, invalid)? else { return Ok(false) };
        let len = usize::try_from(len).map_err(|_| invalid)?;
        let total = head_len + len + 2;
        if self.bytes + total > RESP_SKIPPED_BYTES_MAX {
            return Err(invalid);
        }
        self.is_too_large |=
            len > RESP_WORD_BYTES_MAX || self.bytes + total > RESP_COMMAND_BYTES_MAX;
        match input.get(total - 2..total) {
            _ if self.is_too_large => {
                self.words.truncate(1);
                self.to_skip = total;
            }
            None => {
                self.awaited_bytes = total;
                return Ok(false);
            }
            Some(b"\r\n") => {
                let mut word = input.split_to(total).freeze();
                word.advance(head_len);
                word.truncate(len);
                self.words.push(word);
            }
            Some(_) => return Err(invalid),
        }
        self.awaited_bytes = 0;
        self.bytes += total;
        self.missing -= 1;
        Ok(true)
    }
}

/// The length of the first line with its end.
fn find_line(
    input: &[u8],
    max: usize,
    too_long: RespSyntaxError,
) -> Result<Option<usize>, RespSyntaxError> {
    match input.iter().take(max).position(|byte| *byte == b'\n') {
        None if input.len() >= max => Err(too_long),
        end => Ok(end.map(|end| end + 1)),
    }
}

/// The number after the marker in the first line, and the length of that line.
#[inline]
fn peek_length(
    input: &[u8],
    invalid: RespSyntaxError,
) -> Result<Option<(i64, usize)>, RespSyntaxError> {
    if let Some(found) = peek_short_length(input) {
        return Ok(Some(found));
    }
    let Some(len) = find_line(input, HEAD_BYTES_MAX, invalid)? else { return Ok(None) };
    let number = input.get(1..len).and_then(|line| parse_integer(line.strip_suffix(b"\r\n")?));
    let number = number.filter(|it| *it <= RESP_SKIPPED_BYTES_MAX as i64).ok_or(invalid)?;
    Ok(Some((number, len)))
}

/// Reads the usual lengths, from 1 to 999, without a loop.
#[inline]
fn peek_short_length(input: &[u8]) -> Option<(i64, usize)> {
    let value = |digit: u8| i64::from(digit - b'0');
    match *input {
        [_, a @ b'1'..=b'9', b'\r', b'\n', ..] => Some((value(a), 4)),
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((10 * value(a) + value(b), 5))
        }
        [_, a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', b'\n', ..] => {
            Some((100 * value(a) + 10 * value(b) + value(c), 6))
        }
        _ => None,
    }
}

/// Splits a line that a person has typed. `None` if a quote is not closed, or does not end its
/// word.
fn split_words(mut line: &[u8]) -> Option<Vec<Bytes>> {
    let mut words = Vec::new();
    loop {
        line = line.trim_ascii_start();
        if line.is_empty() {
            return Some(words);
        }
        let is_plain = |byte: &&u8| !byte.is_ascii_whitespace() && !b"\"'".contains(byte);
        let mut word = line.split_off(..line.iter().take_while(is_plain).count())?.to_vec();
        if let Some(quote @ (b'"' | b'\'')) = line.split_off_first() {
            while line.first()? != quote {
                word.push(take_quoted_byte(&mut line, *quote)?);
            }
            line = line.get(1..).filter(|rest| rest.first().is_none_or(u8::is_ascii_whitespace))?;
        }
        words.push(word.into());
    }
}

fn take_quoted_byte(line: &mut &[u8], quote: u8) -> Option<u8> {
    let digit = |byte: &u8| char::from(*byte).to_digit(16);
    let (byte, rest) = match (quote, *line) {
        (b'"', [b'\\', b'x', high, low, rest @ ..]) if digit(high).and(digit(low)).is_some() => {
            ((digit(high)? << 4 | digit(low)?) as u8, rest)
        }
        (b'"', [b'\\', letter, rest @ ..]) | (_, [b'\\', letter @ b'\'', rest @ ..]) => {
            let byte = match *letter {
                b'n' => b'\n',
                b'r' => b'\r',
                b't' => b'\t',
                b'b' => 0x08,
                b'a' => 0x07,
                other => other,
            };
            (byte, rest)
        }
        (_, [byte, rest @ ..]) => (*byte, rest),
        (_, []) => return None,
    };
    *line = rest;
    Some(byte)
}
