//! Runs one seed: starts the system, lets faults and stories run side by side, and prints the result.

use std::hash::BuildHasher as _;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};
use switchboard_campaign::checks::{RECOVERY_TIMEOUT, ensure_histories_were_checked};
use tokio::time::{sleep, timeout};

use crate::args::{SimulationArgs, is_selected};
use crate::cluster::build_runtime;
use crate::faults::{FAULTS, inject_faults};
use crate::kernel::{self, ThreadMode, run_unsimulated, with_kernel};
use crate::logs::print_logs;
use crate::stories::{STORIES, tell_stories};
use crate::world::World;

/// A run ends this soon after a violation, so that the cause is near the end of its logs.
const VIOLATION_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The servers derive limits from the number of files that a process may open.
const OPEN_FILES: u64 = 4_096;
/// Ends a run in which a thread never gives up the turn: seconds of CPU for each simulated one.
const CPU_SECONDS_PER_SECOND_MAX: u64 = 5;

pub(crate) fn run_seed_and_exit(args: SimulationArgs) -> ! {
    set_limit(Resource::Nofile, OPEN_FILES);
    set_limit(
        Resource::Cpu,
        (args.seconds + RECOVERY_TIMEOUT.as_secs()) * CPU_SECONDS_PER_SECOND_MAX,
    );
    exit_on_panic();
    if let Some(filter) = &args.log {
        print_logs(filter.clone());
    }
    kernel::boot(args.seed, move || {
        prepare_libraries();
        // The runtime is never dropped: that would wait for the tasks of killed hosts.
        let runtime = build_runtime();
        let has_passed = runtime.block_on(run_seed(&args));
        ThreadMode::Real.enter();
        std::process::exit(i32::from(!has_passed));
    })
}

fn set_limit(resource: Resource, wanted: u64) {
    let maximum = getrlimit(resource).maximum;
    let current = Some(maximum.map_or(wanted, |maximum| maximum.min(wanted)));
    setrlimit(resource, Rlimit { current, maximum })
        .expect("a soft limit may be set up to the hard one");
}

/// A panic of a task would be caught, and the run would go on. The hook runs before that.
fn exit_on_panic() {
    let print_panic = std::panic::take_hook();
    std::panic::set_hook(Box::new(move |panic| {
        ThreadMode::Real.enter();
        print_panic(panic);
        std::process::exit(101);
    }));
}

/// Sets up the global state that would otherwise depend on the machine.
fn prepare_libraries() {
    // The first hasher of each kind draws the seed of later ones, so it has to be a simulated one.
    std::hint::black_box(std::hash::RandomState::new());
    std::hint::black_box(foldhash::fast::RandomState::default().hash_one(0));
    // The real recorder reads the processor's own clock, and calibrates that against the system's.
    metrics::set_global_recorder(metrics::NoopRecorder).expect("no recorder is installed");
    run_unsimulated(switchboard_process::metrics::recorder);
}

/// Returns true if the seed has passed.
async fn run_seed(args: &SimulationArgs) -> bool {
    let seed = args.seed;
    let world = match World::start(seed).await {
        Ok(world) => world,
        Err(error) => {
            eprintln!("seed {seed}: the system does not start: {error:#}");
            return false;
        }
    };
    let result = tokio::select! {
        result = exercise(world, args) => result,
        () = wait_for_violation(world) => Ok(()),
    };
    if let Err(error) = &result {
        eprintln!("seed {seed}: {error:#}");
    }
    let checks = world.journal.finish(None).count_checks();
    let episodes = world.timeline.count_episodes();
    let (hash, elapsed, turns) =
        with_kernel(|kernel| (kernel.hash(), kernel.elapsed(), kernel.turns()));
    let seconds = elapsed.as_secs();
    println!(
        "seed {seed}: hash {hash:016x}, {seconds} s, {episodes} episodes of faults, {checks} checks, \
         {turns} turns"
    );
    result.is_ok() && !world.journal.has_violations()
}

async fn wait_for_violation(world: &World) {
    while !world.journal.has_violations() {
        sleep(VIOLATION_CHECK_INTERVAL).await;
    }
}

async fn exercise(world: &'static World, args: &SimulationArgs) -> Result<()> {
    let faults = Vec::from_iter(FAULTS.iter().filter(|it| is_selected(&args.faults, it.name)));
    let stories = Vec::from_iter(STORIES.iter().filter(|it| is_selected(&args.stories, it.name)));
    let end = Instant::now() + Duration::from_secs(args.seconds);
    let faults = async {
        inject_faults(world, &faults, end).await;
        world.timeline.end_faults();
    };
    tokio::join!(faults, tell_stories(world, &stories, end));
    timeout(RECOVERY_TIMEOUT, world.check_recovery())
        .await
        .context("the cluster does not become healthy after the last fault")?;
    let record = world.journal.finish(None);
    ensure!(record.count_checks() > 0, "nothing was checked");
    ensure_histories_were_checked(&record)
}
