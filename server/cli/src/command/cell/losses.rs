//! Says what a forced change of the cells may lose.

use switchboard_api::v1::{ListCellsResponse, cell_status::State};

use super::format_shards;

/// `list` is from before the removal. A cell that answers is removed only if it is empty.
pub(super) fn describe_forced_removal(list: &ListCellsResponse, names: &[String]) -> Vec<String> {
    let is_running = |state| [State::Serving, State::Joining, State::Waiting].contains(&state);
    let lost = list.cells.iter().filter(|it| names.contains(&it.name) && !is_running(it.state()));
    let warnings = lost.map(|cell| {
        let moves = list.moves.iter().filter(|it| it.from == cell.name || it.to == cell.name);
        let mut shards: Vec<_> = moves.map(|it| it.shard).chain(cell.shards.clone()).collect();
        shards.sort_unstable();
        shards.dedup();
        match (&cell.name, &shards[..]) {
            (name, []) => {
                format!("cell {name} is not known to have a shard; any that it has is lost")
            }
            (name, _) => format!(
                "removing cell {name} gives up all values, messages and keys in these shards: {}. \
                 If it still runs behind a broken link, what it accepts is lost too",
                format_shards(&shards)
            ),
        }
    });
    warnings.collect()
}

/// `list` is from the cell that has resumed.
pub(super) fn describe_forced_resume(list: &ListCellsResponse) -> Option<String> {
    let own = list.cells.iter().find(|it| it.name == list.own_name)?;
    let is_silent = |state| [State::Unreachable, State::Replaced].contains(&state);
    let silent = list.cells.iter().filter(|it| is_silent(it.state()));
    let silent = match silent.map(|it| it.name.as_str()).collect::<Vec<_>>() {
        _ if list.cells.len() == 1 => "any that this one does not know".to_owned(),
        names if names.is_empty() => return None,
        names => names.join(", "),
    };
    Some(format!(
        "cell {} serves without the answer of other cells: {silent}. If they know a newer owner, \
         what it writes to these shards will be lost: {}",
        own.name,
        if own.shards.is_empty() { "none".to_owned() } else { format_shards(&own.shards) }
    ))
}

#[cfg(test)]
mod tests {
    use switchboard_api::v1::{CellMove, CellStatus};

    use super::*;

    fn list(state_of_b: State) -> ListCellsResponse {
        let cell = |name: &str, state: State, shards: &[u32]| CellStatus {
            name: name.into(),
            state: state.into(),
            shards: shards.to_vec(),
            ..Default::default()
        };
        let moving = CellMove { shard: 0, from: "a".into(), to: "b".into(), ..Default::default() };
        ListCellsResponse {
            cells: vec![cell("a", State::Serving, &[0, 1]), cell("b", state_of_b, &[2, 3])],
            own_name: "a".into(),
            moves: vec![moving],
        }
    }

    #[test]
    fn a_forced_removal_names_the_shards_that_the_lost_cell_owns_or_takes() {
        let warnings = describe_forced_removal(&list(State::Unreachable), &["b".into()]);
        assert!(warnings.concat().contains("in these shards: 0, 2-3."), "{warnings:?}");
        assert!(describe_forced_removal(&list(State::Serving), &["b".into()]).is_empty());
    }

    #[test]
    fn a_forced_resume_names_the_silent_cells_and_the_own_shards() {
        let warning = describe_forced_resume(&list(State::Unreachable)).unwrap();
        assert!(warning.contains("other cells: b.") && warning.ends_with("lost: 0-1"), "{warning}");
        assert_eq!(describe_forced_resume(&list(State::Serving)), None);
    }
}
