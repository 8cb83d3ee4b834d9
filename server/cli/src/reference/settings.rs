//! The page of a server's settings. Keys and defaults come from its serialized configuration,
//! descriptions from the first paragraph of each field's doc comment.

use std::collections::{BTreeMap, BTreeSet};

use serde_json::Value;
use switchboard_process::config::{Config, ConfigSources};
use syn::{Expr, ExprLit, Field, Item, Lit, Type};

use super::markdown::{paragraph, table};
use super::repository_root;

/// The files that define the configurations and their sections.
const SOURCES: &[&str] = &[
    "server/chat/src/config.rs",
    "server/chat/src/config/events.rs",
    "server/chat/src/config/native_push.rs",
    "server/chat/src/config/push.rs",
    "server/gateway/src/config.rs",
    "server/gateway/src/config/attachments.rs",
    "server/gateway/src/config/budgets.rs",
    "server/process/src/telemetry.rs",
    "server/process/src/tls/credential_files.rs",
    "server/process/src/traces/config.rs",
    "server/store/src/config.rs",
    "server/cli/src/command/dev/config.rs",
    "server/cli/src/command/dev/server_settings.rs",
];

const BYTE_UNITS: &[(u64, &str)] = &[(1 << 30, "GiB"), (1 << 20, "MiB"), (1 << 10, "KiB")];
const MS_UNITS: &[(u64, &str)] = &[(86_400_000, "days"), (60_000, "min"), (1_000, "s")];

/// The fields of each struct, by its name.
type StructFields = BTreeMap<String, Vec<Field>>;

pub(super) fn page<C: Config>(command: &str, defaults: &C) -> String {
    let name = std::any::type_name::<C>().rsplit("::").next().unwrap();
    let defaults = serde_json::to_value(defaults).unwrap();
    let introduction = format!(
        "# Settings of `{command}`\n\n\
         Each setting is a key in the TOML file of `--config`, and an environment variable. Some \
         also have a\n[flag](commands.md#{command}). \
         [Configuration](../operations/configure.md) says which source wins.\n"
    );
    introduction + &section::<C>(&parse_structs(), name, &defaults, "")
}

fn parse_structs() -> StructFields {
    let parse = |file: &&str| {
        let source = std::fs::read_to_string(repository_root().join(file)).unwrap();
        syn::parse_file(&source).unwrap().items
    };
    let struct_fields = |item| match item {
        Item::Struct(item) => Some((item.ident.to_string(), item.fields.into_iter().collect())),
        _ => None,
    };
    SOURCES.iter().flat_map(parse).filter_map(struct_fields).collect()
}

/// Describes the keys of the struct `name`, and then its sections. `prefix` is the path of its keys,
/// such as `push.`.
fn section<C: Config>(
    structs: &StructFields,
    name: &str,
    defaults: &Value,
    prefix: &str,
) -> String {
    let defaults = defaults.as_object().unwrap();
    let fields = flattened_fields(structs, name);
    let is_serialized = |field: &&Field| defaults.contains_key(&field_name(field));
    let mut fields: Vec<_> = fields.into_iter().filter(is_serialized).collect();
    // A field of the struct itself hides those of the same name that are flattened into it.
    let is_own = |field: &Field| structs[name].iter().any(|own| std::ptr::eq(own, field));
    let own_names: Vec<_> = structs[name].iter().map(field_name).collect();
    let mut names = BTreeSet::new();
    fields.retain(|field| {
        is_own(field)
            || (!own_names.contains(&field_name(field)) && names.insert(field_name(field)))
    });
    assert_eq!(fields.len(), defaults.len(), "each key of {name} needs a field of the same name");

    let (mut rows, mut sections) = (Vec::new(), String::new());
    for field in fields {
        let key = field_name(field);
        let (path, default) = (format!("{prefix}{key}"), &defaults[&key]);
        if default.is_object() {
            sections += &format!("\n## `[{path}]`\n\n{}\n", description(field));
            sections += &section::<C>(structs, &type_name(field), default, &format!("{path}."));
        } else {
            let names = format!("**`{key}`**<br>`{}`", variable::<C>(&path));
            rows.push([names, format_default(&key, default), description(field)]);
        }
    }
    table(["key and variable", "default", "meaning"], &rows) + &sections
}

/// Lists the fields of a struct, with those of a `#[serde(flatten)]` field in its place.
fn flattened_fields<'a>(structs: &'a StructFields, name: &str) -> Vec<&'a Field> {
    let fields = structs.get(name).unwrap_or_else(|| panic!("add the file of {name} to SOURCES"));
    let expand = |field: &'a Field| {
        let mut options = field.attrs.iter().flat_map(|it| it.parse_args::<syn::Ident>());
        match options.any(|option| option == "flatten") {
            true => flattened_fields(structs, &type_name(field)),
            false => vec![field],
        }
    };
    fields.iter().flat_map(expand).collect()
}

fn field_name(field: &Field) -> String {
    field.ident.as_ref().unwrap().to_string()
}

fn type_name(field: &Field) -> String {
    let Type::Path(path) = &field.ty else { panic!("{} is not a struct", field_name(field)) };
    path.path.segments.last().unwrap().ident.to_string()
}

fn description(field: &Field) -> String {
    let lines =
        field.attrs.iter().filter(|it| it.path().is_ident("doc")).map(|attribute| match &attribute
            .meta
            .require_name_value()
            .unwrap()
            .value
        {
            Expr::Lit(ExprLit { lit: Lit::Str(line), .. }) => line.value(),
            _ => String::new(),
        });
    let text: String = lines.take_while(|line| !line.is_empty()).collect();
    assert!(!text.is_empty(), "the setting {} needs a doc comment", field_name(field));
    paragraph(&text)
}

/// Returns the environment variable of a key, and checks that the server reads it.
fn variable<C: Config>(path: &str) -> String {
    let name = format!("SWITCHBOARD_{}", path.replace('.', "__").to_uppercase());
    let sources = ConfigSources::new().environment([(name.clone(), "1".to_owned())]);
    assert_eq!(sources.ignored_variables::<C>(), [""; 0]);
    name
}

/// Writes a value as in TOML. A size or a duration is also given in its largest whole unit.
fn format_default(key: &str, value: &Value) -> String {
    if value.is_null() || value == "" || value.as_array().is_some_and(Vec::is_empty) {
        return "none".to_owned();
    }
    let units = key.split('_').find_map(|word| match word {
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
