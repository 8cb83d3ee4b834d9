//! Checks a log filter. `EnvFilter` takes any word for a target, and then logs nothing else.

use tracing_subscriber::{EnvFilter, filter::LevelFilter};

const LEVELS: &str = "off, error, warn, info, debug or trace";
/// The first words of all targets that a server logs.
const TARGETS: &[&str] = &[
    "switchboard",
    "traces",
    "openraft",
    "h2",
    "hyper",
    "object_store",
    "quinn",
    "tonic",
    "tower",
];

/// Fails with what is wrong with the filter.
pub(super) fn check(filter: &str) -> Result<(), String> {
    EnvFilter::try_new(filter).map_err(|error| format!("is not a valid log filter: {error}"))?;
    let mut selects_events = false;
    for directive in filter.split(',').filter(|it| !it.is_empty()) {
        let target = directive.split(['=', '[']).next().unwrap_or_default();
        let is_one_word = target == directive;
        let is_level = is_one_word && directive.parse::<LevelFilter>().is_ok();
        // A directive without a target names a span.
        let is_known = is_level || target.is_empty() || is_known_target(target);
        if is_one_word && !is_known {
            return Err(format!("has the unknown level `{directive}`: use {LEVELS}"));
        }
        selects_events |= is_known;
    }
    if selects_events {
        Ok(())
    } else {
        Err(format!("names no level and no known target in `{filter}`: begin it with {LEVELS}"))
    }
}

fn is_known_target(target: &str) -> bool {
    let mut endings = TARGETS.iter().filter_map(|first_word| target.strip_prefix(first_word));
    endings.any(|ending| ending.is_empty() || ending.starts_with(['_', ':']))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn levels_and_known_targets_are_accepted() {
        for filter in [
            "off",
            "WARN",
            "info,",
            "switchboard",
            "switchboard_gateway::user_limits=debug",
            "warn,openraft=error,traces=info",
            "info,rustls=off",
            "[request]=debug",
        ] {
            assert_eq!(check(filter), Ok(()), "{filter}");
        }
    }

    #[test]
    fn a_level_of_another_program_is_refused_by_name() {
        for filter in ["warning", "warning,openraft=error", "info,warning"] {
            let problem = check(filter).unwrap_err();
            assert!(problem.contains("`warning`") && problem.contains(LEVELS), "{problem}");
        }
    }

    #[test]
    fn a_filter_that_selects_no_event_is_refused() {
        for filter in ["", "info ", "level=debug", "switchboard-store=debug", "switchboard=warning"]
        {
            assert!(check(filter).is_err(), "{filter}");
        }
    }
}
