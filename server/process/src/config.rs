//! Loads a configuration from a TOML file, `SWITCHBOARD_*` variables and flags.
//! [`settings!`](crate::settings) declares its keys.
//!
//! Later sources override earlier ones: defaults, file, environment, flags. In the environment, two
//! underscores separate a section from its key: `SWITCHBOARD_LIMITS__TTL_MS` is `ttl_ms` in
//! `[limits]`. Durations and sizes are integers, with the unit in the key (`lease_ms`,
//! `body_bytes_max`). Each may also be a text with its own unit, such as `1h` or `2GB`.
//!
//! Unknown keys and invalid values are errors. All of them are reported at once, each with its
//! source. The valid keys are those of the serialized default configuration. Unknown environment
//! variables are not errors. They are ignored, because container platforms set some of them. See
//! [`ConfigSources::ignored_variables`].

mod declaration;
mod durations;
mod environment;
mod faults;
mod forms;
mod schema;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use figment::{
    Figment,
    providers::Serialized,
    value::{Dict, Value},
};
use serde::{Serialize, de::DeserializeOwned};
use switchboard_transport::read_text_file;

use crate::url::hide_secrets;

pub use switchboard_service::is_host_port;

pub use declaration::{Field, Flag, SettingType, Settings, ValueKind, string_list, string_or_list};
pub use durations::TimeUnit;
pub use environment::variable_name;
pub use faults::{ConfigFault, Faults};
pub use forms::{check_tilde, is_size_key, parse_listen_address, parse_size};

/// The configuration of a process. Its default is valid, except for keys without a useful default.
pub trait Config: Settings + Serialize + DeserializeOwned + Default {
    /// Adds each invalid value to `faults`.
    fn validate(&self, faults: &mut Faults);
}

/// Why a configuration cannot be loaded.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration file {path}: {source}")]
    Read {
        /// The file.
        path: PathBuf,
        /// The error of the system.
        source: std::io::Error,
    },
    /// The file is not TOML.
    #[error("{path} is not valid TOML at line {line}: {message}")]
    Toml {
        /// The file.
        path: PathBuf,
        /// The number of the line. Its text is not shown, because it may contain a secret.
        line: usize,
        /// The syntax error.
        message: String,
    },
    /// The flags cannot be serialized, which is a bug of the caller.
    #[error("cannot serialize the flags: {0}")]
    Flags(#[source] figment::Error),
    /// The configuration has unknown keys or invalid values.
    #[error("invalid configuration:\n{0}")]
    Invalid(Faults),
}

/// At the start of a path in a configuration file, this stands for the directory of that file.
pub const CONFIG_DIR: &str = "${config_dir}/";

/// The sources of a configuration.
#[derive(Debug, Default)]
pub struct ConfigSources {
    file: Option<PathBuf>,
    environment: BTreeMap<String, String>,
    flags: Option<Dict>,
}

impl ConfigSources {
    /// Creates an empty list of sources. Until a source is added, [`Self::load`] returns the
    /// defaults.
    pub fn new() -> Self {
        Self::default()
    }

    /// Adds a TOML file, which must exist.
    #[must_use]
    pub fn file(mut self, path: Option<&Path>) -> Self {
        self.file = path.map(Path::to_owned);
        self
    }

    /// Adds the `SWITCHBOARD_*` variables of this process.
    #[must_use]
    pub fn process_environment(self) -> Self {
        let variables = std::env::vars_os().filter_map(|(name, value)| {
            Some((name.into_string().ok()?, value.to_string_lossy().into_owned()))
        });
        self.environment(variables)
    }

    /// Adds the `SWITCHBOARD_*` variables in `variables`.
    #[must_use]
    pub fn environment(mut self, variables: impl IntoIterator<Item = (String, String)>) -> Self {
        self.environment.extend(variables);
        self
    }

    /// Adds flags. They must serialize to a map; fields that are `None` are ignored.
    ///
    /// # Errors
    /// [`ConfigError::Flags`] when the flags cannot be serialized.
    pub fn flags(mut self, flags: &impl Serialize) -> Result<Self, ConfigError> {
        let value = Value::serialize(flags).map_err(ConfigError::Flags)?;
        self.flags = value.into_dict().map(schema::without_unset_keys);
        Ok(self)
    }

    /// Loads the configuration and validates it.
    ///
    /// # Errors
    /// See [`ConfigError`]; [`ConfigError::Invalid`] lists every fault found.
    pub fn load<T: Config>(&self) -> Result<T, ConfigError> {
        let valid_keys = serialize_to_dict(&T::default());
        let mut faults = Faults::default();
        let mut layers = Vec::new();
        if let Some(path) = &self.file {
            let mut values = read_file(path)?;
            resolve_config_dir(&mut values, path);
            let source = format!("in {}", path.display());
            schema::find_unknown_keys(&values, &valid_keys, &mut |key, nearest| {
                faults.add_unknown(&format!("key `{key}` {source}"), nearest);
            });
            let values = schema::without_unknown_keys(values, &valid_keys);
            layers.push(ConfigLayer { source, values });
        }
        let values = environment::read(&self.environment, &valid_keys).values;
        layers.push(ConfigLayer { source: "in the environment".to_owned(), values });
        if let Some(values) = self.flags.clone() {
            schema::find_unknown_keys(&values, &valid_keys, &mut |key, nearest| {
                faults.add_unknown(&format!("flag for `{key}`"), nearest);
            });
            let values = schema::without_unknown_keys(values, &valid_keys);
            layers.push(ConfigLayer { source: "on the command line".to_owned(), values });
        }
        for layer in &mut layers {
            durations::resolve_durations(&mut layer.values);
            forms::resolve_forms(&mut layer.values, "", T::FIELDS);
        }
        let are_values_usable = check_values::<T>(&layers, &mut faults);
        if are_values_usable {
            match extract::<T>(layers.iter().map(|layer| &layer.values)) {
                Ok(config) => {
                    config.validate(&mut faults);
                    if faults.is_empty() {
                        return Ok(config);
                    }
                }
                Err(error) => faults.add(&error.path.join("."), &error.kind.to_string()),
            }
        }
        Err(ConfigError::Invalid(faults))
    }

    /// Returns the keys to which the file gives another value than the flags, which win.
    pub fn overridden_keys(&self) -> Vec<String> {
        let file = self.file_values();
        let flags = self.flags.iter().flatten();
        let overridden = flags.filter(|(key, value)| file.get(key).is_some_and(|it| it != *value));
        overridden.map(|(key, _)| key.clone()).collect()
    }

    /// Whether the file, a variable or a flag sets `key`, which is not in a section.
    pub fn sets(&self, key: &str) -> bool {
        self.flags.as_ref().is_some_and(|flags| flags.contains_key(key))
            || self.environment.contains_key(&variable_name(key))
            || self.file_values().contains_key(key)
    }

    fn file_values(&self) -> Dict {
        self.file.as_deref().and_then(|path| read_file(path).ok()).unwrap_or_default()
    }

    /// Returns the `SWITCHBOARD_*` variables that match no setting of `T`, so that the caller can
    /// warn about them.
    pub fn ignored_variables<T: Config>(&self) -> Vec<String> {
        environment::read(&self.environment, &serialize_to_dict(&T::default())).ignored
    }
}

/// Serializes a configuration into a map of keys and values.
fn serialize_to_dict(config: &impl Serialize) -> Dict {
    Value::serialize(config).ok().and_then(Value::into_dict).unwrap_or_default()
}

/// Renders a configuration as TOML, for `--print-config`. Unset keys become comments at the end of
/// their section, because TOML cannot represent them. Secrets in URLs are hidden.
///
/// # Errors
/// When TOML cannot represent a value, for example an integer above the signed 64-bit range.
pub fn render(config: &impl Serialize) -> Result<String, toml::ser::Error> {
    let text = toml::to_string_pretty(config)?;
    Ok(hide_secrets(&schema::with_unset_keys(&text, &serialize_to_dict(config))))
}

fn read_file(path: &Path) -> Result<Dict, ConfigError> {
    let text = read_text_file(path)
        .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    toml::from_str(&text).map_err(|error| {
        let before = error.span().and_then(|span| text.get(..span.start)).unwrap_or_default();
        let line = before.split('\n').count();
        let message = error.message().to_owned();
        ConfigError::Toml { path: path.to_owned(), line, message }
    })
}

/// Replaces [`CONFIG_DIR`] at the start of each text with the directory of `file`.
fn resolve_config_dir(values: &mut Dict, file: &Path) {
    for value in values.values_mut() {
        match value {
            Value::Dict(_, section) => resolve_config_dir(section, file),
            Value::String(_, text) => {
                if let Some(name) = text.strip_prefix(CONFIG_DIR) {
                    *text = file.with_file_name(name).display().to_string();
                }
            }
            _ => {}
        }
    }
}

/// The values of one source.
struct ConfigLayer {
    /// The name of the source in error messages, for example `in the environment`.
    source: String,
    values: Dict,
}

/// Checks each value that no later source overrides, and returns whether all can be used. Each is
/// checked alone, because serde stops at the first error and loses the keys of flattened fields.
fn check_values<T: Config>(layers: &[ConfigLayer], faults: &mut Faults) -> bool {
    let mut in_force = BTreeMap::new();
    for ConfigLayer { source, values } in layers {
        let values = schema::leaves(values).into_iter();
        in_force.extend(values.map(|(key, value)| (key, (source, value))));
    }
    let mut are_usable = true;
    for (key, (source, value)) in in_force {
        let mut alone = Dict::new();
        let path: Vec<String> = key.split('.').map(str::to_owned).collect();
        environment::insert_at_path(&mut alone, &path, value.clone());
        let message = match (faults::find_security_fault(&key, value), extract::<T>([&alone])) {
            (Some(fault), _) => format!("{source} {fault}"),
            (None, Err(error)) => {
                let reason = durations::explain_wrong_duration(&key, value);
                let reason = reason.or_else(|| forms::explain_wrong_form(&key, value, T::FIELDS));
                format!("{source}: {}", reason.unwrap_or_else(|| error.kind.to_string()))
            }
            (None, Ok(_)) if let Some(fault) = forms::find_path_fault(&key, value, T::FIELDS) => {
                format!("{source} {fault}")
            }
            (None, Ok(_)) => continue,
        };
        faults.add(&key, &message);
        are_usable = false;
    }
    are_usable
}

/// Builds a configuration from the defaults and `layers`.
fn extract<'a, T: Config>(layers: impl IntoIterator<Item = &'a Dict>) -> Result<T, figment::Error> {
    let defaults = Figment::from(Serialized::defaults(T::default()));
    let merge = |figment: Figment, values| figment.merge(Serialized::defaults(values));
    layers.into_iter().fold(defaults, merge).extract()
}
