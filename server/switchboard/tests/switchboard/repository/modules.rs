//! Checks that the modules of a folder do not import each other in a cycle, in any crate of this
//! workspace.
//!
//! A module and the files below it count as one. Imports between a module and its parent are not
//! checked, because parents usually re-export their children.

use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;

use cargo_metadata::MetadataCommand;
use syn::visit::{self, Visit};
use syn::{Item, ItemMod, ItemUse, UseTree, Visibility};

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
                if let (Some(path), true) = (path.clone(), is_export) {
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
                if let (Some(path), true) = (path.clone(), is_export) {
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

impl<'ast> Visit<'ast> for References<'_> {
    fn visit_item_use(&mut self, item: &'ast ItemUse) {
        let is_export = !matches!(item.vis, Visibility::Inherited);
        self.add_use(&item.tree, &mut Vec::new(), is_export);
    }

    fn visit_path(&mut self, path: &'ast syn::Path) {
        let segments: Vec<_> = path.segments.iter().map(|part| part.ident.to_string()).collect();
        self.found.references.extend(absolute_path(self.module, &segments));
        visit::visit_path(self, path);
    }

    fn visit_item_mod(&mut self, item: &'ast ItemMod) {
        let is_test = item.attrs.iter().any(|attribute| {
            attribute.path().is_ident("cfg")
                && attribute.parse_args::<syn::Ident>().is_ok_and(|name| name == "test")
        });
        if !is_test {
            visit::visit_item_mod(self, item);
        }
    }
}

/// Reads the file of a module, and the files of its children that are not tests.
fn read(
    file: &Path,
    module: ModulePath,
    folder: &Path,
    modules: &mut BTreeMap<ModulePath, Module>,
) {
    let text = std::fs::read_to_string(file).unwrap();
    let parsed = syn::parse_file(&text).unwrap();
    let mut references = References { module: &module, found: Module::default() };
    references.visit_file(&parsed);
    let found = references.found;
    for item in &parsed.items {
        let Item::Mod(child) = item else { continue };
        // Skips conditionally compiled modules, and modules whose file is in another folder.
        let is_skipped = child
            .attrs
            .iter()
            .any(|attribute| attribute.path().is_ident("cfg") || attribute.path().is_ident("path"));
        let name = child.ident.to_string();
        // Modules of deprecated names are skipped, because they import the modules of the new
        // names.
        if child.content.is_some() || is_skipped || name == "deprecated" {
            continue;
        }
        let (flat, nested) = (folder.join(format!("{name}.rs")), folder.join(&name).join("mod.rs"));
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
    let Some(name) = rest.first().filter(|_| depth > 0) else { return Some(module.to_vec()) };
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
fn modules_of_one_folder_import_each_other_in_one_direction() {
    let metadata = MetadataCommand::new()
        .manifest_path(concat!(env!("CARGO_MANIFEST_DIR"), "/../../Cargo.toml"))
        .no_deps()
        .exec()
        .unwrap();
    let mut cycles = Vec::new();
    for package in metadata.workspace_packages() {
        let target = package.targets.iter().find(|it| it.is_lib() || it.is_cdylib() || it.is_bin());
        let root = target.unwrap().src_path.as_std_path();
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
