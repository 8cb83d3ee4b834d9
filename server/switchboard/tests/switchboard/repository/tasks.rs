//! Checks that no background task of a server or library can end unnoticed.

use std::collections::{BTreeMap, BTreeSet};

use super::{list_files, read_without_tests, repository_root};

/// The code that runs unattended, without the folders in [`TOOLS`].
const UNATTENDED: &[&str] = &["engine/", "raft/", "server/", "client/sdk/", "client/transport/"];
const TOOLS: &[&str] = &["server/cli/", "server/import/", "server/loadgen/", "server/terminal/"];

/// The number of direct spawns in each file. All other tasks start through `BackgroundTasks`.
const DIRECT_SPAWNS: &[(&str, usize)] = &[
    // Tasks of one request, one connection or one piece of work.
    ("client/sdk/src/remote_directory.rs", 1),
    ("client/sdk/src/remote_directory/conversations.rs", 1),
    ("client/sdk/src/remote_directory/gateway.rs", 1),
    ("client/sdk/src/session_calls/pending_claim.rs", 1),
    ("engine/src/store/embedded_expiries.rs", 1),
    ("raft/src/group/background.rs", 1),
    ("raft/src/openraft/log_store.rs", 1),
    ("raft/src/openraft/snapshot/streams.rs", 3),
    ("raft/src/read.rs", 1),
    ("server/admin/src/backup.rs", 2),
    ("server/admin/src/rpcs.rs", 1),
    ("server/allocator/src/lib.rs", 1),
    ("server/chat/src/notifier.rs", 1),
    ("server/chat/src/notifier/channel_queues.rs", 1),
    ("server/chat/src/routing/chat_api.rs", 1),
    ("server/gateway/src/connection_task/key_requests.rs", 1),
    ("server/gateway/src/connection_task/token_renewal.rs", 1),
    ("server/gateway/src/gateway.rs", 2),
    ("server/gateway/src/login/accept.rs", 3),
    ("server/gateway/src/sessions/delivery_service.rs", 1),
    ("server/gateway/src/sessions/drain_service.rs", 1),
    ("server/gateway/src/sessions/reconciliation.rs", 1),
    ("server/gateway/src/sessions/store_requests.rs", 1),
    ("server/gateway/src/user_limits/charging.rs", 1),
    ("server/messaging/src/sessions/events/sources.rs", 1),
    ("server/messaging/src/sessions/notices.rs", 1),
    ("server/node/src/cluster/peers/snapshot.rs", 1),
    ("server/node/src/cluster/watches.rs", 1),
    ("server/node/src/grpc/peer_calls.rs", 2),
    ("server/node/src/grpc/values.rs", 1),
    ("server/node/src/values/turns.rs", 1),
    ("server/node/src/values/write_batches.rs", 1),
    ("server/process/src/http.rs", 1),
    ("server/redis/src/listener.rs", 2),
    ("server/service/src/budget/pressure.rs", 1),
    ("server/service/src/grpc/connection_servers.rs", 2),
    ("server/service/src/grpc/http2.rs", 1),
    ("server/service/src/grpc/incoming.rs", 1),
    ("server/store/src/operator_routes.rs", 1),
    // The owner waits for these tasks, and stops if one of them ends.
    ("raft/src/openraft/runtime.rs", 1),
    ("server/admin/src/server.rs", 1),
    ("server/chat/src/server.rs", 1),
    ("server/gateway/src/server.rs", 1),
    ("server/pipe/src/dispatcher.rs", 3),
    ("server/pipe/src/input.rs", 1),
    ("server/pipe/src/server.rs", 1),
    ("server/replicated/src/supervisor.rs", 1),
    ("server/service/src/grpc.rs", 1),
    // Functions that spawn for their callers, and the event loops.
    ("client/sdk/src/remote_directory/connector.rs", 1),
    ("raft/src/tasks.rs", 3),
    ("server/node/src/responses.rs", 1),
    ("server/service/src/event_loops.rs", 6),
    ("server/service/src/tasks.rs", 2),
    // The engine has no runtime and no alarms. Its lasting threads go on after a panic, or close the log.
    ("engine/src/budget.rs", 1),
    ("engine/src/log.rs", 3),
    ("engine/src/os/memory_trim.rs", 1),
    ("engine/src/fs/read_pool.rs", 1),
    ("engine/src/state/values/cells.rs", 1),
    ("engine/src/store/async_store.rs", 1),
    ("engine/src/store/checkpointer.rs", 1),
    ("engine/src/store/embedded_directory.rs", 1),
    ("engine/src/store/process.rs", 1),
    ("engine/src/store/threads.rs", 4),
    ("engine/src/store/turns.rs", 1),
];

/// The code of each file, by its path in the repository.
fn read_unattended_code() -> BTreeMap<String, String> {
    let mut files = BTreeMap::new();
    for file in list_files(&[".rs"]) {
        let path = file.strip_prefix(repository_root()).unwrap().to_string_lossy().into_owned();
        let is_in = |folders: &[&str]| folders.iter().any(|folder| path.starts_with(folder));
        if is_in(UNATTENDED) && !is_in(TOOLS) && path.contains("/src/") && !path.contains("tests") {
            files.insert(path, read_without_tests(&file));
        }
    }
    files
}

/// Does not count scoped threads and blocking work, whose callers get their panics.
fn count_spawns(code: &str) -> usize {
    let lines = code.lines().filter(|line| !line.trim_start().starts_with("//"));
    let mut count = 0;
    for line in lines {
        for call in ["spawn(", "spawn_on(", "spawn_local(", "spawn_tracked("] {
            let before_calls = line.match_indices(call).map(|(start, _)| &line[..start]);
            count +=
                before_calls.filter(|it| !it.ends_with("fn ") && !it.ends_with("scope.")).count();
        }
    }
    count
}

#[test]
fn every_direct_spawn_is_listed_with_its_reason() {
    let listed = BTreeMap::from_iter(DIRECT_SPAWNS.iter().copied());
    let code = read_unattended_code();
    for (path, code) in &code {
        assert_eq!(
            count_spawns(code),
            listed.get(path.as_str()).copied().unwrap_or(0),
            "{path}: start a task that outlives its request through `BackgroundTasks`, and list \
             any other task in `DIRECT_SPAWNS`"
        );
    }
    for path in listed.keys() {
        assert!(code.contains_key(*path), "{path} does not exist");
    }
}

#[test]
fn the_manual_lists_the_essential_tasks() {
    let mut in_code = BTreeSet::new();
    for code in read_unattended_code().values() {
        for after_call in code.split(".essential()").skip(1) {
            in_code.insert(after_call.split('"').nth(1).unwrap().to_owned());
        }
    }
    let manual = std::fs::read_to_string(repository_root().join("docs/operations/monitor.md"));
    let manual = manual.unwrap();
    let (_, rest) = manual.split_once("The *essential* tasks are").unwrap();
    let (sentence, _) = rest.split_once('.').unwrap();
    let in_manual = sentence.split('`').skip(1).step_by(2).map(str::to_owned);
    assert_eq!(in_code, BTreeSet::from_iter(in_manual));
}
