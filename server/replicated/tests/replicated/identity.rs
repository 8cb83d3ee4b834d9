//! Copies that are not what their peers expect.

use std::{fs, path::Path, process::Command};

use switchboard_api::v1::NodeInfo;
use switchboard_replicated::{ClusterError, ClusterOptions, ReplicatedStore};

use crate::copies::{Copies, close_all, read, refusal, start_all, wait_until};

fn copy_dir(from: &Path, to: &Path) {
    assert!(Command::new("cp").arg("-R").args([from, to]).status().unwrap().success());
}

#[tokio::test(flavor = "multi_thread")]
async fn new_copies_that_disagree_found_nothing() {
    let copies = Copies::new(3);
    let pair = |id| copies.options_with(id, &copies.peers[..2]);
    for other in [copies.options(2), pair(2).shards(4)] {
        let errors: [_; 2] = tokio::join!(refusal(pair(1)), refusal(other)).into();
        assert!(matches!(errors[0], ClusterError::Disagreement { node_id: 2, .. }), "{errors:?}");
        assert!(matches!(errors[1], ClusterError::Disagreement { node_id: 1, .. }), "{errors:?}");
    }
    close_all(copies.start([1, 2, 3]).await).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_that_has_run_alone_neither_serves_alone_nor_joins_by_itself() {
    let copies = Copies::new(3);
    let [alone] = start_all([copies.options_alone(1)]).await;
    assert!(matches!(refusal(copies.options(2)).await, ClusterError::NotMember { .. }));
    alone.close().await.unwrap();
    assert!(matches!(refusal(copies.options(1)).await, ClusterError::Disagreement { .. }));
    let renumbered = ClusterOptions::new(2, copies.dir(1), [copies.peers[1]]);
    assert!(matches!(refusal(renumbered).await, ClusterError::OtherNode { .. }));
}

#[tokio::test(flavor = "multi_thread")]
async fn a_directory_of_another_node_or_cluster_is_refused() {
    let copies = Copies::new(3);
    let others = Copies::new(3);
    let ([one, two, three], strangers) =
        tokio::join!(copies.start([1, 2, 3]), others.start([1, 2, 3]));
    close_all(strangers).await;
    three.close().await.unwrap();
    let foreign = ClusterOptions::new(3, others.dir(3), copies.peers.clone());
    assert!(matches!(refusal(foreign).await, ClusterError::Disagreement { .. }));
    let swapped = ClusterOptions::new(3, others.dir(2), copies.peers.clone());
    assert!(matches!(refusal(swapped).await, ClusterError::OtherNode { .. }));
    one.put("k", "v", None).await.unwrap();
    close_all([one, two]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_lost_its_disk_founds_nothing_and_is_readmitted() {
    let copies = Copies::new(3);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    one.put("k", "v", None).await.unwrap();
    let address = one.address().to_string();
    one.close().await.unwrap();
    fs::remove_dir_all(copies.dir(1)).unwrap();
    let error = refusal(copies.options(1)).await;
    assert!(matches!(error, ClusterError::LostDisk { .. }), "{error}");
    assert!(error.to_string().contains(&format!("node add 1 {address} --lost-disk")), "{error}");

    let operator = copies.operator(2);
    let node = NodeInfo { node_id: 1, address };
    let add = async || operator.add_node(node.clone(), "", true).await.is_ok();
    let ([one], ()) =
        tokio::join!(start_all([copies.options(1).join(true)]), wait_until("it is added", add));
    two.close().await.unwrap();
    assert_eq!(read(&one, "k").await.as_deref(), Some("v"));
    one.close().await.unwrap();

    // The cluster may call only after the copy has founded its own. It then stops.
    fs::remove_dir_all(copies.dir(1)).unwrap();
    let error = match ReplicatedStore::start(copies.options_alone(1)).await {
        Ok(second) => second.stopped().await.unwrap_err(),
        Err(error) => error,
    };
    assert!(error.to_string().contains("--lost-disk"), "{error}");
    three.close().await.unwrap();
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copy_on_an_older_copy_of_its_directory_stops() {
    let copies = Copies::new(3);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    let dir = copies.dir(3);
    let saved = copies.root.path().join("saved");
    three.close().await.unwrap();
    copy_dir(&dir, &saved);
    let [three] = copies.start([3]).await;
    three.put("k", "v", None).await.unwrap();
    three.close().await.unwrap();
    fs::remove_dir_all(&dir).unwrap();
    fs::rename(&saved, &dir).unwrap();

    for _ in 0..2 {
        let error = refusal(copies.options(3)).await;
        assert!(matches!(error, ClusterError::OldDisk { node_id: 3, .. }), "{error}");
    }
    close_all([one, two]).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_copied_directory_at_another_address_does_not_displace_its_original() {
    let copies = Copies::new(3);
    let elsewhere = Copies::new(1);
    let [one, two, three] = copies.start([1, 2, 3]).await;
    three.close().await.unwrap();
    copy_dir(&copies.dir(3), &elsewhere.dir(3));
    let [three] = copies.start([3]).await;
    // Each write needs the one peer that is up, so both peers learn of the original's new run.
    one.close().await.unwrap();
    three.put("k", "1", None).await.unwrap();
    let [one] = copies.start([1]).await;
    two.close().await.unwrap();
    three.put("k", "2", None).await.unwrap();
    let [two] = copies.start([2]).await;
    let peers = [copies.peers[0], copies.peers[1], (3, elsewhere.peers[0].1)];
    let error = refusal(elsewhere.options_with(3, &peers)).await;
    assert!(matches!(error, ClusterError::OldDisk { .. }), "{error}");
    one.close().await.unwrap();
    three.put("k", "v", None).await.unwrap();
    close_all([two, three]).await;
}
