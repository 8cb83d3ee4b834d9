//! Tests the pages of the web chat. `scripts/web-chat` tests it in a browser.

use std::collections::BTreeSet;

use switchboard_harness::{http_get, parse_json};

use crate::support::{DevServer, run_successfully, start_gateway};

/// Sends a GET request and returns the response's head and body.
fn get(dev: &DevServer, path: &str) -> (String, String) {
    http_get(dev.address("store-http"), path)
}

/// The files that a page or a module loads.
fn linked_files(path: &str, body: &str) -> Vec<String> {
    if path.ends_with(".wasm") {
        return Vec::new();
    }
    let folder = &path[..=path.rfind('/').unwrap()];
    let quoted = body.split(['"', '\'']);
    let is_file = |text: &&str| {
        let endings = [".js", ".css", ".svg", ".wasm", ".json"];
        // The `_bg.js` name is only the namespace of the WebAssembly module's imports. No such file
        // exists.
        let is_import_name = text.ends_with("_bg.js");
        endings.iter().any(|ending| text.ends_with(ending)) && !is_import_name
    };
    let parent = &folder[..=folder.trim_end_matches('/').rfind('/').unwrap()];
    let resolve = |text: &str| match text.strip_prefix("../") {
        Some(name) => format!("{parent}{name}"),
        None => format!("{folder}{}", text.trim_start_matches("./")),
    };
    quoted.filter(is_file).map(resolve).collect()
}

#[test]
fn the_web_chat_loads_only_files_that_dev_serves() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    dev.process.wait_for_message(&format!("open http://{}/chat/", dev.address("store-http")));
    let gateway = format!("ws://{}", dev.address("gateway-ws"));
    let (head, _) = get(&dev, "/chat/");
    assert!(head.contains("connect-src 'self';"), "{head}");
    let (_, config) = get(&dev, "/chat/config.json");
    assert_eq!(parse_json(&config)["gateways"], serde_json::json!([gateway]));

    let mut found = BTreeSet::new();
    let mut paths = vec!["/chat/".to_owned()];
    while let Some(path) = paths.pop() {
        if found.insert(path.clone()) {
            let (head, body) = get(&dev, &path);
            assert!(head.contains(" 200 "), "{path}: {head}");
            paths.extend(linked_files(&path, &body));
        }
    }
    assert!(found.contains("/chat/client/switchboard_web_bg.wasm"), "{found:?}");
}

#[test]
fn a_gateway_serves_the_web_chat_only_if_asked() {
    let data = tempfile::tempdir().unwrap();
    let dev = DevServer::start(data.path());
    let key = data.path().join("login-key").display().to_string();
    run_successfully(["token", "key", &key]);
    let store = dev.address("store-grpc");
    let public_key = format!("{key}.pub");
    for (flags, status) in [(&["--web-chat"][..], " 200 "), (&[], " 404 ")] {
        let gateway = start_gateway(&store, &[&["--auth-keys", &public_key], flags].concat());
        let get = |path| http_get(gateway.arg("--http"), path).0;
        for path in ["/chat/", "/chat/config.json", "/chat/client/switchboard_web_bg.wasm"] {
            assert!(get(path).contains(status), "{path}: {}", get(path));
        }
    }
}
