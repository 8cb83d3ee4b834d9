//! Durations with a unit, such as `90s` or `1h30m`, in flags, variables and files.

use figment::value::{Dict, Value};

/// The suffixes of a duration, with their lengths in milliseconds.
const SUFFIXES: [(&str, f64); 5] =
    [("ms", 1.0), ("s", 1_000.0), ("m", 60_000.0), ("h", 3_600_000.0), ("d", 86_400_000.0)];

/// A count this close to a whole number is whole: `1.1h` is not exactly 3,960 s in floating point.
const ROUNDING_ERROR_MAX: f64 = 1e-9;

/// The unit in which a flag or a setting counts time. A bare number has this unit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum TimeUnit {
    /// The unit of keys with the word `ms`.
    Milliseconds,
    /// The unit of most flags.
    Seconds,
    /// The unit of certificates, and of keys with the word `days`.
    Days,
}

impl TimeUnit {
    /// Returns the unit that the name of a setting has, as in `lease_ms` or `ttl_ms_max`.
    pub fn of_key(key: &str) -> Option<TimeUnit> {
        key.split(['.', '_']).find_map(|word| match word {
            "ms" => Some(TimeUnit::Milliseconds),
            "days" => Some(TimeUnit::Days),
            _ => None,
        })
    }

    /// Parses a bare number or a duration such as `1h30m`, and returns its length in this unit.
    ///
    /// # Errors
    /// When `text` is neither, or is negative. The error is a message for the user.
    pub fn parse(self, text: &str) -> Result<f64, String> {
        let count = match text.parse::<f64>() {
            Ok(bare) => Some(bare),
            Err(_) => parse_milliseconds(text).map(|ms| ms / self.milliseconds()),
        };
        match count {
            Some(count) if count.is_finite() && count >= 0.0 => Ok(count),
            _ => Err(format!(
                "must be a number of {}, or a duration such as 90s, 15m, 1h or 7d",
                self.name()
            )),
        }
    }

    /// Like [`Self::parse`], for a flag or a setting that holds an integer.
    ///
    /// # Errors
    /// Also when the length is not a whole number of this unit, or does not fit into `T`.
    pub fn parse_whole<T: TryFrom<u64>>(self, text: &str) -> Result<T, String> {
        let too_long = || format!("is too long: use fewer {}", self.name());
        // A large integer would lose digits in floating point.
        if let Ok(bare) = text.parse::<u64>() {
            return T::try_from(bare).map_err(|_| too_long());
        }
        let count = self.parse(text)?;
        let whole = count.round();
        if (count - whole).abs() > whole * ROUNDING_ERROR_MAX {
            return Err(format!("must be a whole number of {}", self.name()));
        }
        if whole >= u64::MAX as f64 {
            return Err(too_long());
        }
        T::try_from(whole as u64).map_err(|_| too_long())
    }

    fn milliseconds(self) -> f64 {
        match self {
            TimeUnit::Milliseconds => 1.0,
            TimeUnit::Seconds => 1_000.0,
            TimeUnit::Days => 86_400_000.0,
        }
    }

    fn name(self) -> &'static str {
        match self {
            TimeUnit::Milliseconds => "milliseconds",
            TimeUnit::Seconds => "seconds",
            TimeUnit::Days => "days",
        }
    }
}

/// Adds up one or more numbers, each of which has a suffix.
fn parse_milliseconds(text: &str) -> Option<f64> {
    let is_numeric = |c: char| c.is_ascii_digit() || c == '.';
    let mut total = 0.0;
    let mut rest = text.strip_prefix('+').unwrap_or(text);
    loop {
        let (number, after) = rest.split_at(rest.find(|c| !is_numeric(c))?);
        let (suffix, after) = after.split_at(after.find(is_numeric).unwrap_or(after.len()));
        let (_, length) = SUFFIXES.iter().find(|(known, _)| *known == suffix)?;
        total += number.parse::<f64>().ok()? * length;
        if after.is_empty() {
            return Some(total);
        }
        rest = after;
    }
}

/// Replaces each duration with a number in the unit of its key. Any other text stays, for
/// [`explain_wrong_duration`].
pub(super) fn resolve_durations(values: &mut Dict) {
    for (key, value) in values {
        if let Value::Dict(_, section) = value {
            resolve_durations(section);
        } else if let Some(unit) = TimeUnit::of_key(key)
            && let Some(text) = value.as_str()
            && let Ok(count) = unit.parse_whole::<u64>(super::environment::unquote(text))
        {
            *value = Value::from(count);
        }
    }
}

/// Returns why the text in `value` is not a valid duration. `None` if `key` takes no duration.
pub(super) fn explain_wrong_duration(key: &str, value: &Value) -> Option<String> {
    let text = super::environment::unquote(value.as_str()?);
    let reason = TimeUnit::of_key(key)?.parse_whole::<u64>(text).err()?;
    Some(format!("{text:?} {reason}"))
}

#[cfg(test)]
mod tests {
    use super::TimeUnit::{Days, Milliseconds, Seconds};
    use super::*;

    #[test]
    fn a_bare_number_keeps_the_unit_of_its_flag() {
        assert_eq!(Seconds.parse("0.5"), Ok(0.5));
        assert_eq!(Days.parse_whole("30"), Ok(30_u32));
        assert_eq!(Milliseconds.parse_whole("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn a_duration_is_converted_to_the_unit_of_its_flag() {
        assert_eq!(Seconds.parse("250ms"), Ok(0.25));
        for (unit, text, count) in [
            (Seconds, "0s", 0_u64),
            (Seconds, "1h30m", 5_400),
            (Seconds, "+1h", 3_600),
            (Seconds, "1.1h", 3_960),
            (Milliseconds, "15m", 900_000),
            (Milliseconds, "30d", 2_592_000_000),
            (Days, "48h", 2),
        ] {
            assert_eq!(unit.parse_whole(text), Ok(count), "{text}");
        }
    }

    #[test]
    fn other_texts_are_refused() {
        for text in ["", "h", "1w", "1M", "1 h", "1h30", "-1", "-1h", "1..2s", "inf", "NaN", "1é"]
        {
            assert!(Seconds.parse(text).is_err(), "{text}");
        }
    }

    #[test]
    fn an_integer_is_neither_rounded_nor_cut() {
        for text in ["1h", "1ms", "1.5", "36h", "4294967296", "99999999999999999999d"] {
            assert!(Days.parse_whole::<u32>(text).is_err(), "{text}");
        }
    }

    #[test]
    fn only_keys_of_durations_have_a_unit() {
        assert_eq!(TimeUnit::of_key("limits.ttl_ms_max"), Some(Milliseconds));
        assert_eq!(TimeUnit::of_key("attachments.backup_days"), Some(Days));
        assert_eq!(TimeUnit::of_key("budgets.key_claims"), None);
    }
}
