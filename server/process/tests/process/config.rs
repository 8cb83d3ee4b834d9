//! Loads configurations from several sources, with unknown keys and invalid values.

use std::{net::SocketAddr, path::Path};

use serde::{Deserialize, Serialize};
use switchboard_process::{
    config::{Config, ConfigError, ConfigSources, Faults, is_host_port, render},
    tls::CredentialFiles,
};

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct TestConfig {
    name: String,
    listen: SocketAddr,
    store: Vec<String>,
    advertise: Option<String>,
    insecure: bool,
    auth_keys: Vec<String>,
    #[serde(flatten)]
    credentials: CredentialFiles,
    limits: TestLimits,
}

#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
struct TestLimits {
    ttl_ms: u64,
    devices_max: u32,
}

impl Default for TestConfig {
    fn default() -> Self {
        Self {
            name: "one".into(),
            listen: "127.0.0.1:7400".parse().unwrap(),
            store: vec!["127.0.0.1:7400".into()],
            advertise: None,
            insecure: false,
            auth_keys: Vec::new(),
            credentials: CredentialFiles::default(),
            limits: TestLimits { ttl_ms: 1000, devices_max: 16 },
        }
    }
}

impl switchboard_process::config::Settings for TestConfig {
    const FIELDS: &'static [switchboard_process::config::Field] = &[];
}

impl Config for TestConfig {
    fn validate(&self, faults: &mut Faults) {
        faults.check(!self.name.is_empty(), "name", "is empty");
        faults.check_range("limits.devices_max", self.limits.devices_max, 1, 64);
        faults.check_plain_text("listen", self.listen, self.insecure);
    }
}

#[derive(Default, Serialize)]
struct Flags {
    name: Option<String>,
    insecure: Option<bool>,
}

fn write_file(text: &str) -> (tempfile::TempDir, std::path::PathBuf) {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("switchboard.toml");
    std::fs::write(&path, text).unwrap();
    (dir, path)
}

fn variables(pairs: &[(&str, &str)]) -> Vec<(String, String)> {
    pairs.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())).collect()
}

fn load_error(sources: &ConfigSources) -> String {
    match sources.load::<TestConfig>() {
        Err(error @ ConfigError::Invalid(_)) => error.to_string(),
        other => panic!("{other:?}"),
    }
}

#[test]
fn later_sources_override_single_keys() {
    let (_dir, path) =
        write_file("name = 'file'\nadvertise = 'x:1'\n[limits]\nttl_ms = 1\ndevices_max = 2\n");
    let sources = ConfigSources::new()
        .file(Some(&path))
        .environment(variables(&[
            ("SWITCHBOARD_LIMITS__TTL_MS", "7"),
            ("SWITCHBOARD_NAME", "42"),
            ("SWITCHBOARD_STORE", "a:1, b:2"),
            ("PATH", "/bin"),
        ]))
        .flags(&Flags { insecure: Some(true), ..Flags::default() })
        .unwrap();
    let loaded: TestConfig = sources.load().unwrap();
    assert_eq!(loaded.name, "42", "a string that looks like a number stays a string");
    assert_eq!(loaded.limits, TestLimits { ttl_ms: 7, devices_max: 2 });
    assert_eq!(loaded.store, ["a:1", "b:2"]);
    assert_eq!(loaded.advertise.as_deref(), Some("x:1"));
    assert!(loaded.insecure);
}

#[test]
fn the_error_for_an_unknown_key_has_its_source_and_the_nearest_valid_key() {
    let (_dir, path) = write_file("[limits]\nttl_mss = 1\n");
    let text = load_error(&ConfigSources::new().file(Some(&path)));
    assert!(text.contains(&format!("key `limits.ttl_mss` in {}", path.display())), "{text}");
    assert!(text.contains("did you mean `limits.ttl_ms`?"), "{text}");
}

#[test]
fn variables_that_are_no_settings_are_ignored_and_reported() {
    let sources = ConfigSources::new().environment(variables(&[
        ("SWITCHBOARD_LIMITS", "1"),
        ("SWITCHBOARD_LIMITS__TTL", "1"),
        ("SWITCHBOARD_QQQ", "1"),
        // Kubernetes and Docker set these for a service named `switchboard`.
        ("SWITCHBOARD_LISTEN", "tcp://10.0.0.1:7400"),
        ("SWITCHBOARD_PORT", "tcp://10.0.0.1:7400"),
        ("SWITCHBOARD_STORE_SERVICE_HOST", "10.0.0.1"),
    ]));
    assert_eq!(sources.load::<TestConfig>().unwrap(), TestConfig::default());
    assert_eq!(
        sources.ignored_variables::<TestConfig>(),
        [
            "SWITCHBOARD_LIMITS (a section, not a key)",
            "SWITCHBOARD_LIMITS__TTL (did you mean SWITCHBOARD_LIMITS__TTL_MS?)",
            "SWITCHBOARD_LISTEN (`tcp://10.0.0.1:7400` is the address of a Service)",
            "SWITCHBOARD_PORT",
            "SWITCHBOARD_QQQ",
            "SWITCHBOARD_STORE_SERVICE_HOST",
        ]
    );
}

#[test]
fn the_right_section_of_a_key_is_suggested() {
    let (_dir, path) = write_file("devices_max = 1\n");
    let text = load_error(&ConfigSources::new().file(Some(&path)));
    assert!(text.contains("did you mean `limits.devices_max`?"), "{text}");
}

#[test]
fn the_nearest_section_is_suggested() {
    let (_dir, path) = write_file("[limts]\ndevices_max = 1\n");
    let text = load_error(&ConfigSources::new().file(Some(&path)));
    assert!(text.ends_with("did you mean `limits`?"), "{text}");
}

#[test]
fn all_faults_are_reported_at_once() {
    let (_dir, path) =
        write_file("name = ''\nlisten = '0.0.0.0:1'\nnam = 'x'\n[limits]\ndevices_max = 65\n");
    let text = load_error(&ConfigSources::new().file(Some(&path)));
    for part in [
        "key `nam` in ",
        "`name` is empty",
        "`limits.devices_max` is 65; it must be from 1 to 64",
        "`listen` is 0.0.0.0:1: plain text beyond loopback needs `insecure = true`",
    ] {
        assert!(text.contains(part), "{part}: {text}");
    }
}

#[test]
fn the_error_for_a_value_of_the_wrong_type_has_its_key_and_source() {
    let text = load_error(
        &ConfigSources::new().environment(variables(&[("SWITCHBOARD_LIMITS__TTL_MS", "soon")])),
    );
    assert!(text.contains("`limits.ttl_ms` in the environment: "), "{text}");
    let (_dir, path) = write_file("listen = 'nowhere'\n");
    let text = load_error(&ConfigSources::new().file(Some(&path)));
    assert!(text.contains("`listen` in "), "{text}");
}

#[test]
fn variables_of_other_commands_are_ignored() {
    let sources = ConfigSources::new().environment(variables(&[("SWITCHBOARD_TOKEN", "secret")]));
    assert_eq!(sources.load::<TestConfig>().unwrap(), TestConfig::default());
}

#[test]
fn missing_and_invalid_files_are_errors() {
    let error =
        ConfigSources::new().file(Some(Path::new("/nonexistent.toml"))).load::<TestConfig>();
    assert!(matches!(error, Err(ConfigError::Read { .. })), "{error:?}");
    let (_dir, path) = write_file("name = \n");
    let error = ConfigSources::new().file(Some(&path)).load::<TestConfig>().unwrap_err();
    assert!(matches!(error, ConfigError::Toml { .. }), "{error:?}");
    assert!(error.to_string().contains("switchboard.toml"), "{error}");
}

#[test]
fn unset_keys_are_rendered_as_comments_in_their_section() {
    #[derive(Serialize)]
    struct Inner {
        key: Option<u32>,
        other: u32,
    }
    #[derive(Serialize)]
    struct Outer {
        unset: Option<String>,
        set: Option<String>,
        first: Inner,
        second: Inner,
    }
    let inner = |key| Inner { key, other: 2 };
    let outer =
        Outer { unset: None, set: Some("x".into()), first: inner(None), second: inner(Some(1)) };
    let expected = "set = \"x\"\n# unset = …\n\n[first]\nother = 2\n# key = …\n\n\
                    [second]\nkey = 1\nother = 2\n";
    assert_eq!(render(&outer).unwrap().replace('\'', "\""), expected);
}

#[test]
fn a_rendered_configuration_can_be_loaded() {
    let config = TestConfig { name: "printed".into(), ..TestConfig::default() };
    let (_dir, path) = write_file(&render(&config).unwrap());
    assert_eq!(ConfigSources::new().file(Some(&path)).load::<TestConfig>().unwrap(), config);
}

#[test]
fn a_variable_has_the_type_of_its_setting() {
    let load = |name: &str, value: &str| {
        ConfigSources::new().environment(variables(&[(name, value)])).load::<TestConfig>().unwrap()
    };
    for text in ["007", "1.50", "true", "[x]", "trueman", "a,b"] {
        assert_eq!(load("SWITCHBOARD_ADVERTISE", text).advertise.as_deref(), Some(text));
    }
    assert_eq!(load("SWITCHBOARD_ADVERTISE", "\"42\"").advertise.as_deref(), Some("42"));
    for text in ["007,true", "[007, true]", "[\"007\", \"true\"]", "['007', 'true']"] {
        assert_eq!(load("SWITCHBOARD_STORE", text).store, ["007", "true"], "{text}");
    }
    assert_eq!(load("SWITCHBOARD_STORE", "[::1]:1,[::1]:2").store, ["[::1]:1", "[::1]:2"]);
    for (text, value) in [("1", true), ("True", true), ("off", false)] {
        assert_eq!(load("SWITCHBOARD_INSECURE", text).insecure, value);
    }
}

#[test]
fn an_empty_security_setting_is_refused_with_its_name() {
    let (_dir, path) = write_file("auth_keys = ['key.pub']\n");
    let with = |text| {
        let environment = variables(&[("SWITCHBOARD_AUTH_KEYS", text)]);
        ConfigSources::new().file(Some(&path)).environment(environment)
    };
    for empty in ["", " ", ",", "\"\""] {
        let text = load_error(&with(empty));
        assert!(text.contains("`auth_keys` in the environment is empty"), "{text}");
    }
    assert!(with("[]").load::<TestConfig>().unwrap().auth_keys.is_empty());
    for (key, value) in [("auth_keys", "''"), ("auth_keys", "['']"), ("cluster_ca", "''")] {
        let (_dir, path) = write_file(&format!("{key} = {value}"));
        let text = load_error(&ConfigSources::new().file(Some(&path)));
        assert!(text.contains(&format!("`{key}` in ")) && text.contains("is empty"), "{text}");
    }
}

#[test]
fn every_value_of_a_wrong_type_is_reported_with_its_key() {
    let (_dir, path) = write_file("cluster_ca = 5\ninsecure = 'no'\n[limits]\nttl_ms = -1\n");
    let text = load_error(&ConfigSources::new().file(Some(&path)));
    for key in ["`cluster_ca` in ", "`insecure` in ", "`limits.ttl_ms` in "] {
        assert!(text.contains(key), "{key}: {text}");
    }
}

#[test]
fn secrets_are_not_printed() {
    let key = variables(&[("SWITCHBOARD_CLUSTER_KEY", "-----BEGIN PRIVATE KEY-----\nhunter2")]);
    let (_dir, path) = write_file("\nname = \"https://a:hunter2@example.org\n");
    let syntax = ConfigSources::new().file(Some(&path)).load::<TestConfig>().unwrap_err();
    let name = "https://a:hunter2@example.org/?token=hunter2".to_owned();
    for (text, part) in [
        (load_error(&ConfigSources::new().environment(key)), "`cluster_key`"),
        (syntax.to_string(), "line 2"),
        (render(&TestConfig { name, ..TestConfig::default() }).unwrap(), "example.org"),
    ] {
        assert!(text.contains(part) && !text.contains("hunter2"), "{text}");
    }
}

#[test]
fn an_address_has_no_other_parts_of_a_url() {
    assert!(is_host_port("store:7400") && is_host_port("[::1]:7400"));
    for address in
        ["https://store:7400", "user@store:7400", "store:7400/path", "store/a:7400", "a:1 b:2"]
    {
        assert!(!is_host_port(address), "{address}");
    }
}
