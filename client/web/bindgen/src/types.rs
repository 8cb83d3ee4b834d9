//! The TypeScript types of calls, messages and events, from their definition in `client/core`.

use crate::definition::script_name;

fn script_type(rust: &str) -> String {
    let rust = rust.replace(' ', "");
    match rust.strip_suffix('>').and_then(|it| it.split_once('<')).unwrap_or(("", &rust)) {
        ("Vec", "u8") => "Uint8Array".to_owned(),
        ("Vec", item) => script_type(item) + "[]",
        ("Option", value) => script_type(value),
        (_, "") => "void".to_owned(),
        (_, "bool") => "boolean".to_owned(),
        (_, "u16" | "u32" | "u64" | "i64" | "SystemTime") => "number".to_owned(),
        (_, "String") => "string".to_owned(),
        (_, other) => other.to_owned(),
    }
}

fn field(name: &str, rust: &str, default: &str) -> String {
    let optional = if rust.starts_with("Option") || !default.is_empty() { "?" } else { "" };
    format!("{}{optional}: {}", script_name(name), script_type(rust))
}

fn value_type(rust: &str) -> String {
    let optional = if rust.starts_with("Option") { " | undefined" } else { "" };
    script_type(rust) + optional
}

fn argument(name: &str, rust: &str) -> String {
    format!("{}: {}", script_name(name), value_type(rust))
}

fn member(comment: &str, declaration: &str) -> String {
    format!("    /**{comment} */\n    {declaration}\n")
}

fn interface(comment: &str, name: &str, members: &str) -> String {
    format!("/**{comment} */\nexport interface {name} {{\n{members}}}\n")
}

/// Each variant has a comment, a name and fields.
fn enumeration(comment: &str, name: &str, variants: &[(&str, &str, &[String])]) -> String {
    let members = |declare: fn(String, String) -> String| -> String {
        let to_member = |(comment, name, fields): &(&str, &str, &[String])| {
            let fields = match fields {
                [] => "Record<never, never>".to_owned(),
                _ => format!("{{ {} }}", fields.join("; ")),
            };
            member(comment, &declare(script_name(name), fields))
        };
        variants.iter().map(to_member).collect()
    };
    if name == "Event" {
        let comment = " The events that the clients of all platforms share.";
        interface(comment, "CoreEvents", &members(|name, fields| format!("{name}: {fields};")))
    } else if variants.iter().any(|(.., fields)| !fields.is_empty()) {
        let comment = format!("{comment} Exactly one field is set.");
        interface(&comment, name, &members(|name, fields| format!("{name}?: {fields};")))
    } else {
        let names = members(|name, _| format!("| {name:?}"));
        format!("/**{comment} */\nexport type {name} =\n{};\n", names.trim_end())
    }
}

macro_rules! declare_types {
    ($($(#[doc = $doc:tt])* $kind:ident $name:ident $body:tt)*) => {
        pub(crate) fn declarations() -> String {
            [$(declare_types!(@$kind concat!($($doc),*), stringify!($name), $body)),*].concat()
        }
    };
    (@enum $comment:expr, $name:expr, { $($(#[doc = $doc:tt])* $variant:ident $({ $($field:ident: $type:ty),* })?,)* }) => {
        enumeration($comment, $name, &[$(
            (concat!($($doc),*), stringify!($variant), &[$($(field(stringify!($field), stringify!($type), "")),*)?])
        ),*])
    };
    (@struct $comment:expr, $name:expr, { $($(#[doc = $doc:tt])* $field:ident: $type:ty $(= $default:tt)? $(=> $_read:expr)?,)* }) => {
        interface($comment, $name, &[$({
            let field = field(stringify!($field), stringify!($type), stringify!($($default)?));
            member(concat!($($doc),*), &(field + ";"))
        }),*].concat())
    };
}

crate::with_api_definition!(declare_types);

macro_rules! declare_calls {
    ($($section:ident $_context:tt [$($doc:tt)*] $name:ident($($argument:ident: $type:ty),*)
        $_defaults:tt [$($output:ty)?] $_body:tt
    )*) => {
        fn methods(section: &str) -> String {
            let mut methods = String::new();
            $(if section == stringify!($section) {
                let arguments: &[String] = &[$(argument(stringify!($argument), stringify!($type))),*];
                let name = script_name(stringify!($name));
                let output = value_type(stringify!($($output)?));
                methods += &member(concat!($($doc),*), &format!("{name}({}): {output};", arguments.join(", ")));
            })*
            methods
        }
    };
}

crate::with_call_definition!(declare_calls);

pub(crate) fn call_declarations() -> String {
    interface(" The shared calls that change a device.", "CoreChanges", &methods("changes"))
        + &interface(" Those that look at its state.", "CoreQueries", &methods("queries"))
        + &interface(" Those that read its database.", "CoreReads", &methods("reads"))
}
