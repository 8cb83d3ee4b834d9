//! Lists the settings of a configuration, and derives their flags from their declarations.

use std::marker::PhantomData;
use std::net::SocketAddr;
use std::path::PathBuf;

use clap::builder::{NonEmptyStringValueParser, TypedValueParser as _};
use clap::{Arg, ArgAction, ArgMatches, Args, Command, FromArgMatches, value_parser};
use serde::Serialize;
use serde_json::{Map, Value};
use switchboard_process::config::{
    Field, Settings, TimeUnit, ValueKind, is_size_key, parse_listen_address, parse_size,
    variable_name,
};

/// A setting or a section, as one configuration has it.
#[derive(Debug)]
pub(crate) struct Setting {
    /// The key with its section, such as `push.webhook`.
    pub(crate) key: String,
    /// The field that declares the setting. For a shared setting, it is in another struct.
    pub(crate) declaration: &'static Field,
    /// What this configuration adds to the doc comment of a shared setting.
    pub(crate) note: &'static str,
    pub(crate) default: Value,
}

/// Lists the settings of `C` in the order of their declaration. A section precedes its settings.
pub(crate) fn list_settings<C: Settings + Default + Serialize>() -> Vec<Setting> {
    let mut settings = Vec::new();
    let defaults = serde_json::to_value(C::default()).unwrap_or_default();
    add_settings(C::FIELDS, &defaults, "", &mut settings);
    settings
}

fn add_settings(fields: &'static [Field], defaults: &Value, prefix: &str, all: &mut Vec<Setting>) {
    for field in flatten_fields(fields) {
        // A key that is not serialized cannot be set.
        let Some(default) = defaults.get(field.name) else { continue };
        let key = format!("{prefix}{}", field.name);
        let origin = field.origin.and_then(|origin| origin.iter().find(|it| it.name == field.name));
        let (declaration, note) = origin.map_or((field, ""), |origin| (origin, field.doc));
        all.push(Setting { key: key.clone(), declaration, note, default: default.clone() });
        if let ValueKind::Section(inner) = field.kind {
            add_settings(inner, default, &format!("{key}."), all);
        }
    }
}

/// Replaces each flattened field with its own fields. If two fields have the same name, the one that
/// is not flattened wins, or else the first.
fn flatten_fields(fields: &'static [Field]) -> Vec<&'static Field> {
    let mut all: Vec<&Field> = Vec::new();
    for field in fields {
        match field.kind {
            ValueKind::Internal => {}
            ValueKind::Flattened(inner) => {
                let mut inner = flatten_fields(inner);
                inner.retain(|new| !fields.iter().chain(all.clone()).any(|it| it.name == new.name));
                all.extend(inner);
            }
            _ => all.push(field),
        }
    }
    all
}

impl Setting {
    /// The name of the flag without `--`, if the setting has one.
    fn long_flag(&self) -> Option<String> {
        let long = self.declaration.flag.as_ref()?.long;
        Some(long.map_or_else(|| self.key.replace(['.', '_'], "-"), str::to_owned))
    }

    /// The flag without its help text, if the setting has one. Its id is the key.
    pub(crate) fn flag(&self) -> Option<Arg> {
        let flag = self.declaration.flag.as_ref()?;
        let arg = Arg::new(leak(self.key.clone()))
            .action(ArgAction::Set)
            .long(leak(self.long_flag()?))
            .visible_aliases(flag.alias)
            .help_heading(flag.heading);
        let name = leak(self.declaration.name.to_uppercase());
        let (arg, value_name) = match self.declaration.kind {
            ValueKind::Switch => return Some(arg.action(ArgAction::SetTrue)),
            ValueKind::Integer(_) if let Some(unit) = TimeUnit::of_key(&self.key) => {
                let parse = move |text: &str| unit.parse_whole::<u64>(text);
                return Some(arg.value_parser(parse).value_name("TIME"));
            }
            ValueKind::Integer(_) if is_size_key(&self.key) => {
                (arg.value_parser(parse_size), "SIZE")
            }
            ValueKind::Integer(max) => (arg.value_parser(value_parser!(u64).range(0..=max)), "N"),
            ValueKind::Address => (arg.value_parser(parse_listen_address), "A"),
            ValueKind::Path => {
                (arg.value_parser(NonEmptyStringValueParser::new().map(PathBuf::from)), "FILE")
            }
            ValueKind::Text => (arg, name),
            ValueKind::List => (arg.action(ArgAction::Append).value_delimiter(','), name),
            ValueKind::Section(_) | ValueKind::Flattened(_) | ValueKind::Internal => return None,
        };
        Some(arg.value_name(flag.value.unwrap_or(value_name)))
    }

    /// The value of the flag, if it was given.
    fn read_flag(&self, matches: &ArgMatches) -> Option<Value> {
        self.declaration.flag.as_ref()?;
        let id = self.key.as_str();
        Some(match self.declaration.kind {
            ValueKind::Switch => matches.get_flag(id).then_some(true)?.into(),
            ValueKind::Integer(_) => (*matches.get_one::<u64>(id)?).into(),
            ValueKind::Address => matches.get_one::<SocketAddr>(id)?.to_string().into(),
            ValueKind::Path => matches.get_one::<PathBuf>(id)?.to_str()?.into(),
            ValueKind::Text => matches.get_one::<String>(id)?.as_str().into(),
            ValueKind::List => matches.get_many::<String>(id)?.map(String::as_str).collect(),
            ValueKind::Section(_) | ValueKind::Flattened(_) | ValueKind::Internal => return None,
        })
    }

    /// The first paragraph of the description. Keys of `settings` are replaced with their flags.
    pub(super) fn help(&self, settings: &[Setting]) -> String {
        let lines = |doc: &'static str| doc.lines().take_while(|line| !line.is_empty());
        let text: String = lines(self.declaration.doc).chain(lines(self.note)).collect();
        let mut help = String::new();
        for (index, part) in text.trim().trim_end_matches('.').split('`').enumerate() {
            let is_code = index % 2 == 1;
            if !is_code {
                help += part;
                continue;
            }
            match settings.iter().find(|it| it.key == part).and_then(Setting::long_flag) {
                Some(flag) => help += &format!("--{flag}"),
                None => help += &format!("`{part}`"),
            }
        }
        help
    }
}

/// clap takes names as `&'static str`. A process builds its command line once.
pub(super) fn leak(name: String) -> &'static str {
    name.leak()
}

/// Writes a default as the value of a flag. It is empty if there is no default.
fn format_flag_value(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Number(number) => number.to_string(),
        Value::Array(items) => items.iter().map(format_flag_value).collect::<Vec<_>>().join(","),
        Value::Null | Value::Bool(_) | Value::Object(_) => String::new(),
    }
}

fn add_flags(command: Command, settings: &[Setting]) -> Command {
    command.args(settings.iter().filter_map(|setting| {
        let flag = setting.flag()?;
        let default = match format_flag_value(&setting.default) {
            default if default.is_empty() => default,
            default => format!(" [default: {default}]"),
        };
        let mut help = setting.help(settings);
        if TimeUnit::of_key(&setting.key).is_some() {
            help += ". Also takes a unit, such as 90s";
        }
        let variable = variable_name(&setting.key);
        Some(flag.help(format!("{help}{default} [env: {variable}]")))
    }))
}

/// Returns the flags that were given, in the shape of the configuration file.
fn read_flags(matches: &ArgMatches, settings: &[Setting]) -> Value {
    let mut values = Value::Object(Map::new());
    for setting in settings {
        if let Some(value) = setting.read_flag(matches) {
            let mut place = &mut values;
            for name in setting.key.split('.') {
                place = &mut place[name];
            }
            *place = value;
        }
    }
    values
}

/// The flags of all settings of `C` that have one.
#[derive(Debug)]
pub(super) struct SettingFlags<C> {
    /// Only the flags that were given, so that the others leave variables and the file in force.
    pub(super) values: Value,
    settings: PhantomData<C>,
}

impl<C: Settings + Default + Serialize> Args for SettingFlags<C> {
    fn augment_args(command: Command) -> Command {
        add_flags(command, &list_settings::<C>())
    }

    fn augment_args_for_update(command: Command) -> Command {
        Self::augment_args(command)
    }
}

impl<C: Settings + Default + Serialize> FromArgMatches for SettingFlags<C> {
    fn from_arg_matches(matches: &ArgMatches) -> Result<Self, clap::Error> {
        Ok(Self { values: read_flags(matches, &list_settings::<C>()), settings: PhantomData })
    }

    fn update_from_arg_matches(&mut self, matches: &ArgMatches) -> Result<(), clap::Error> {
        Self::from_arg_matches(matches).map(|flags| *self = flags)
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;
    use switchboard_chat::ChatConfig;
    use switchboard_process::config::ConfigSources;
    use switchboard_store::StoreConfig;

    use super::*;

    fn command<C: Settings + Default + Serialize>() -> Command {
        SettingFlags::<C>::augment_args(Command::new("server").no_binary_name(true))
    }

    #[test]
    fn only_the_given_flags_become_values() {
        let line = "--store a:1,b:2 --store c:3 --listen [::1]:4 --push-interval-ms 5 --insecure";
        let matches = command::<ChatConfig>().get_matches_from(line.split(' '));
        let values = SettingFlags::<ChatConfig>::from_arg_matches(&matches).unwrap().values;
        let expected = json!({
            "store": ["a:1", "b:2", "c:3"],
            "listen": "[::1]:4",
            "push": { "interval_ms": 5 },
            "insecure": true,
        });
        assert_eq!(values, expected);
    }

    #[test]
    fn a_duration_with_a_unit_works_as_a_flag_as_a_variable_and_in_a_file() {
        let matches = command::<StoreConfig>().get_matches_from(["--replace-after-ms", "1h"]);
        let flags = SettingFlags::<StoreConfig>::from_arg_matches(&matches).unwrap().values;
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("store.toml");
        std::fs::write(&file, "data = \"1h\"\n[limits]\nttl_ms_max = \"7d\"\n").unwrap();
        let variables = [("SWITCHBOARD_LEASE_MS".to_owned(), "20s".to_owned())];
        let sources = ConfigSources::new().file(Some(&file)).environment(variables);

        let config: StoreConfig = sources.flags(&flags).unwrap().load().unwrap();

        assert_eq!(config.replace_after_ms, 3_600_000);
        assert_eq!(config.lease_ms, 20_000);
        assert_eq!(config.limits.ttl_ms_max, 604_800_000);
        assert_eq!(config.data.to_str(), Some("1h"), "only durations are converted");
    }

    #[test]
    fn a_wrong_duration_in_a_variable_is_explained_like_that_of_a_flag() {
        for (text, reason) in [("5seconds", "such as 90s"), ("0.5ms", "a whole number of")] {
            let variables = [("SWITCHBOARD_LEASE_MS".to_owned(), text.to_owned())];
            let sources = ConfigSources::new().environment(variables);
            let error = sources.load::<StoreConfig>().unwrap_err().to_string();
            assert!(error.contains(text) && error.contains(reason), "{error}");
        }
    }

    #[test]
    fn a_flag_refuses_what_its_type_cannot_hold() {
        for args in [["--shards", "4294967296"], ["--listen", "nowhere"], ["--data", ""]] {
            let error = command::<StoreConfig>().try_get_matches_from(args).unwrap_err();
            assert!(error.to_string().contains(args[0]), "{error}");
        }
    }

    #[test]
    fn help_has_the_default_and_the_variable_and_names_other_settings_by_their_flags() {
        let command = command::<StoreConfig>();
        let help = |key: &str| {
            let flag = command.get_arguments().find(|arg| arg.get_id() == key).unwrap();
            flag.get_help().unwrap().to_string()
        };
        assert!(help("http").ends_with("API [default: 127.0.0.1:7401] [env: SWITCHBOARD_HTTP]"));
        assert!(help("advertise").contains("differs from --listen"));
    }
}
