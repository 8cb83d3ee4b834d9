//! The figures of the store as text, for `cluster status` and `top`.

use switchboard_output::format::format_bytes;
use switchboard_store::summary::StoreSummary;

/// Each figure with its label: first the data and the clients, then the traffic.
pub(super) fn list_store_figures(store: &StoreSummary) -> [Vec<(&'static str, String)>; 2] {
    let traffic = &store.traffic;
    let memory =
        format!("{} of {}", format_bytes(store.memory_bytes), format_bytes(store.memory_bytes_max));
    let calls = |rate: f64, p99_us: u32| match p99_us {
        0 => format_rate(Some(&rate)),
        us => format!("{} (p99 {:.2} ms)", format_rate(Some(&rate)), f64::from(us) / 1e3),
    };
    let look_ups = traffic.hits_per_second + traffic.misses_per_second;
    let hits = if look_ups > 0.0 {
        format!("{:.0} %", 100.0 * traffic.hits_per_second / look_ups)
    } else {
        "-".to_owned()
    };
    let data = vec![
        ("keys", store.keys.to_string()),
        ("memory", memory),
        ("expired/s", format_rate(Some(&traffic.expired_per_second))),
        ("Redis clients", traffic.redis_clients.to_string()),
    ];
    let rates = vec![
        ("reads/s", calls(traffic.reads_per_second, traffic.read_p99_us)),
        ("writes/s", calls(traffic.writes_per_second, traffic.write_p99_us)),
        ("refusals/s", format_rate(Some(&traffic.refusals_per_second))),
        ("hits", hits),
    ];
    [data, rates]
}

/// How many nodes may fail, and then the figures in two lines.
pub(super) fn describe_store(store: &StoreSummary) -> String {
    let lines = list_store_figures(store).map(|figures| {
        Vec::from_iter(figures.iter().map(|(label, value)| format!("{label} {value}"))).join("   ")
    });
    format!("{}.\n{}", store.describe_tolerance(), lines.join("\n"))
}

/// A rate, or a dash if it is unknown.
pub(super) fn format_rate(rate: Option<&f64>) -> String {
    match rate {
        None => "-".to_owned(),
        Some(rate) if *rate < 10.0 => format!("{rate:.1}"),
        Some(rate) => format!("{rate:.0}"),
    }
}

/// Formats a duration in its two largest units, such as hours and minutes.
pub(super) fn format_duration(ms: u64) -> String {
    let seconds = ms / 1_000;
    let days = seconds / 86_400;
    let hours = seconds / 3_600 % 24;
    let minutes = seconds / 60 % 60;
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{seconds} s"),
        (0, 0, _) => format!("{minutes} min {} s", seconds % 60),
        (0, _, _) => format!("{hours} h {minutes} min"),
        (_, _, _) => format!("{days} d {hours} h"),
    }
}
