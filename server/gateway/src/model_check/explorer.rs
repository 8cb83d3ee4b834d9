//! Explores the runs of a [`ClusterModel`]: all runs within small bounds, and random runs within
//! larger bounds.

use std::cell::RefCell;

use super::{
    bounds::{ExplorationBounds, InjectedBug},
    cluster::{ClusterModel, Transition},
    store::ModelStore,
};

/// Runs that share a store. After this number of runs, a new store is created, to free memory.
const RUNS_PER_STORE: u64 = 500;

/// Maximum number of runs in an exhaustive search. Bounds that need more are too large for a test.
const RUNS_MAX: u64 = 400_000;

/// Runs every order of transitions that the bounds allow. Returns the first violation and the
/// transitions that led to it.
pub(super) fn explore_all(
    bounds: ExplorationBounds,
    bug: Option<InjectedBug>,
) -> Result<(), String> {
    let mut store = ModelStore::new();
    // For each step of a run: the index of the transition taken, and how many were enabled.
    let mut choices: Vec<(usize, usize)> = Vec::new();
    let mut runs = 0_u64;
    loop {
        if runs.is_multiple_of(RUNS_PER_STORE) {
            store = ModelStore::new();
        }
        runs += 1;
        assert!(runs <= RUNS_MAX, "{bounds:?} allow too many runs");
        let mut model = ClusterModel::new(&mut store, bounds, bug, runs);
        let mut trace = Vec::new();
        loop {
            let enabled = model.enabled_transitions();
            if enabled.is_empty() {
                break;
            }
            let depth = trace.len();
            if depth == choices.len() {
                choices.push((0, enabled.len()));
            }
            let transition = enabled[choices[depth].0];
            trace.push(transition);
            model.apply(transition);
        }
        check_final_state(&mut model, &trace)?;
        // Backtrack to the deepest step that has an untried transition, and take that transition.
        while choices.last().is_some_and(|(index, enabled)| index + 1 == *enabled) {
            choices.pop();
        }
        match choices.last_mut() {
            Some((index, _)) => *index += 1,
            None => break,
        }
    }
    println!("{bounds:?}: {runs} runs");
    Ok(())
}

thread_local! {
    /// The store of this thread's random runs, and how many runs have used it.
    static STORE: RefCell<Option<(u64, ModelStore)>> = const { RefCell::new(None) };
}

/// Runs random transitions. Returns a violation and the transitions that led to it.
pub(super) fn explore_random(
    seed: u64,
    bounds: ExplorationBounds,
    bug: Option<InjectedBug>,
) -> Result<(), String> {
    STORE.with_borrow_mut(|slot| {
        let (runs, store) = slot.get_or_insert_with(|| (0, ModelStore::new()));
        if *runs == RUNS_PER_STORE {
            *runs = 0;
            *store = ModelStore::new();
        }
        *runs += 1;
        let mut random = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
        let mut model = ClusterModel::new(store, bounds, bug, *runs);
        let mut trace = Vec::new();
        loop {
            let enabled = model.enabled_transitions();
            if enabled.is_empty() {
                break;
            }
            // Xorshift64 (Marsaglia 2003).
            random ^= random << 13;
            random ^= random >> 7;
            random ^= random << 17;
            let index = random % u64::try_from(enabled.len()).expect("a small number");
            let transition = enabled[usize::try_from(index).expect("an index")];
            trace.push(transition);
            model.apply(transition);
        }
        check_final_state(&mut model, &trace)
    })
}

fn check_final_state(model: &mut ClusterModel<'_>, trace: &[Transition]) -> Result<(), String> {
    model.complete();
    match model.violation() {
        Some(violation) => Err(format!("{violation}\nafter {trace:?}")),
        None => Ok(()),
    }
}
