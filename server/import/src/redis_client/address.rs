//! The URL of a Redis server. No error repeats a part of it, because that could be the password.

use percent_encoding::percent_decode_str;
use switchboard_output::CommandError;

const DEFAULT_PORT: u16 = 6379;

/// The parts of a `redis://` or `rediss://` URL.
pub struct RedisAddress {
    /// The option that has given the URL, for error messages.
    pub(crate) flag: &'static str,
    pub(crate) has_tls: bool,
    /// Without the brackets of an IPv6 address.
    pub host: String,
    /// 6379 if the URL names no port.
    pub port: u16,
    /// `None` if the URL names no database.
    pub database: Option<u32>,
    /// Empty: the default user.
    pub(crate) user: Vec<u8>,
    /// Empty: none.
    pub(crate) password: Vec<u8>,
}

impl RedisAddress {
    /// `fallback_password` is used if the URL has no password.
    pub fn parse(
        flag: &'static str,
        url: &str,
        fallback_password: Option<String>,
    ) -> Result<Self, CommandError> {
        let invalid = |part: &str| {
            CommandError::usage(format!("invalid {part} in {flag}"))
                .with_help("write redis://[USER:PASSWORD@]HOST[:PORT][/DB], or rediss:// for TLS")
        };
        let (has_tls, rest) = match url.split_once("://") {
            Some(("redis", rest)) => (false, rest),
            Some(("rediss", rest)) => (true, rest),
            _ => return Err(invalid("scheme")),
        };
        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        // As in `redis-cli`, a single word is the password.
        let (user, password) = login.split_once(':').unwrap_or(("", login));
        let (authority, database) = rest.split_once('/').unwrap_or((rest, ""));
        let (host, port) = match authority.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => (host, port.parse::<u16>().ok()),
            _ => (authority, Some(DEFAULT_PORT)),
        };
        let host = host.trim_matches(['[', ']']).to_owned();
        if host.is_empty() {
            return Err(invalid("host"));
        }
        let port = port.filter(|port| *port > 0).ok_or_else(|| invalid("port"))?;
        let database = match database {
            "" => None,
            number => Some(number.parse::<u32>().map_err(|_| invalid("database number"))?),
        };
        let password = match password {
            "" => fallback_password.unwrap_or_default().into_bytes(),
            encoded => percent_decode_str(encoded).collect(),
        };
        let user = percent_decode_str(user).collect();
        Ok(Self { flag, has_tls, host, port, database, user, password })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_part_of_the_url_is_read() {
        for (url, expected) in [
            ("redis://cache", "false cache 6379 None  variable"),
            ("rediss://ann:p%40ss:/@w@cache:1/12", "true cache 1 Some(12) ann p@ss:/@w"),
            ("redis://ann:@[::1]/", "false ::1 6379 None ann variable"),
            ("redis://word@[::1]:2/0", "false ::1 2 Some(0)  word"),
        ] {
            let RedisAddress { has_tls, host, port, database, user, password, .. } =
                RedisAddress::parse("--from", url, Some("variable".to_owned())).unwrap();
            let [user, password] = [user, password].map(|it| String::from_utf8(it).unwrap());
            assert_eq!(format!("{has_tls} {host} {port} {database:?} {user} {password}"), expected);
        }
    }

    #[test]
    fn an_error_does_not_repeat_the_url() {
        for (url, part) in [
            ("secret@cache", "scheme"),
            ("redis://:secret@", "host"),
            ("redis://ann:secret", "port"),
            ("redis://cache:0", "port"),
            ("redis://cache/0?password=secret", "database number"),
        ] {
            let error = RedisAddress::parse("--from", url, None).err().unwrap();
            assert_eq!(error.message(), format!("invalid {part} in --from"));
        }
    }
}
