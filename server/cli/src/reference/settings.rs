//! The page of settings. A setting that several commands have is described once.

use serde_json::Value;
use switchboard_process::config::{Config, ConfigSources, Settings, ValueKind, variable_name};
use switchboard_process::shared_settings::SharedSettings;

use super::{paragraph, table};
use crate::command::settings::{Setting, list_settings};

/// The name of the configuration that has the [`SharedSettings`].
const SHARED: &str = "shared";

const INTRODUCTION: &str = "# Settings

Each setting is a key in the TOML file of `--config`, and an environment variable. Some also have a flag.
A flag overrides the variable, and the variable overrides the file.

The variable is `SWITCHBOARD_` and the key in capitals. Two underscores follow the name of a section:
`ttl_ms_max` in `[limits]` is `SWITCHBOARD_LIMITS__TTL_MS_MAX`.

A duration is a number in the unit that its key names, or a text such as `\"90s\"` or `\"1h30m\"`.
The units of a text are `ms`, `s`, `m`, `h` and `d`.
A size is a number of bytes, or a text such as `\"512MiB\"` or `\"2GB\"`. A GB has 10^9 bytes, and a GiB 2^30.
";

const BYTE_UNITS: &[(u64, &str)] = &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
const MS_UNITS: &[(u64, &str)] = &[(86_400_000, "days"), (60_000, "min"), (1_000, "s")];

/// The settings of a command, or the shared ones.
pub(super) struct Configuration {
    /// The name of the command, or [`SHARED`].
    name: &'static str,
    pub(super) settings: Vec<Setting>,
}

impl Configuration {
    pub(super) fn shared() -> Self {
        Self { name: SHARED, settings: list_settings::<SharedSettings>() }
    }

    /// Also checks that every key has a declaration, and that the command reads its variable.
    pub(super) fn of_command<C: Config + Settings>(name: &'static str) -> Self {
        let settings = list_settings::<C>();
        for key in serde_json::to_value(C::default()).unwrap().as_object().unwrap().keys() {
            assert!(settings.iter().any(|it| it.key == *key), "{name} does not declare {key}");
        }
        let keys = settings.iter().filter(|setting| !is_section(setting));
        let variables = keys.map(|setting| (variable_name(&setting.key), "1".to_owned()));
        assert_eq!(ConfigSources::new().environment(variables).ignored_variables::<C>(), [""; 0]);
        Self { name, settings }
    }

    /// Finds the setting that has the same declaration as `other`.
    fn find(&self, other: &Setting) -> Option<&Setting> {
        let is_same = |it: &&Setting| it.declaration.owner == other.declaration.owner;
        self.settings.iter().filter(is_same).find(|it| it.key == other.key)
    }

    fn link(&self) -> String {
        match self.name {
            SHARED => "the [shared settings](#shared-settings)".to_owned(),
            name => format!("the [settings of `{name}`](#{name})"),
        }
    }
}

fn is_section(setting: &Setting) -> bool {
    matches!(setting.declaration.kind, ValueKind::Section(_))
}

/// Splits a key into its section, which is empty at the top level, and its name.
fn split_key(setting: &Setting) -> (&str, &str) {
    setting.key.rsplit_once('.').unwrap_or(("", &setting.key))
}

/// Returns the settings that are described under `configuration`: those that no configuration
/// before it in `all` has.
fn described<'a>(configuration: &'a Configuration, all: &[Configuration]) -> Vec<&'a Setting> {
    let earlier = || all.iter().take_while(|it| it.name != configuration.name);
    let is_new = |setting: &&Setting| earlier().all(|it| it.find(setting).is_none());
    configuration.settings.iter().filter(is_new).collect()
}

pub(super) fn page(all: &[Configuration]) -> String {
    let mut page = INTRODUCTION.to_owned();
    for configuration in all {
        if configuration.name == SHARED {
            page += "\n## Shared settings\n";
        } else {
            page += &format!("\n## `{}`\n", configuration.name);
            page += &list_inherited(configuration, all);
        }
        let settings = described(configuration, all);
        page += &section_table("", &settings, all);
        for section in settings.iter().filter(|setting| is_section(setting)) {
            page += &format!("\n### `[{}]`\n\n{}\n", section.key, description(section, all));
            page += &section_table(&section.key, &settings, all);
        }
    }
    page
}

/// The table of the settings in `section`, which is empty for the top level.
fn section_table(section: &str, settings: &[&Setting], all: &[Configuration]) -> String {
    let mut rows = Vec::new();
    for setting in settings {
        if !is_section(setting) && split_key(setting).0 == section {
            rows.push(row(setting, all));
        }
    }
    table(["key and flag", "default", "meaning"], &rows)
}

/// Lists the settings of `command` that are described under an earlier heading.
fn list_inherited(command: &Configuration, all: &[Configuration]) -> String {
    let mut list = format!("\n`switchboard {}` has the settings below, and:\n\n", command.name);
    for earlier in all.iter().take_while(|it| it.name != command.name) {
        let settings = described(earlier, all);
        if settings.iter().all(|setting| command.find(setting).is_none()) {
            continue;
        }
        let mut missing: Vec<&str> = settings.iter().map(|it| it.key.as_str()).collect();
        missing.retain(|key| command.settings.iter().all(|it| it.key != *key));
        list += &format!("- {}", earlier.link());
        if !missing.is_empty() {
            list += &format!(", except `{}`", missing.join("`, `"));
        }
        list += "\n";
    }
    list
}

fn row(setting: &Setting, all: &[Configuration]) -> [String; 3] {
    let mut names = format!("**`{}`**", split_key(setting).1);
    if let Some(flag) = setting.flag() {
        let aliases = flag.get_visible_aliases().unwrap_or_default();
        for long in flag.get_long().into_iter().chain(aliases) {
            names += &format!("<br>`--{long}`");
        }
    }
    let defaults = group_by_command(setting, all, |it| format_default(&it.key, &it.default));
    let default = match &defaults[..] {
        [(default, _)] => default.clone(),
        _ => defaults.iter().map(label_with_commands).collect::<Vec<_>>().join("<br>"),
    };
    [names, default, description(setting, all)]
}

/// The doc comment of a setting, followed by what single commands add to it.
fn description(setting: &Setting, all: &[Configuration]) -> String {
    let doc = setting.declaration.doc;
    assert!(!doc.is_empty(), "the setting {} needs a doc comment", setting.key);
    let notes = group_by_command(setting, all, |it| paragraph(it.note));
    let notes = notes.iter().filter(|(note, _)| !note.is_empty());
    notes.fold(paragraph(doc), |text, note| format!("{text}<br>{}", label_with_commands(note)))
}

/// Describes `setting` for each command that has it. Returns each distinct text with its commands.
fn group_by_command(
    setting: &Setting,
    all: &[Configuration],
    describe: fn(&Setting) -> String,
) -> Vec<(String, Vec<&'static str>)> {
    let mut groups: Vec<(String, Vec<_>)> = Vec::new();
    for command in all.iter().filter(|it| it.name != SHARED) {
        let Some(text) = command.find(setting).map(describe) else { continue };
        match groups.iter_mut().find(|(known, _)| *known == text) {
            Some((_, commands)) => commands.push(command.name),
            None => groups.push((text, vec![command.name])),
        }
    }
    groups
}

fn label_with_commands((text, commands): &(String, Vec<&str>)) -> String {
    format!("*{}:* {text}", commands.join(", "))
}

/// Writes a value as in TOML. A size or a duration is also given in its largest whole unit.
fn format_default(key: &str, value: &Value) -> String {
    if value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty) {
        return "none".to_owned();
    }
    let units = key.split(['.', '_']).find_map(|word| match word {
        "bytes" => Some(BYTE_UNITS),
        "ms" => Some(MS_UNITS),
        _ => None,
    });
    let in_unit = units.zip(value.as_u64()).and_then(|(units, number)| {
        let (size, unit) = units.iter().find(|(size, _)| number > 0 && number % size == 0)?;
        Some(format!(" ({} {unit})", number / size))
    });
    format!("`{}`{}", value.to_string().replace("\",\"", "\", \""), in_unit.unwrap_or_default())
}
