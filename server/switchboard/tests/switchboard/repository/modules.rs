//! Checks that the modules of a folder do not import each other in a cycle, in any crate of this
//! workspace.
//!
//! A module and the files below it count as one. Imports between a module and its parent are not
//! checked, because parents usually re-export their children.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use syn::{Item, UseTree, Visibility};

use super::read_cargo_metadata;

/// The path of a module below its crate's root.
type ModulePath = Vec<String>;

/// One module of a crate.
#[derive(Default)]
struct Module {
    /// Paths that occur in its code, from the root of the crate.
    references: BTreeSet<ModulePath>,
    /// Names that it re-exports, with the paths they come from.
    exports: BTreeMap<String, ModulePath>,
    /// Paths that it re-exports with `*`.
    glob_exports: Vec<ModulePath>,
}

/// Collects what the code of one file refers to.
struct References<'a> {
    module: &'a ModulePath,
    found: Module,
}

/// Converts `segments`, a path used inside `module`, to a path from the root of the crate.
fn absolute_path(module: &ModulePath, segments: &[String]) -> Option<ModulePath> {
    let mut base = match segments.first()?.as_str() {
        "crate" => Vec::new(),
        "self" | "super" => module.clone(),
        _ => return None,
    };
    let supers = segments.iter().take_while(|segment| *segment == "super").count();
    base.truncate(base.len().saturating_sub(supers));
    base.extend(segments.iter().skip(supers.max(1)).cloned());
    Some(base)
}

impl References<'_> {
    fn add_use(&mut self, tree: &UseTree, prefix: &mut Vec<String>, is_export: bool) {
        match tree {
            UseTree::Path(path) => {
                prefix.push(path.ident.to_string());
                self.add_use(&path.tree, prefix, is_export);
                prefix.pop();
            }
            UseTree::Group(group) => {
                group.items.iter().for_each(|tree| self.add_use(tree, prefix, is_export));
            }
            UseTree::Glob(_) => {
                let path = absolute_path(self.module, prefix).or_else(|| self.child(prefix));
                if is_export && let Some(path) = path.clone() {
                    self.found.glob_exports.push(path);
                }
                self.found.references.extend(path);
            }
            UseTree::Name(_) | UseTree::Rename(_) => {
                let (name, exported) = match tree {
                    UseTree::Name(name) => (name.ident.to_string(), name.ident.to_string()),
                    UseTree::Rename(name) => (name.ident.to_string(), name.rename.to_string()),
                    _ => unreachable!("matched above"),
                };
                let mut path = prefix.clone();
                if name != "self" {
                    path.push(name);
                }
                let path = absolute_path(self.module, &path).or_else(|| self.child(&path));
                if is_export && let Some(path) = path.clone() {
                    self.found.exports.insert(exported, path);
                }
                self.found.references.extend(path);
            }
        }
    }

    /// Treats a path without `crate`, `self` or `super` as the path of a child module. If the path
    /// begins with another crate, [`resolve`] returns this module itself, and the reference is
    /// ignored.
    fn child(&self, path: &[String]) -> Option<ModulePath> {
        Some(self.module.iter().chain(path).cloned().collect())
    }
}

/// Removes `pub`, `pub(crate)` or the like from the start of a line.
fn strip_visibility(code: &str) -> &str {
    match code.strip_prefix("pub(") {
        Some(rest) => rest.split_once(") ").map_or(code, |(_, item)| item),
        None => code.strip_prefix("pub ").unwrap_or(code),
    }
}

/// Reduces a file to its `mod` and `use` items, without modules of tests. Any other path into the
/// crate becomes a `use` item too. Relies on the layout of rustfmt.
///
/// The outline is about a twentieth of the text. An unoptimized parser is too slow for all of it.
fn extract_outline(text: &str) -> Vec<Item> {
    let mut items = Vec::new();
    let mut pending_attributes = String::new();
    let mut lines = text.lines();
    while let Some(line) = lines.next() {
        let code = line.trim_ascii_start();
        match code.as_bytes() {
            [] | [b'/', b'/', ..] => continue,
            [b'#', b'[', .., b']'] => {
                pending_attributes.push_str(code);
                continue;
            }
            _ => {}
        }
        let attributes = std::mem::take(&mut pending_attributes);
        let item = strip_visibility(code);
        if item.starts_with("mod ") {
            if item.ends_with(';') {
                items.push(format!("{attributes} {item}"));
            } else if item.ends_with('{') && attributes.contains("#[cfg(test)]") {
                let end = line.replace(code, "}");
                assert!(lines.any(|line| line == end), "`{code}` has no end");
            }
        } else if item.starts_with("use ") {
            let mut import = code.to_owned();
            while !import.contains(';') {
                import.push('\n');
                import.push_str(lines.next().unwrap_or(";"));
            }
            items.push(import);
        } else if code.contains(':') {
            items.extend(find_own_paths(code).iter().map(|path| format!("use {path};")));
        }
    }
    // A line of a string or of a macro may only look like an item.
    items.iter().filter_map(|item| syn::parse_str::<Item>(item).ok()).collect()
}

/// The paths in a line of code that begin with `crate`, `self` or `super`.
fn find_own_paths(code: &str) -> Vec<&str> {
    let is_in_path = |c: char| c.is_alphanumeric() || matches!(c, '_' | ':' | '$');
    let mut paths = Vec::new();
    for (colon, _) in code.match_indices(':') {
        for root in ["crate", "self", "super"] {
            let Some(before) = code[..colon].strip_suffix(root) else { continue };
            if !before.ends_with(is_in_path) {
                let path = code[before.len()..].split(|c: char| !is_in_path(c)).next().unwrap();
                paths.push(path.trim_end_matches(':'));
            }
        }
    }
    paths
}

/// Reads the file of a module, and the files of its children that are not tests.
fn read(
    file: &Path,
    module: ModulePath,
    folder: &Path,
    modules: &mut BTreeMap<ModulePath, Module>,
) {
    let text = std::fs::read_to_string(file).unwrap();
    let items = extract_outline(&text);
    let mut references = References { module: &module, found: Module::default() };
    for item in &items {
        let Item::Use(import) = item else { continue };
        let is_export = !matches!(import.vis, Visibility::Inherited);
        references.add_use(&import.tree, &mut Vec::new(), is_export);
    }
    let found = references.found;
    for item in &items {
        let Item::Mod(child) = item else { continue };
        // Skips conditionally compiled modules, and modules whose file is in another folder.
        let is_skipped = child
            .attrs
            .iter()
            .any(|attribute| attribute.path().is_ident("cfg") || attribute.path().is_ident("path"));
        let name = child.ident.to_string();
        if is_skipped {
            continue;
        }
        let flat = folder.join(format!("{name}.rs"));
        let nested = folder.join(&name).join("mod.rs");
        let file = if flat.exists() { flat } else { nested };
        let path = module.iter().cloned().chain([name.clone()]).collect();
        read(&file, path, &folder.join(&name), modules);
    }
    modules.insert(module, found);
}

/// The module that defines the item at a path. Follows re-exports by name, but not `*`.
fn resolve(
    modules: &BTreeMap<ModulePath, Module>,
    path: &ModulePath,
    depth: u8,
) -> Option<ModulePath> {
    let known = (0..=path.len()).rev().find(|length| modules.contains_key(&path[..*length]))?;
    let (module, rest) = path.split_at(known);
    if depth == 0 {
        return Some(module.to_vec());
    }
    let Some(name) = rest.first() else { return Some(module.to_vec()) };
    if let Some(origin) = modules[module].exports.get(name) {
        return resolve(modules, origin, depth - 1);
    }
    Some(module.to_vec())
}

/// For each module, the other modules that it uses, each with a path as an example.
type Graph = BTreeMap<String, BTreeMap<String, String>>;

/// A cycle among the nodes of a graph, if there is one.
fn find_cycle(graph: &Graph) -> Option<Vec<String>> {
    fn walk(
        graph: &Graph,
        node: &String,
        path: &mut Vec<String>,
        done: &mut BTreeSet<String>,
    ) -> Option<Vec<String>> {
        if let Some(start) = path.iter().position(|seen| seen == node) {
            return Some(path[start..].to_vec());
        }
        if !done.contains(node) {
            path.push(node.clone());
            let found = graph
                .get(node)
                .into_iter()
                .flatten()
                .find_map(|(next, _)| walk(graph, next, path, done));
            if found.is_some() {
                return found;
            }
            path.pop();
            done.insert(node.clone());
        }
        None
    }
    let mut done = BTreeSet::new();
    graph.keys().find_map(|node| walk(graph, node, &mut Vec::new(), &mut done))
}

#[test]
fn an_outline_has_imports_and_paths_but_no_comments_or_tests() {
    for (text, count) in [
        ("pub(crate) use crate::{\n    a::A,\n    b,\n};", 1),
        ("let a = super::super::a::<u8>(crate::B, other_crate::C);", 2),
        ("/// See [`crate::A`].", 0),
        ("#[cfg(test)]\nmod tests {\n    use crate::A;\n}\npub mod b;", 1),
    ] {
        assert_eq!(extract_outline(text).len(), count, "{text}");
    }
}

#[test]
fn modules_of_one_folder_import_each_other_in_one_direction() {
    let metadata = read_cargo_metadata();
    let mut cycles = Vec::new();
    for package in metadata.workspace_packages() {
        let target = package.targets.iter().find(|it| it.is_lib() || it.is_cdylib() || it.is_bin());
        // A crate of benchmarks has no modules.
        let Some(target) = target else { continue };
        let root = target.src_path.as_std_path();
        let mut modules = BTreeMap::new();
        read(root, Vec::new(), root.parent().unwrap(), &mut modules);
        let is_one_file = ["switchboard", "switchboard-allocator"].contains(&package.name.as_str());
        assert!(is_one_file || modules.len() > 1, "{} has more than one file", package.name);
        // For each folder, the references between its modules.
        let mut folders: BTreeMap<ModulePath, Graph> = BTreeMap::new();
        for (module, found) in &modules {
            for path in &found.references {
                let Some(target) = resolve(&modules, path, 8) else { continue };
                let common = module.iter().zip(&target).take_while(|(a, b)| a == b).count();
                let (Some(from), Some(to)) = (module.get(common), target.get(common)) else {
                    continue;
                };
                let folder = folders.entry(module[..common].to_vec()).or_default();
                let names = format!("{} names {}", module.join("::"), path.join("::"));
                folder.entry(from.clone()).or_default().entry(to.clone()).or_insert(names);
            }
        }
        for (folder, graph) in &folders {
            if let Some(found) = find_cycle(graph) {
                let place = [&[package.name.to_string()], &folder[..]].concat().join("::");
                let next = found.iter().cycle().skip(1);
                let uses = found.iter().zip(next).map(|(from, to)| graph[from][to].clone());
                cycles.push(format!("{place}: {}", uses.collect::<Vec<_>>().join("; ")));
            }
        }
    }
    assert!(
        cycles.is_empty(),
        "these modules import each other; move the code that both need to another: {cycles:#?}"
    );
}
