//! Options that several load generators share, and parsers of their values.
//!
//! The options belong to the commands `switchboard bench …`, so their comments are help texts.

use std::fmt::Display;
use std::str::FromStr;
use std::time::Duration;

use clap::Args;
use switchboard_api::limits::BODY_BYTES_MAX;
use switchboard_device::GatewayAddress;
use switchboard_process::config::TimeUnit;

use crate::LoadError;

/// Maximum value of a duration option: one day.
const SECONDS_MAX: f64 = 86_400.0;

/// Where devices connect.
#[derive(Debug, Clone, Default, Args)]
pub struct GatewayOptions {
    /// Gateways, as host:port, or tls://, quic://, ws:// or wss://host:port; devices are spread
    /// over all gateways
    #[arg(
        long = "gateway",
        value_name = "A[,A]",
        value_delimiter = ',',
        default_value = "127.0.0.1:7410",
        env = "SWITCHBOARD_GATEWAY"
    )]
    pub addresses: Vec<GatewayAddress>,
}

impl GatewayOptions {
    pub(crate) fn tcp_addresses(&self) -> Result<Vec<String>, LoadError> {
        let tcp_address = |gateway: &GatewayAddress| match gateway {
            GatewayAddress::Tcp(address) => Ok(address.clone()),
            other => Err(LoadError::NotPlainTcp(other.clone())),
        };
        self.addresses.iter().map(tcp_address).collect()
    }
}

/// The messages that a benchmark sends.
#[derive(Debug, Clone, Copy, Args)]
pub struct MessageShape {
    /// Size of each message's body, in bytes
    #[arg(long, value_name = "N", default_value_t = 256, value_parser = number(0, BODY_BYTES_MAX))]
    pub size: usize,
    /// Time after which messages expire if no device fetches them, in seconds or with a unit
    #[arg(long, value_name = "TIME", default_value = "120", value_parser = seconds)]
    pub ttl: Duration,
}

/// Parses a number from `min` to `max`.
pub fn number<T: FromStr + PartialOrd + Display + Copy>(
    min: T,
    max: T,
) -> impl Fn(&str) -> Result<T, String> + Clone {
    move |text: &str| {
        let number = text.parse::<T>().ok().filter(|number| (min..=max).contains(number));
        number.ok_or_else(|| format!("must be a number from {min} to {max}"))
    }
}

/// Parses a duration from `min` to `max` seconds. A bare number counts seconds.
pub fn seconds_between(min: f64, max: f64) -> impl Fn(&str) -> Result<f64, String> + Clone {
    move |text: &str| {
        let seconds = TimeUnit::Seconds.parse(text)?;
        if !(min..=max).contains(&seconds) {
            return Err(format!("must be from {min} to {max} seconds"));
        }
        Ok(seconds)
    }
}

/// Parses a duration of up to one day. A bare number counts seconds.
pub fn seconds(text: &str) -> Result<Duration, String> {
    seconds_between(0.0, SECONDS_MAX)(text).map(Duration::from_secs_f64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_out_of_bounds_are_refused() {
        let batch = number(1_usize, 1_024);
        assert_eq!(batch("1024"), Ok(1024));
        for bad in ["0", "1025", "-1", "1.5", "x", ""] {
            assert!(batch(bad).is_err(), "{bad}");
        }
        let fraction = number(0.0, 0.9);
        assert_eq!(fraction("0.3"), Ok(0.3));
        for bad in ["x", "nan", "inf", "-1", "0.95", "1e9"] {
            assert!(fraction(bad).is_err(), "{bad}");
        }
        assert_eq!(seconds("0.5"), Ok(Duration::from_millis(500)));
        assert_eq!(seconds("1h"), Ok(Duration::from_secs(3_600)));
        assert!(seconds("86401").is_err());
        assert!(seconds("25h").is_err());
    }
}
