//! The link to the console that `dev` prints. `scripts/console` follows such a link in a browser.

use std::fs;

use crate::support::{DevServer, binary, spawn_on_terminal};

#[test]
fn dev_prints_its_key_in_a_link_only_on_a_terminal() {
    let data = tempfile::tempdir().unwrap();
    let mut logged = DevServer::start(data.path()).process;
    logged.wait_for_message("The console:");
    logged.terminate().unwrap();
    let key = fs::read_to_string(data.path().join("api-key")).unwrap();
    assert!(!logged.stderr().contains(key.trim()));

    let program = binary().path().display().to_string();
    let data = data.path().display();
    let mut shown = spawn_on_terminal(&format!(
        "SWITCHBOARD_SEGMENT_BYTES=4194304 exec '{program}' dev --free-ports --data '{data}'"
    ));
    let line = shown.wait_for_line("The console:");
    // Ctrl-C
    shown.write_line("\x03");
    shown.wait().unwrap();
    assert!(line.trim_end().ends_with(&format!("/#key={}", key.trim())), "{line}");
}
