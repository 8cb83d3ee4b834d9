//! Keys, certificates, tokens and settings work in the forms in which Windows saves them.

use std::fs;

use crate::dev::{read_api_response, request_api};
use crate::support::{DevServer, run, run_successfully, text};

fn to_utf8_with_mark(text: &str) -> Vec<u8> {
    format!("\u{feff}{}", text.replace('\n', "\r\n")).into_bytes()
}

fn to_utf16(text: &str) -> Vec<u8> {
    let text = format!("\u{feff}{}", text.replace('\n', "\r\n"));
    text.encode_utf16().flat_map(u16::to_le_bytes).collect()
}

#[test]
fn files_with_a_byte_order_mark_or_in_utf_16_are_read() {
    for encode in [to_utf8_with_mark, to_utf16] {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name).display().to_string();
        let save = |name: &str, text: &str| fs::write(path(name), encode(text)).unwrap();
        let save_again = |name: &str| save(name, &fs::read_to_string(path(name)).unwrap());
        run_successfully(["cert", "init", "--dir", &path("")]);
        ["ca.pem", "ca.key"].into_iter().for_each(save_again);
        let roles = "node,chat,gateway";
        run_successfully(["cert", "issue", "all", "--role", roles, "--dir", &path("")]);
        run_successfully(["token", "key", &path("login-key")]);
        ["all.pem", "all.key", "login-key", "login-key.pub"].into_iter().for_each(save_again);
        // The back end has the same secret in a file without a byte order mark.
        let secret = "0123456789abcdef".repeat(4) + "\n";
        save("secret", &secret);
        fs::write(path("plain-secret"), secret).unwrap();
        let settings = [
            ("cluster_ca", "ca.pem"),
            ("cluster_cert", "all.pem"),
            ("cluster_key", "all.key"),
            ("auth_keys", "login-key.pub"),
            ("auth_secret_file", "secret"),
        ];
        let settings = settings.map(|(key, file)| format!("{key} = '{}'\n", path(file)));
        save("dev.toml", &settings.concat());
        let dev = DevServer::start_with(&dir.path().join("data"), &["--config", &path("dev.toml")]);

        save("gateway-ca.pem", &fs::read_to_string(path("data/tls/ca.pem")).unwrap());
        let gateway = format!("tls://{}", dev.address("gateway-tls"));
        let api_key = fs::read_to_string(path("data/api-key")).unwrap();
        for (user, key) in [("alice", "login-key"), ("bob", "secret"), ("carol", "plain-secret")] {
            let api = dev.address("store-http");
            let message = "POST /v1/messages";
            let body = format!("\u{feff}{{\"to\": \"{user}\", \"text\": \"welcome\"}}");
            read_api_response(&request_api(&api, api_key.trim(), message, &body));
            let mint = ["token", "mint", "--user", user, "--key", &path(key)];
            save("token", &run_successfully(mint));
            let files = ["--ca", &path("gateway-ca.pem"), "--token-file", &path("token")];
            let device = ["device", "--as", user, "--gateway", &gateway];
            let received = run_successfully([&device[..], &files, &["recv"]].concat());
            assert!(received.contains("welcome"), "{key}: {received}");
        }
    }
}

#[test]
fn settings_in_another_encoding_are_refused_with_the_line() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("gateway.toml");
    fs::write(&path, b"name = 'one'\n# Z\xfcrich\n").unwrap();
    let refused = run(["gateway", "--print-config", "--config", path.to_str().unwrap()]);
    assert!(text(&refused.stderr).contains("line 2 is not UTF-8"), "{refused:?}");
}
