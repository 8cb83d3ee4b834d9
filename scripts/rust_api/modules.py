"""Loads the modules of a workspace, and finds what a path means in one of them."""

import posixpath
import re
from collections.abc import Iterator
from dataclasses import dataclass, field

from . import macros
from .items import Item, parse_items
from .tokens import Group, Tokens, split_at_commas, split_path, tokenize

# A module and a function may have the same name.
NAMESPACE_OF_KIND = {
    **dict.fromkeys(["mod", "struct", "enum", "union", "trait", "type"], "type"),
    **dict.fromkeys(["fn", "const", "static"], "value"),
}


@dataclass(eq=False)
class Definition:
    item: Item
    # The module in which the names in the item are resolved. For a module, that module itself.
    module: "Module"


@dataclass
class Import:
    item: Item
    path: list[str]
    # "*" for all names.
    name: str


@dataclass(eq=False)
class Module:
    parent: "Module | None"
    path: list[str]
    # The folder with the files of the child modules.
    folder: str
    # By namespace and name.
    definitions: dict[tuple[str, str], Definition] = field(default_factory=dict)
    imports: dict[str, list[Import]] = field(default_factory=dict)
    # True if a build script writes the items, as for the protocol in release 0.1.0.
    is_generated: bool = False

    @property
    def root(self) -> "Module":
        return self.parent.root if self.parent else self


# What a path means: an item of the workspace, or else the full path of an item without source.
Target = Definition | list[str]


def parse_imports(item: Item, prefix: list[str], tree: Tokens) -> Iterator[Import]:
    names, rest = split_path(tree)
    path = prefix if names == ["self"] and prefix else prefix + names
    match rest:
        case [*_, Group(_, branches)]:
            for branch in split_at_commas(branches):
                yield from parse_imports(item, path, branch)
        case [*_, str(name)]:
            yield Import(item, path, name)
        case _:
            yield Import(item, path, path[-1])


class CrateLoader:
    """Reads the files of one crate."""

    def __init__(self, files: dict[str, str], name: str, folder: str) -> None:
        self.files = files
        self.impls: list[Definition] = []
        self.macros: dict[str, Tokens] = {}
        self.macro_calls: list[tuple[Module, Item]] = []
        self.root = Module(None, [name], folder)
        self.add_file(self.root, f"{folder}/lib.rs")
        # A call may come before the definition of its macro. An expansion can append more calls.
        for module, call in self.macro_calls:
            self.add_items(module, self.expand(call), module.folder)
        for impl in self.impls:
            impl.item.body = self.expand_members(impl.item.body or [])

    def expand(self, call: Item) -> Tokens:
        """The macros of other crates, such as `thread_local!`, expand to nothing."""
        if call.name not in self.macros:
            return []
        return macros.expand(call.name, self.macros[call.name], call.body or [])

    def expand_members(self, body: Tokens) -> Tokens:
        calls = [member for member in parse_items(body) if member.kind == "macro call"]
        return body + [token for call in calls for token in self.expand(call)]

    def add_file(self, module: Module, path: str) -> None:
        path = posixpath.normpath(path)
        self.add_items(module, tokenize(self.files[path]), posixpath.dirname(path))

    def add_items(self, module: Module, tokens: Tokens, file_folder: str) -> None:
        for item in parse_items(tokens):
            body = item.body or []
            if item.kind == "use":
                for entry in parse_imports(item, [], item.head):
                    module.imports.setdefault(entry.name, []).append(entry)
            elif item.kind == "impl":
                self.impls.append(Definition(item, module))
            elif item.kind == "macro_rules":
                self.macros[item.name] = body
            elif item.kind == "macro call" and item.name == "include":
                self.add_file(module, file_folder + "/" + str(body[0]).strip('"'))
            elif item.kind == "macro call" and item.name == "include_proto":
                module.is_generated = True
            elif item.kind == "macro call":
                self.macro_calls.append((module, item))
            elif item.kind == "mod":
                self.add_module(module, item, file_folder)
            else:
                key = (NAMESPACE_OF_KIND[item.kind], item.name)
                module.definitions[key] = Definition(item, module)

    def add_module(self, parent: Module, item: Item, file_folder: str) -> None:
        module = Module(parent, [*parent.path, item.name], f"{parent.folder}/{item.name}")
        parent.definitions["type", item.name] = Definition(item, module)
        if item.body is not None:
            self.add_items(module, item.body, file_folder)
        elif paths := item.find_attributes("path"):
            self.add_file(module, file_folder + "/" + str(paths[0][1]).strip('"'))
        elif f"{module.folder}.rs" in self.files:
            self.add_file(module, f"{module.folder}.rs")
        else:
            self.add_file(module, f"{module.folder}/mod.rs")


class Workspace:
    """The crates in `files`, which maps paths to texts. A crate is read when it is first named."""

    def __init__(self, files: dict[str, str]) -> None:
        self.files = files
        self.impls: list[Definition] = []
        self.roots: dict[str, Module] = {}
        self.folders: dict[str, str] = {}
        for path, text in files.items():
            name = re.search(r'^name = "(.+)"', text, re.M) if path.endswith(".toml") else None
            if name:
                self.folders[name[1].replace("-", "_")] = posixpath.dirname(path) + "/src"
        # The look-ups in progress. Modules may import all names of each other.
        self.pending: set[tuple[Module, str, str]] = set()

    def load_crate(self, name: str) -> Module:
        if name not in self.roots:
            crate = CrateLoader(self.files, name, self.folders[name])
            self.roots[name] = crate.root
            self.impls += crate.impls
        return self.roots[name]

    def resolve(self, module: Module, path: list[str], namespace: str = "type") -> Target | None:
        """Returns None if the path leads into the workspace, but to no item of this namespace."""
        target: Target | None = None
        for index, name in enumerate(path):
            rest = path[index + 1 :]
            target = self.look_up(module, name, "type" if rest else namespace)
            if target is None and index == 0:
                target = wrap(self.load_crate(name)) if name in self.folders else [name]
            if target is None or not rest:
                break
            if isinstance(target, list):
                return target + rest
            if target.item.kind != "mod":
                return None
            module = target.module
        return target

    def look_up(self, module: Module, name: str, namespace: str) -> Target | None:
        if name in ("self", "super", "crate"):
            return wrap({"self": module, "super": module.parent}.get(name) or module.root)
        if (namespace, name) in module.definitions:
            return module.definitions[namespace, name]
        if module.is_generated:
            return [*module.path, name]
        key = (module, name, namespace)
        if key in self.pending:
            return None
        self.pending.add(key)
        target = self.look_up_import(module, name, namespace)
        self.pending.remove(key)
        return target

    def look_up_import(self, module: Module, name: str, namespace: str) -> Target | None:
        for entry in module.imports.get(name, []):
            if target := self.resolve(module, entry.path, namespace):
                return target
        for entry in module.imports.get("*", []):
            source = self.resolve_module(module, entry.path)
            if source and (target := self.look_up(source, name, namespace)):
                return target
        return None

    def resolve_module(self, module: Module, path: list[str]) -> Module | None:
        target = self.resolve(module, path)
        if isinstance(target, Definition) and target.item.kind == "mod":
            return target.module
        return None

    def list_exports(self, module: Module) -> Iterator[tuple[str, Target, bool]]:
        """Yields each public name of the module, its meaning, and whether it is hidden."""
        for (_, name), definition in module.definitions.items():
            if definition.item.is_public:
                yield name, definition, definition.item.is_hidden
        for entries in module.imports.values():
            for entry in entries:
                if entry.item.is_public:
                    for name, target, is_hidden in self.list_imported(module, entry):
                        yield name, target, is_hidden or entry.item.is_hidden

    def list_imported(self, module: Module, entry: Import) -> Iterator[tuple[str, Target, bool]]:
        if entry.name != "*":
            for namespace in ("type", "value"):
                if target := self.resolve(module, entry.path, namespace):
                    is_hidden = isinstance(target, Definition) and target.item.is_hidden
                    yield entry.name, target, is_hidden
        elif source := self.resolve_module(module, entry.path):
            yield from self.list_exports(source)


def wrap(module: Module) -> Definition:
    """A definition for a module that has no name at this place, such as `super`."""
    return Definition(Item([], True, "mod", []), module)
