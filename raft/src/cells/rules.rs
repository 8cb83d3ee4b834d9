//! How the report of another cell changes this cell's map. Reports may be late, repeated or lost.

use std::collections::BTreeMap;

use switchboard_engine::internal::{
    CellId, CellInfo, CellMap, CellMove, CellPhase, MetaState, NodeState, Position, ShardRange,
};

use crate::cell_protocol::{ArrivalStage, CellReport};
use crate::limits::{CELL_ADDRESSES_MAX, CELL_ARRIVAL_REPLICAS};
use crate::{NodeId, planted_bugs};

/// A map that is being changed.
pub(super) struct MapDraft<'a> {
    pub(super) meta: &'a MetaState,
    pub(super) map: CellMap,
    /// For the replicas of new groups.
    pub(super) nodes: Vec<NodeId>,
}

impl MapDraft<'_> {
    /// Returns false if the sender does not speak for its cell.
    pub(super) fn absorb(&mut self, report: &CellReport) -> bool {
        let theirs = &report.map;
        let can_report = theirs.is_active() || theirs.phase == CellPhase::Removed;
        // A restored cell notes only the cells, so that `resume` finds them.
        if !can_report || !(self.map.is_active() || self.map.phase == CellPhase::Restored) {
            return false;
        }
        merge_cells(&mut self.map, theirs);
        if !self.map.is_active() {
            return false;
        }
        self.abort_departure_to_removed_cell();
        if !speaks_for_its_cell(theirs, &self.map) {
            return false;
        }
        self.merge_owners(theirs);
        self.end_overtaken_moves(theirs);
        self.advance_departure(report);
        self.abort_forgotten_departure(theirs);
        self.release_groups();
        self.begin_arrival(theirs);
        true
    }

    /// Copies the owner of a shard from the other cell's map, if that map has a later version for the
    /// shard. The two maps may have different numbers of shards.
    pub(super) fn merge_owners(&mut self, theirs: &CellMap) {
        let own_count = self.map.shards.len();
        let their_count = theirs.shards.len();
        for (shard, known) in self.map.shards.iter_mut().enumerate() {
            // The shards of their map that cover this shard.
            let first = shard * their_count / own_count;
            let parts = &theirs.shards[first..first + their_count.div_ceil(own_count)];
            let told = (parts[0].version, parts[0].cell);
            // If the parts differ, this cell has to split first.
            let parts_agree = parts.iter().all(|it| (it.version, it.cell) == told);
            if parts_agree && told > (known.version, known.cell) {
                (known.version, known.cell) = told;
            }
        }
    }

    /// The partner may have ended a move, split the shard and moved a part. This cell can merge that only
    /// after its own split, which waits for the end of the move.
    fn end_overtaken_moves(&mut self, theirs: &CellMap) {
        let map = &mut self.map;
        if theirs.shards.len() <= map.shards.len() {
            return;
        }
        // Any cell speaks for a removed partner.
        let removed = map.removed();
        let is_told = |it: &CellMove| it.partner == theirs.own || removed.contains(&it.partner);
        map.departure.take_if(|it| is_told(it) && theirs.owner(it.range()).version > it.version());
        // The partner has aborted this move: to complete it, it would have needed this cell to confirm.
        if let Some(moving) = map.arrival.clone().filter(is_told)
            && theirs.is_decided(moving.successor)
            && !map.is_decided(moving.successor)
        {
            self.set_owner(moving.range(), moving.partner, moving.version());
        }
    }

    fn advance_departure(&mut self, report: &CellReport) {
        let theirs = &report.map;
        let Some(moving) = self.map.departure.clone().filter(|it| it.partner == theirs.own) else {
            return;
        };
        let is_arriving =
            theirs.arrival.as_ref().is_some_and(|it| it.successor == moving.successor);
        if self.map.is_decided(moving.successor) {
            let has_arrived =
                !is_arriving && theirs.owner(moving.range()).group == Some(moving.successor);
            if has_arrived || planted_bugs::DROP_BEFORE_TAKEOVER.is_planted() {
                self.map.departure = None;
            }
        } else if is_arriving && report.arrival == ArrivalStage::Ready {
            self.set_owner(moving.range(), theirs.own, moving.version());
        } else if theirs.shards.len() > self.map.shards.len() {
            self.abort_departure();
        }
    }

    /// Returns false if that is too late.
    pub(super) fn abort_departure(&mut self) -> bool {
        let Some(moving) =
            self.map.departure.clone().filter(|it| !self.map.is_decided(it.successor))
        else {
            return false;
        };
        self.set_owner(moving.range(), self.map.own, moving.version());
        self.map.departure = None;
        true
    }

    pub(super) fn abort_departure_to_removed_cell(&mut self) {
        if self.map.departure.as_ref().is_some_and(|it| self.map.cell(it.partner).is_removed) {
            self.abort_departure();
        }
    }

    /// Gives the cell's entry the highest generation of all, because shards take theirs along.
    pub(super) fn mark_removed(&mut self, cell: CellId) {
        let own = Position::clamped(self.meta.version()).generation();
        let generation = self.map.cells.iter().map(CellInfo::generation).fold(own, u8::max);
        let entry = &mut self.map.cells[usize::from(cell)];
        if !std::mem::replace(&mut entry.is_removed, true) {
            entry.version = entry.version.max(first_version_of(generation));
        }
    }

    /// A restored cell does not know the move that the lost one had begun.
    fn abort_forgotten_departure(&mut self, theirs: &CellMap) {
        let map = &self.map;
        if let Some(moving) = theirs.arrival.as_ref().filter(|it| it.partner == map.own)
            && !map.is_decided(moving.successor)
            && map.departure.as_ref().is_none_or(|it| it.successor != moving.successor)
        {
            self.set_owner(moving.range(), map.own, moving.version());
        }
    }

    /// Does nothing if this map has not been split as far as `range`.
    pub(super) fn set_owner(&mut self, range: ShardRange, cell: CellId, version: u32) {
        let parts = self.map.shards.len() / range.shards() as usize;
        for owner in &mut self.map.shards[range.shard() as usize * parts..][..parts] {
            owner.cell = cell;
            owner.version = version;
        }
    }

    /// Ends the moves that a later decision has overtaken, and gives up the groups of other cells' shards.
    pub(super) fn release_groups(&mut self) {
        let map = &mut self.map;
        map.departure =
            map.departure.take().filter(|it| map.owner(it.range()).version <= it.version());
        map.arrival = map
            .arrival
            .take()
            .filter(|it| !map.is_decided(it.successor) || map.owner(it.range()).cell == map.own);
        let moving: Vec<_> = map.moves().map(|it| it.range().shard()).collect();
        for (shard, owner) in (0..).zip(&mut map.shards) {
            if owner.cell != map.own && !moving.contains(&shard) {
                owner.group = None;
            }
        }
    }

    fn begin_arrival(&mut self, theirs: &CellMap) {
        let map = &mut self.map;
        let meta = self.meta;
        let Some(mut moving) = theirs.departure.clone().filter(|it| it.partner == map.own) else {
            return;
        };
        if let Some(arrival) = map.arrival.as_mut().filter(|it| it.successor == moving.successor) {
            arrival.sources = moving.sources;
            return;
        }
        let owner = map.owner(moving.range());
        let shard = moving.range().shard() as usize;
        // Only a restored cell learns of a move after its decision.
        let is_late = (owner.cell, owner.version) == (map.own, moving.version());
        let is_wanted = is_late || (!map.is_decided(moving.successor) && owner.group.is_none());
        if !is_wanted
            || owner.group == Some(moving.successor)
            || map.shards.len() != theirs.shards.len()
        {
            return;
        }
        map.shards[shard].group = None;
        // Copies of a sealed shard could end at different entries, so only one is made.
        let mut nodes = rank_nodes(meta);
        nodes.truncate(if is_late { 1 } else { CELL_ARRIVAL_REPLICAS });
        nodes.sort_unstable();
        let is_free =
            map.arrival.is_none() && meta.split().is_none() && meta.is_placement_settled();
        if is_free && map.phase == CellPhase::Serving && !nodes.is_empty() {
            (map.shards[shard].group, moving.partner) = (Some(moving.successor), theirs.own);
            map.arrival = Some(moving);
            self.nodes = nodes;
        }
    }

    /// Brings the cell's own entry, and the addresses of its departure, up to date.
    pub(super) fn describe_own_cell(&mut self) {
        let meta = self.meta;
        let own = self.map.own;
        let cell = &mut self.map.cells[usize::from(own)];
        cell.cluster_id = meta.cluster().map(|it| it.cluster_id).unwrap_or_default();
        cell.addresses = list_addresses(meta);
        cell.shards = if self.map.phase == CellPhase::Joining { 0 } else { meta.shards() };
        if meta.cells().is_none_or(|before| before.cell(own) != cell) {
            cell.version = cell.version.max(meta.version());
        }
        if let Some(moving) = &mut self.map.departure {
            let replicas =
                meta.nodes().filter(|it| meta.replicas_of(moving.range()).contains(&it.node_id));
            moving.sources = replicas.map(|it| it.address.clone()).collect();
        }
    }
}

/// Takes the newer entries from `theirs`, and notices if the own cell is replaced or removed.
pub(super) fn merge_cells(map: &mut CellMap, theirs: &CellMap) {
    let sender = map.cells.get(usize::from(theirs.own));
    if sender.is_some_and(|it| it.is_removed) {
        return;
    }
    let is_replaced = sender.is_some_and(|known| {
        let told = theirs.cell(theirs.own);
        known.cluster_id != told.cluster_id && known.version >= told.version
    });
    let is_active = map.is_active();
    for (id, (known, told)) in map.cells.iter_mut().zip(&theirs.cells).enumerate() {
        let is_own = id == usize::from(map.own);
        if told.is_removed {
            // What a replaced cluster has removed does not count.
            if !is_replaced && (!known.is_removed || told.version > known.version) {
                known.clone_from(told);
                if is_own {
                    map.phase = CellPhase::Removed;
                }
            }
        } else if is_own {
            // Two restores of this cell can have the same generation. A sender that was itself
            // replaced may name the earlier restore, so its report does not break the tie.
            let is_newer = told.generation() > known.generation()
                || (told.generation() == known.generation() && !is_replaced);
            if is_active && known.cluster_id != told.cluster_id && is_newer {
                map.phase = CellPhase::Replaced;
            }
        } else if !known.is_removed && told.version > known.version {
            known.clone_from(told);
        }
    }
    map.cells.extend(theirs.cells.iter().skip(map.cells.len()).cloned());
}

/// Whether the sender of `theirs` is the cluster that `map` has for another, remaining cell.
pub(super) fn speaks_for_its_cell(theirs: &CellMap, map: &CellMap) -> bool {
    let sender = (theirs.own, theirs.cell(theirs.own).cluster_id);
    theirs.is_active() && map.others().any(|(id, it)| (id, it.cluster_id) == sender)
}

pub(super) fn first_version_of(generation: u8) -> u64 {
    Position::new(generation, 0, 0).map_or(0, Position::get)
}

pub(super) fn list_addresses(meta: &MetaState) -> Vec<String> {
    meta.nodes().take(CELL_ADDRESSES_MAX).map(|it| it.address.clone()).collect()
}

/// The nodes for new replicas, the best first: in different zones, and then with the fewest replicas.
pub(super) fn rank_nodes(meta: &MetaState) -> Vec<NodeId> {
    let placement = meta.placement();
    let mut nodes: Vec<_> = meta.nodes().map(|it| it.node_id).collect();
    nodes.retain(|id| placement.role(*id).state == NodeState::Active);
    nodes.sort_by_cached_key(|id| placement.shards_on(*id).len());
    let mut in_zone = BTreeMap::<String, usize>::new();
    let rank =
        |id| (*in_zone.entry(placement.role(id).zone).and_modify(|it| *it += 1).or_default(), id);
    let mut ranked: Vec<_> = nodes.into_iter().map(rank).collect();
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().map(|(_, id)| id).collect()
}

#[cfg(test)]
mod tests {
    use switchboard_engine::internal::ShardOwner;

    use super::*;

    fn map_of(own: CellId, owners: &[(CellId, u32)]) -> CellMap {
        let mut map = CellMap::default();
        map.own = own;
        map.cells = vec![CellInfo::default(); 3];
        for told in owners {
            let mut owner = ShardOwner::default();
            (owner.cell, owner.version) = *told;
            map.shards.push(owner);
        }
        map
    }

    #[test]
    fn of_two_restores_with_one_generation_the_later_one_stays() {
        let restored = |own, attempt: u8| {
            let mut map = map_of(own, &[(0, 0)]);
            for (id, cell) in (0..).zip(&mut map.cells) {
                cell.cluster_id = [10 * attempt + id; 16];
                cell.version = first_version_of(16) + u64::from(attempt);
            }
            map
        };
        let mut earlier = restored(0, 1);
        let mut later = restored(1, 2);
        merge_cells(&mut later, &earlier);
        assert_eq!(later, restored(1, 2));
        merge_cells(&mut earlier, &later);
        assert_eq!(earlier.phase, CellPhase::Replaced);
    }

    #[test]
    fn a_move_ends_although_the_partner_has_given_half_of_the_shard_to_a_third_cell() {
        let mut moving = CellMove::default();
        moving.successor = ShardRange::ALL.group_at_version(1).unwrap();
        moving.partner = 1;
        let mut taker = map_of(0, &[(1, 0)]);
        let mut giver = map_of(0, &[(1, 1)]);
        (taker.shards[0].group, giver.shards[0].group) = (Some(moving.successor), Some(1));
        taker.arrival = Some(moving.clone());
        giver.departure = Some(moving);
        let report = CellReport { map: map_of(1, &[(2, 2), (1, 1)]), ..CellReport::default() };
        for map in [taker, giver] {
            let mut draft = MapDraft { meta: &MetaState::default(), map, nodes: Vec::new() };
            assert!(draft.absorb(&report));
            assert_eq!(draft.map, map_of(0, &[(1, 1)]));
        }
    }
}
