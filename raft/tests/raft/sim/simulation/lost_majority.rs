//! A leader that no majority answers.

use switchboard_engine::internal::Command;
use switchboard_raft::{BarrierError, Consistency, ProposeError};

use super::slow_disks::{SHARD, check};

#[test]
fn a_leader_without_a_majority_answers_at_once_until_it_has_one_again() {
    check(|it| {
        it.create_cluster()?;
        let leader = it.wait_for_service()?;
        let group = it.replica(leader, SHARD).expect("the node is up");
        let write = |it: &super::Simulation| {
            it.start_task(leader, async |group| {
                group.propose(vec![Command::Tick]).expect("room").await
            })
        };
        let first = write(it);
        assert!(it.finish_task(&first)?.is_ok());
        // The followers cannot elect another leader either.
        for from in 1..=3 {
            (1..=3).for_each(|to| it.network.cut_link(from, to));
        }
        let cut_ms = it.now_ms();
        let in_flight = write(it);
        it.run_until("the entry is in flight", |it| it.now_ms() >= cut_ms + 10)?;
        let queued = write(it);
        let refusal = Err(ProposeError::NotLeader { leader: None });
        assert_eq!(it.finish_task(&in_flight)?, Err(ProposeError::OutcomeUnknown));
        let failed_ms = it.now_ms();
        assert!((1_000..1_500).contains(&(failed_ms - cut_ms)), "{} ms", failed_ms - cut_ms);
        assert!(group.is_cut_off_leader());

        let late = write(it);
        let read =
            it.start_task(leader, async |group| group.barrier(Consistency::Lease).await.err());
        assert_eq!(it.finish_task(&queued)?, refusal);
        assert_eq!(it.finish_task(&late)?, refusal);
        assert_eq!(it.finish_task(&read)?, Some(BarrierError::NoQuorum));
        assert!(it.now_ms() - failed_ms <= 2);

        it.network.heal();
        it.run_until("it has a majority or a successor", |_| !group.is_cut_off_leader())?;
        it.wait_for_service().map(drop)
    });
}
