//! C1: the session map, compared with hash maps that could replace it.
//!
//! A probe fills each map with users who have a name of 16 or 36 bytes, two connected devices with keys, a
//! device list and a push token: Switchboard's by `Shard::apply`, the peers by `insert`. A look-up
//! finds the session of either device. The probe measures:
//! - *bytes*: the growth of anonymous memory per user. This includes free slots, and memory that
//!   the allocator keeps after the map has grown.
//! - *look-up*: one thread. Each name is derived from the result of the previous look-up, so that
//!   look-ups do not overlap. The figure includes about 3 ns for computing the name.
//! - *throughput*: two threads that look up random names.
//! - *batch*: like *throughput*, but with 64 names per call and both sessions of each. Peers have no
//!   such call and look up one session at a time.
//! - *growth*: with a quarter and a sixteenth of the users.
//!
//! The targets refer to the best peer for each figure. The peers are presized, and Switchboard's map is not.

use std::path::PathBuf;

use anyhow::{Context, Result, anyhow, ensure};
use serde::{Deserialize, Serialize};
use switchboard_engine::{Rules, internal::Shard};

use crate::entry::{ReportEntry, cost, rate};
use crate::measure::{own_anonymous_bytes, timed};
use crate::peers::session_tables::{LockedMaps, SessionTable};
use crate::peers::{NotInstalled, PeerOutcome};
use crate::probe;
use crate::run::{BenchRun, create_scratch_dir};
use crate::workload::messenger_users::{device_number, sign_up_all};
use crate::workload::{ShardDriver, mix, sized_user};

const USERS: u64 = 10_000_000;
const FEW_USERS: u64 = 400_000;
const LOOKUPS: u64 = 4_000_000;
const THREADS: u64 = 2;
const BATCH_LOOKUPS: usize = 64;
/// The name of Switchboard's map in the arguments of the probe.
const SWITCHBOARD: &str = "ours";
const LOCKED_MAPS: &str = "64 locks around hashbrown";
const PEERS: [&str; 4] = [LOCKED_MAPS, "papaya", "dashmap", "scc"];

/// Arguments of the probe. A command in `docs/benchmarks/README.md` uses these field names.
#[derive(Serialize, Deserialize)]
pub(super) struct MapArguments {
    map: String,
    users: u64,
    lookups: u64,
    dir: PathBuf,
    /// If true, names have 36 bytes instead of 16.
    #[serde(default)]
    has_long_names: bool,
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub(super) struct MapFigures {
    bytes: f64,
    lookup_ns: f64,
    lookups_per_second: f64,
    batched_per_second: f64,
}

pub(super) fn measure(run: &BenchRun) -> Result<Vec<ReportEntry>> {
    let mut entries = measure_names(run, false)?;
    for mut entry in measure_names(run, true)? {
        entry.id = entry.id.replacen("C1", "C1.long", 1);
        entry.description.push_str("; names of 36 bytes");
        entries.push(entry);
    }
    Ok(entries)
}

fn measure_names(run: &BenchRun, has_long_names: bool) -> Result<Vec<ReportEntry>> {
    let users = run.scaled(USERS);
    let measure = |map: &str, users: u64| -> Result<MapFigures> {
        run.print_progress(format_args!("C1: {map}, {users} users"));
        let map = map.to_owned();
        let lookups = run.scaled(LOOKUPS);
        let dir = run.dir().to_owned();
        probe::run("session-map", &MapArguments { map, users, lookups, dir, has_long_names })
    };
    let sizes = [
        measure(SWITCHBOARD, users / 16)?,
        measure(SWITCHBOARD, users / 4)?,
        measure(SWITCHBOARD, users)?,
    ];
    let measure_peers = |users| {
        PEERS.map(|map| {
            let is_built = cfg!(feature = "peers") || map == LOCKED_MAPS;
            let figures = if is_built { measure(map, users) } else { Err(NotInstalled.into()) };
            PeerOutcome::new(map, figures)
        })
    };
    let mut entries = build_compared_entries(users, sizes[2], &measure_peers(users));
    let few = run.scaled(FEW_USERS);
    let description = format!("look-ups, 64 per call, {few} users");
    let batch = rate("C1.few", description, measure(SWITCHBOARD, few)?.batched_per_second);
    entries.extend(compare(
        &batch,
        &measure_peers(few),
        |map| map.batched_per_second,
        |best| best.target_times_peer(1.5),
    ));
    entries.extend(build_growth_entries(users, sizes));
    Ok(entries)
}

fn build_compared_entries(
    users: u64,
    own: MapFigures,
    peers: &[PeerOutcome<MapFigures>],
) -> Vec<ReportEntry> {
    let bytes = format!("memory per user, {users} users");
    let bytes = cost("C1.bytes", bytes, own.bytes, "B");
    let bytes = bytes.limit("337 B and the name: push token and signed list");
    let lookup = cost("C1.lookup", "latency of a look-up", own.lookup_ns, "ns");
    let lookup = lookup.limit("195 ns: one dependent read of DRAM");
    let threads = format!("look-ups on {THREADS} threads");
    let batch = rate("C1.batch", format!("{threads}, 64 per call"), own.batched_per_second);
    let throughput = rate("C1.throughput", threads, own.lookups_per_second);
    [
        compare(&bytes, peers, |map| map.bytes, |best| best.target_times_peer(0.85)),
        compare(&lookup, peers, |map| map.lookup_ns, |best| best.target_peer_divided_by(0.8)),
        compare(&throughput, peers, |map| map.lookups_per_second, |best| best),
        compare(&batch, peers, |map| map.batched_per_second, |best| best.target_times_peer(1.2)),
    ]
    .concat()
}

/// Returns `entry` beside the best peer and with its target, and then beside each peer.
fn compare(
    entry: &ReportEntry,
    peers: &[PeerOutcome<MapFigures>],
    figure: fn(&MapFigures) -> f64,
    set_target: fn(ReportEntry) -> ReportEntry,
) -> Vec<ReportEntry> {
    let beside = |peer: &PeerOutcome<MapFigures>| {
        let crate_name = peer.name.rsplit(' ').next().unwrap_or_default();
        ReportEntry { id: format!("{}.{crate_name}", entry.id), ..entry.clone().peer(peer, figure) }
    };
    let each: Vec<ReportEntry> = peers.iter().map(beside).collect();
    let ratio = |entry: &ReportEntry| entry.ratio.unwrap_or(f64::INFINITY);
    let best = each.iter().min_by(|one, other| ratio(one).total_cmp(&ratio(other)));
    let best = best.map(|best| set_target(ReportEntry { id: entry.id.clone(), ..best.clone() }));
    best.into_iter().chain(each).collect()
}

fn build_growth_entries(users: u64, sizes: [MapFigures; 3]) -> [ReportEntry; 2] {
    let entry = |id: &str, name: &str, costs: [f64; 3]| {
        let [small, base, large] = costs;
        let costs_text = format!("{small:.0}, {base:.0}, {large:.0}");
        let description = format!("{name} with 1/16, 1/4, 1 x {users} users: {costs_text}");
        ReportEntry::growth(id, description, costs)
    };
    [
        entry("C1.growth.bytes", "bytes", sizes.map(|figures| figures.bytes)),
        entry("C1.growth.lookup", "look-up ns", sizes.map(|figures| figures.lookup_ns)),
    ]
}

pub(super) fn measure_map(arguments: &MapArguments) -> Result<MapFigures> {
    if arguments.has_long_names {
        measure_named_map::<36>(arguments)
    } else {
        measure_named_map::<16>(arguments)
    }
}

fn measure_named_map<const N: usize>(arguments: &MapArguments) -> Result<MapFigures> {
    #[cfg(feature = "peers")]
    use crate::peers::session_tables::{DashMap, Papaya, Scc};

    match arguments.map.as_str() {
        SWITCHBOARD => measure_shard::<N>(arguments),
        LOCKED_MAPS => measure_table::<N, LockedMaps<N>>(arguments),
        #[cfg(feature = "peers")]
        "papaya" => measure_table::<N, Papaya<N>>(arguments),
        #[cfg(feature = "peers")]
        "dashmap" => measure_table::<N, DashMap<N>>(arguments),
        #[cfg(feature = "peers")]
        "scc" => measure_table::<N, Scc<N>>(arguments),
        map => Err(anyhow!("unknown map `{map}`")),
    }
}

fn measure_shard<const N: usize>(arguments: &MapArguments) -> Result<MapFigures> {
    let MapArguments { users, lookups, .. } = *arguments;
    let scratch = create_scratch_dir(&arguments.dir)?;
    let mut driver = ShardDriver::new(scratch.path(), Rules::default(), false)?;
    let before = own_anonymous_bytes()?;
    driver.apply(sign_up_all::<N>(users))?;
    let bytes = own_anonymous_bytes()?.saturating_sub(before);
    let shard: &Shard = driver.shard();
    let connection_of = |name: &[u8; N], device| Some(shard.session(name, device)?.connection_id);
    let figures = measure_lookups(arguments, bytes, &connection_of)?;
    let seconds = run_threads(|thread| look_up_batches::<N>(thread, users, lookups, shard))?;
    Ok(MapFigures { batched_per_second: (THREADS * lookups) as f64 / seconds, ..figures })
}

fn measure_table<const N: usize, T: SessionTable<N>>(
    arguments: &MapArguments,
) -> Result<MapFigures> {
    let before = own_anonymous_bytes()?;
    let table = T::presized(arguments.users as usize);
    table.fill(arguments.users);
    let bytes = own_anonymous_bytes()?.saturating_sub(before);
    measure_lookups(arguments, bytes, &|name, device| table.connection_of(name, device))
}

/// Measures look-ups in a filled map. `batched_per_second` is set to the rate of single look-ups.
fn measure_lookups<const N: usize, L>(
    arguments: &MapArguments,
    bytes: u64,
    connection_of: &L,
) -> Result<MapFigures>
where
    L: Fn(&[u8; N], u16) -> Option<u64> + Sync,
{
    let MapArguments { users, lookups, .. } = *arguments;
    let (_, lookup_seconds) = timed(|| look_up_dependent(users, lookups, connection_of))?;
    let seconds = run_threads(|thread| look_up_random(thread, users, lookups, connection_of))?;
    let lookups_per_second = (THREADS * lookups) as f64 / seconds;
    Ok(MapFigures {
        bytes: bytes as f64 / users as f64,
        lookup_ns: lookup_seconds * 1e9 / lookups as f64,
        lookups_per_second,
        batched_per_second: lookups_per_second,
    })
}

/// Runs `work` on `THREADS` threads, and passes each its index. Returns the seconds until all have
/// finished.
fn run_threads(work: impl Fn(u64) -> Result<u64> + Sync) -> Result<f64> {
    let work = &work;
    let run = || {
        std::thread::scope(|scope| {
            let threads: Vec<_> =
                (0..THREADS).map(|thread| scope.spawn(move || work(thread))).collect();
            threads.into_iter().try_for_each(|thread| {
                thread.join().map_err(|_| anyhow!("a thread panicked"))?.map(drop)
            })
        })
    };
    Ok(timed(run)?.1)
}

/// Looks up users one after the other. Each found session determines the next user, so that
/// look-ups do not overlap.
fn look_up_dependent<const N: usize, L: Fn(&[u8; N], u16) -> Option<u64>>(
    users: u64,
    lookups: u64,
    connection_of: &L,
) -> Result<u64> {
    let mut n = 0;
    for step in 0..lookups {
        let connection = connection_of(&sized_user(n), device_number(n, n % 2))
            .context("a session is missing")?;
        n = (connection ^ step) % users;
    }
    Ok(n)
}

/// Looks up random users. Returns a sum, so that the compiler cannot remove the look-ups.
fn look_up_random<const N: usize, L: Fn(&[u8; N], u16) -> Option<u64>>(
    thread: u64,
    users: u64,
    lookups: u64,
    connection_of: &L,
) -> Result<u64> {
    let mut sum = 0_u64;
    for step in 0..lookups {
        let n = random_user(thread, step, users);
        let connection = connection_of(&sized_user(n), device_number(n, n % 2))
            .context("a session is missing")?;
        sum = sum.wrapping_add(connection);
    }
    Ok(sum)
}

/// Like [`look_up_random`], with several users per call.
fn look_up_batches<const N: usize>(
    thread: u64,
    users: u64,
    lookups: u64,
    shard: &Shard,
) -> Result<u64> {
    let mut sum = 0_u64;
    let mut found = 0;
    for first in (0..lookups).step_by(BATCH_LOOKUPS) {
        let name = |index| sized_user(random_user(thread, first + index as u64, users));
        let names: [[u8; N]; BATCH_LOOKUPS] = std::array::from_fn(name);
        let names = names.each_ref().map(|name| name.as_slice());
        shard.locate_devices(&names, |devices| {
            for session in devices.iter().filter_map(|(_, session)| *session) {
                sum = sum.wrapping_add(session.connection_id);
                found += 1;
            }
        });
    }
    ensure!(found >= 2 * lookups, "a session is missing");
    Ok(sum)
}

fn random_user(thread: u64, step: u64, users: u64) -> u64 {
    mix(thread << 40 | step) % users
}
