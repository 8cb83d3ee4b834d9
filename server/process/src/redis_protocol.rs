//! The client's side of the Redis protocol in version 2, for `bench values` and `value import`.

use std::io::{self, Write as _};

use tokio::io::{AsyncBufRead, AsyncBufReadExt as _, AsyncRead, AsyncReadExt as _, AsyncWrite};

/// Maximum length of a status, an error or a header in a reply.
const REDIS_LINE_BYTES_MAX: u64 = 8_192;
/// Each element of a reply counts this much more than its length, so that empty elements also reach
/// the limit.
const ELEMENT_OVERHEAD_BYTES: u64 = 4;

/// A connection to a server, with or without TLS.
pub trait RedisTransport: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> RedisTransport for T {}

/// The reply to one command.
#[derive(Debug, PartialEq, Eq)]
pub enum RedisReply {
    /// A status, a bulk string, or the elements of nested arrays in their order. A null has none.
    Strings(Vec<Vec<u8>>),
    /// A number outside an array.
    Integer(i64),
    /// An error, or the first error in an array.
    Error(String),
    /// The reply was above the limit, and has been skipped.
    TooLarge,
}

/// Appends a command to `output`.
pub fn write_command<A: AsRef<[u8]>>(output: &mut Vec<u8>, command: &str, arguments: &[A]) {
    // A write to a vector cannot fail.
    let _ = write!(output, "*{}\r\n${}\r\n{command}\r\n", arguments.len() + 1, command.len());
    for argument in arguments {
        let argument = argument.as_ref();
        let _ = write!(output, "${}\r\n", argument.len());
        output.extend_from_slice(argument);
        output.extend_from_slice(b"\r\n");
    }
}

/// Reads one whole reply, and keeps at most `bytes_max` of it in memory.
pub async fn read_reply<R: AsyncBufRead + Unpin>(
    stream: &mut R,
    bytes_max: u64,
) -> io::Result<RedisReply> {
    let mut strings = Vec::new();
    let mut first_error: Option<String> = None;
    let mut bytes = 0_u64;
    let mut items_left = 1_u64;
    let mut is_nested = false;
    while items_left > 0 {
        items_left -= 1;
        let line = read_line(stream).await?;
        let (kind, text) = line.split_at_checked(1).ok_or_else(protocol_error)?;
        let length = || text.parse::<u64>().map_err(|_| protocol_error());
        match kind {
            "-" => first_error = first_error.or_else(|| Some(text.to_owned())),
            ":" if !is_nested => {
                return text.parse().map(RedisReply::Integer).map_err(|_| protocol_error());
            }
            "+" | ":" => {
                bytes = bytes.saturating_add(text.len() as u64 + ELEMENT_OVERHEAD_BYTES);
                if bytes <= bytes_max {
                    strings.push(text.as_bytes().to_vec());
                }
            }
            "$" | "*" if text == "-1" && !is_nested => {}
            "*" => items_left = items_left.saturating_add(length()?),
            "$" => {
                let length = length()?;
                bytes = bytes.saturating_add(length).saturating_add(ELEMENT_OVERHEAD_BYTES);
                if bytes > bytes_max {
                    let mut skipped = (&mut *stream).take(length);
                    tokio::io::copy_buf(&mut skipped, &mut tokio::io::sink()).await?;
                } else {
                    let mut string = vec![0_u8; length as usize];
                    stream.read_exact(&mut string).await?;
                    strings.push(string);
                }
                if !read_line(stream).await?.is_empty() {
                    return Err(protocol_error());
                }
            }
            _ => return Err(protocol_error()),
        }
        is_nested = true;
    }
    if let Some(text) = first_error {
        return Ok(RedisReply::Error(text));
    }
    Ok(if bytes > bytes_max { RedisReply::TooLarge } else { RedisReply::Strings(strings) })
}

async fn read_line<R: AsyncBufRead + Unpin>(stream: &mut R) -> io::Result<String> {
    let mut limited = stream.take(REDIS_LINE_BYTES_MAX);
    let mut line = Vec::new();
    if limited.read_until(b'\n', &mut line).await? == 0 {
        return Err(io::Error::other("the server has closed the connection"));
    }
    let text = line.strip_suffix(b"\r\n").ok_or_else(protocol_error)?;
    Ok(String::from_utf8_lossy(text).into_owned())
}

fn protocol_error() -> io::Error {
    io::Error::other("the reply is not in the Redis protocol")
}

#[cfg(test)]
mod tests {
    use super::*;

    fn strings(words: &[&str]) -> RedisReply {
        RedisReply::Strings(words.iter().map(|word| word.as_bytes().to_vec()).collect())
    }

    #[tokio::test]
    async fn a_large_reply_is_skipped_and_the_next_ones_are_read() {
        let input = "*2\r\n$1\r\na\r\n$12\r\n0123456789\r\n\r\n+hash\r\n:-2\r\n$-1\r\n-ERR no\r\n\
                     *2\r\n$1\r\n7\r\n*2\r\n$0\r\n\r\n$2\r\n\r\n\r\n";
        let mut stream = input.as_bytes();
        for expected in [
            RedisReply::TooLarge,
            strings(&["hash"]),
            RedisReply::Integer(-2),
            strings(&[]),
            RedisReply::Error("ERR no".to_owned()),
            strings(&["7", "", "\r\n"]),
        ] {
            assert_eq!(read_reply(&mut stream, 16).await.unwrap(), expected);
        }
        assert!(stream.is_empty());
    }

    #[tokio::test]
    async fn a_transaction_is_read_to_its_end_and_fails_with_its_first_error() {
        let mut stream = "*3\r\n-ERR a\r\n-ERR b\r\n:1\r\n*2\r\n+OK\r\n:1\r\n".as_bytes();
        for expected in [RedisReply::Error("ERR a".to_owned()), strings(&["OK", "1"])] {
            assert_eq!(read_reply(&mut stream, 16).await.unwrap(), expected);
        }
    }

    #[tokio::test]
    async fn other_protocols_and_unfinished_replies_are_errors() {
        let long_line = format!("+{}\r\n", "x".repeat(REDIS_LINE_BYTES_MAX as usize));
        for input in [
            "",
            "HTTP/1.1 400 Bad Request\r\n",
            "$18446744073709551615\r\nab",
            "*18446744073709551615\r\n*18446744073709551615\r\n",
            "$1\r\nab\r\n",
            "*1\r\n$-1\r\n",
            long_line.as_str(),
        ] {
            let mut stream = input.as_bytes();
            assert!(read_reply(&mut stream, 16).await.is_err(), "{input}");
        }
    }
}
