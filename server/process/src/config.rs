//! Loads a configuration from a TOML file, `SWITCHBOARD_*` variables and flags.
//!
//! Later sources override earlier ones: defaults, file, environment, flags. In the environment, two
//! underscores separate a section from its key: `SWITCHBOARD_LIMITS__TTL_MS` is `ttl_ms` in
//! `[limits]`. Durations and sizes are integers, with the unit in the key (`lease_ms`,
//! `body_bytes_max`).
//!
//! Unknown keys and invalid values are errors. All of them are reported at once, each with its
//! source. The valid keys are those of the serialized default configuration. Unknown environment
//! variables are not errors. They are ignored, because container platforms set some of them. See
//! [`ConfigSources::ignored_variables`].

mod environment;
mod faults;
mod schema;
mod values;

use std::{
    collections::BTreeMap,
    path::{Path, PathBuf},
};

use figment::{
    Figment, Metadata, Profile, Provider,
    providers::Serialized,
    value::{Dict, Map, Value},
};
use serde::{Serialize, de::DeserializeOwned};
use switchboard_transport::read_text_file;

pub use faults::{ConfigFault, Faults};
pub use values::{is_host_port, string_list};

/// The configuration of a process. Its default is valid, except for keys without a useful default.
pub trait Config: Serialize + DeserializeOwned + Default {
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
    #[error("{path} is not valid TOML: {source}")]
    Toml {
        /// The file.
        path: PathBuf,
        /// The syntax error, with its line.
        source: Box<toml::de::Error>,
    },
    /// The flags cannot be serialized, which is a bug of the caller.
    #[error("cannot serialize the flags: {0}")]
    Flags(#[source] Box<figment::Error>),
    /// The configuration has unknown keys or invalid values.
    #[error("invalid configuration:\n{0}")]
    Invalid(Faults),
}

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
            Some((name.into_string().ok()?, value.into_string().ok()?))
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
        let value = Value::serialize(flags).map_err(|e| ConfigError::Flags(Box::new(e)))?;
        self.flags = value.into_dict().map(schema::without_unset_keys);
        Ok(self)
    }

    /// Loads the configuration and validates it.
    ///
    /// # Errors
    /// See [`ConfigError`]; [`ConfigError::Invalid`] lists every fault found.
    pub fn load<T: Config>(&self) -> Result<T, ConfigError> {
        let defaults = T::default();
        let valid_keys = serialize_to_dict(&defaults);
        let mut faults = Faults::default();
        let mut figment = Figment::from(Serialized::defaults(&defaults));
        if let Some(path) = &self.file {
            let values = read_file(path)?;
            let source = format!("in {}", path.display());
            schema::find_unknown_keys(&values, &valid_keys, &mut |key, nearest| {
                faults.add_unknown(&format!("key `{key}` {source}"), nearest);
            });
            figment = figment.merge(ConfigLayer {
                source,
                values: schema::without_unknown_keys(values, &valid_keys),
            });
        }
        let values = environment::read(&self.environment, &valid_keys).values;
        figment = figment.merge(ConfigLayer { source: "in the environment".to_owned(), values });
        if let Some(values) = self.flags.clone() {
            schema::find_unknown_keys(&values, &valid_keys, &mut |key, nearest| {
                faults.add_unknown(&format!("flag for `{key}`"), nearest);
            });
            let values = schema::without_unknown_keys(values, &valid_keys);
            figment =
                figment.merge(ConfigLayer { source: "on the command line".to_owned(), values });
        }
        extract_and_validate(&figment, faults)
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
/// their section, because TOML cannot represent them.
///
/// # Errors
/// When TOML cannot represent a value, for example an integer above the signed 64-bit range.
pub fn render(config: &impl Serialize) -> Result<String, toml::ser::Error> {
    let text = toml::to_string_pretty(config)?;
    Ok(schema::with_unset_keys(&text, &serialize_to_dict(config)))
}

fn read_file(path: &Path) -> Result<Dict, ConfigError> {
    let text = read_text_file(path)
        .map_err(|source| ConfigError::Read { path: path.to_owned(), source })?;
    toml::from_str(&text)
        .map_err(|source| ConfigError::Toml { path: path.to_owned(), source: Box::new(source) })
}

fn extract_and_validate<T: Config>(
    figment: &Figment,
    mut faults: Faults,
) -> Result<T, ConfigError> {
    match figment.extract::<T>() {
        Ok(config) => {
            config.validate(&mut faults);
            if faults.is_empty() { Ok(config) } else { Err(ConfigError::Invalid(faults)) }
        }
        Err(errors) => {
            for error in errors {
                let source = error.metadata.as_ref().map_or("", |metadata| metadata.name.as_ref());
                faults.add(&error.path.join("."), &format!("{source}: {}", error.kind));
            }
            Err(ConfigError::Invalid(faults))
        }
    }
}

/// The values of one source.
struct ConfigLayer {
    /// The name of the source in error messages, for example `in the environment`.
    source: String,
    values: Dict,
}

impl Provider for ConfigLayer {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.source.clone())
    }

    fn data(&self) -> figment::Result<Map<Profile, Dict>> {
        Ok(Profile::Default.collect(self.values.clone()))
    }
}
