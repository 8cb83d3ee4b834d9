//! Starting and closing copies.

use std::{
    io::Write as _,
    net::{TcpListener, TcpStream},
    time::Duration,
};

use switchboard_admin::{ServerOptions, start_node};
use switchboard_api::v1::NodeInfo;
use switchboard_harness::free_addresses;
use switchboard_node::Membership;
use switchboard_process::tls::{CertificateAuthority, CertificateRequest, CertificateRole};
use switchboard_replicated::{AsyncValues, ClusterError, ClusterOptions, ReplicatedStore};
use switchboard_service::bind;

use crate::copies::{Copies, close_all, read, refusal, start_all, wait_until};

#[tokio::test]
async fn a_close_frees_the_port_and_the_directory_although_clones_remain() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    let clone = AsyncValues::from(store.clone());
    clone.put("k", "v", None).await.unwrap();
    let elsewhere = ClusterOptions::new(1, copies.dir(1), [(1, "127.0.0.1:0")]);
    assert!(matches!(refusal(elsewhere).await, ClusterError::InUse { .. }));
    assert!(refusal(copies.options(1)).await.to_string().contains("is in use"));
    store.close().await.unwrap();
    assert_eq!(clone.get("k").await.unwrap_err().to_string(), "the store is closed");

    let [store] = copies.start([1]).await;
    let last = AsyncValues::from(store);
    assert_eq!(read(&last, "k").await.as_deref(), Some("v"));
    drop(last);
    wait_until("the port is free", async || TcpListener::bind(copies.peers[0].1).is_ok()).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn the_first_start_needs_all_copies_and_a_later_one_a_majority() {
    let copies = Copies::new(3);
    let briefly = |id| refusal(copies.options(id).start_timeout(Duration::from_millis(500)));
    let (one, two) = tokio::join!(briefly(1), briefly(2));
    assert!(matches!([one, two], [ClusterError::Timeout { .. }, ClusterError::Timeout { .. }]));

    let stores = copies.start([2, 3, 1]).await;
    stores[0].put("k", "v", None).await.unwrap();
    close_all(stores).await;
    let stores = copies.start([3, 2]).await;
    assert_eq!(read(&stores[0], "k").await.as_deref(), Some("v"));
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn a_founder_that_was_interrupted_finishes_its_work() {
    let copies = Copies::new(3);
    let mut servers = Vec::new();
    let mut members = Vec::new();
    for (node_id, listen) in copies.peers.clone() {
        let options = ServerOptions::new(&copies.dir(node_id), node_id, listen);
        let server = start_node(options, bind("listen", listen).unwrap()).await.unwrap();
        members.push(server.node().replicas.raft().node_info());
        servers.push(server);
    }
    let founder = servers[0].node().clone();
    let cluster_id = [7; 16];
    let membership = Membership { cluster_id, as_of: 0, members: members.clone() };
    founder.peers.set_membership(membership, founder.replicas.raft()).await.unwrap();
    founder.replicas.raft().bootstrap_cluster(cluster_id, 2, &members).await.unwrap();
    drop(founder);
    for server in servers {
        server.close().await.unwrap();
    }
    let stores = copies.start([1, 2, 3]).await;
    stores[2].put("k", "v", None).await.unwrap();
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_that_all_have_new_addresses_find_each_other() {
    let mut copies = Copies::new(3);
    let stores = copies.start([1, 2, 3]).await;
    stores[0].put("k", "v", None).await.unwrap();
    close_all(stores).await;
    copies.peers = (1..).zip(free_addresses(3).unwrap()).collect();
    let stores = copies.start([1, 2, 3]).await;
    assert_eq!(read(&stores[1], "k").await.as_deref(), Some("v"));
    let nodes = copies.operator(3).shard_map().await.unwrap().nodes;
    assert!(nodes.contains(&NodeInfo { node_id: 3, address: stores[2].address().to_string() }));
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn copies_with_certificates_form_a_cluster_and_refuse_plain_text() {
    let copies = Copies::new(3);
    let dir = copies.root.path().join("certs");
    let authority = CertificateAuthority::create(&dir, "test", 1).unwrap();
    let stores = start_all([1, 2, 3].map(|id| {
        let name = format!("node-{id}");
        let roles = vec![CertificateRole::Node];
        let request = CertificateRequest { name, roles, hosts: vec!["127.0.0.1".into()], days: 1 };
        let (cert, key) = authority.issue(&request).unwrap().save(&dir, &request.name).unwrap();
        copies.options(id).certificates(authority.certificate(), cert, key)
    }))
    .await;
    stores[1].put("k", "v", None).await.unwrap();
    assert_eq!(read(&stores[2], "k").await.as_deref(), Some("v"));
    let options = switchboard_sdk::ClientOptions::default().with_deadline(Duration::from_secs(1));
    let plain = switchboard_sdk::Client::connect(&[stores[0].address().to_string()], options);
    assert!(plain.unwrap().status().await.is_err());
    close_all(stores).await;
}

#[tokio::test(flavor = "multi_thread")]
async fn clients_that_never_answer_do_not_keep_the_directory_after_close() {
    let copies = Copies::new(1);
    let [store] = copies.start([1]).await;
    store.put("k", "v", None).await.unwrap();
    let [_silent, mut frozen] = [(); 2].map(|()| TcpStream::connect(store.address()).unwrap());
    // The preface of HTTP/2, and an empty frame of settings.
    frozen.write_all(b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n\0\0\0\x04\0\0\0\0\0").unwrap();
    // Connections are accepted in order, so this call shows that both are served.
    copies.operator(1).status().await.unwrap();
    store.close().await.unwrap();
    let [store] = copies.start([1]).await;
    assert_eq!(read(&store, "k").await.as_deref(), Some("v"));
    close_all([store]).await;
}

#[tokio::test]
async fn bad_options_are_refused_before_anything_is_opened() {
    let root = tempfile::tempdir().unwrap();
    let dir = root.path().join("data");
    let with = |peers: &[(u64, &str)]| ClusterOptions::new(1, &dir, peers.to_vec());
    let free: Vec<_> = free_addresses(2).unwrap().iter().map(ToString::to_string).collect();
    let own = (1, &*free[0]);
    let other = &*free[1];
    for options in [
        with(&[]),
        with(&[(2, other)]),
        with(&[own, (0, other)]),
        with(&[own, (1, other)]),
        with(&[own, (2, own.1)]),
        with(&[own, (2, "127.0.0.1:0")]),
        with(&[(1, &format!("http://{other}"))]),
        with(&[own]).shards(3),
        with(&[own]).memory_limit(1_000),
    ] {
        let error = ReplicatedStore::start(options).await.unwrap_err();
        assert!(matches!(error, ClusterError::InvalidOption { .. }), "{error}");
    }
    for options in [with(&[(1, "0.0.0.0:0")]), with(&[own]).listen(([0, 0, 0, 0], 0))] {
        assert!(matches!(refusal(options).await, ClusterError::NeedsCertificates { .. }));
    }
    assert!(!dir.exists());
}
