"""Describes the public items of a workspace in a form that can be compared between releases.

A signature names each type by a public path, so it does not depend on private modules, on imports
or on aliases. The names of parameters and of lifetimes are left out.
"""

import re
from dataclasses import dataclass, field

from .items import Item, parse_items, parse_parts
from .modules import NAMESPACE_OF_KIND, Definition, Module, Target, Workspace
from .tokens import (
    Group,
    Tokens,
    find,
    is_name,
    split_at_commas,
    split_generics,
    split_path,
    to_text,
)

KEYWORDS = ("as", "const", "dyn", "fn", "for", "impl", "mut", "self", "where")
PRELUDE_MODULES = re.compile(
    r"^std::(boxed|convert|default|future|marker|option|result|string|vec)::"
)
# What a derive implements beside the trait of its name.
DERIVED_TRAITS = {
    "Error": ["Display"],
    "Message": ["Debug", "Default"],
    "Oneof": ["Debug"],
    "Enumeration": ["Default"],
}


@dataclass
class Export:
    target: Target
    is_hidden: bool


@dataclass
class Description:
    signature: str
    # The signatures of fields, variants, methods and implemented traits, by their names.
    members: dict[str, str] = field(default_factory=dict)
    hidden_members: set[str] = field(default_factory=set)
    # The members that a program must list to build, match or implement the item. None if a program
    # cannot list them all.
    required_members: set[str] | None = None

    def add(self, name: str, signature: str, is_hidden: bool) -> None:
        self.members[name] = signature
        if is_hidden:
            self.hidden_members.add(name)


class Api:
    """The public items of some libraries.

    If a `successor` is given, types get the names that they have there. So a renamed type equals
    its former self, as long as its old path still leads to it.
    """

    def __init__(
        self, workspace: Workspace, libraries: list[str], successor: "Api | None" = None
    ) -> None:
        self.workspace = workspace
        self.successor = successor
        # By path and namespace.
        self.exports: dict[tuple[str, str], Export] = {}
        for library in libraries:
            if library in workspace.folders:
                self.add_exports(library, workspace.load_crate(library), is_hidden=False)
        self.names: dict[Definition, str] = {}
        for key in sorted(self.exports, key=lambda key: (key[0].count("::"), key)):
            target = self.exports[key].target
            if isinstance(target, Definition) and target not in self.names:
                self.names[target] = successor.find_name(key) if successor else key[0]
        self.unexported_names: set[str] = set()
        self.descriptions: dict[Definition, Description] = {}
        self.impls: dict[Definition, list[Definition]] = {}
        for impl in workspace.impls:
            if owner := self.find_owner(impl):
                self.impls.setdefault(owner, []).append(impl)

    def add_exports(self, prefix: str, module: Module, is_hidden: bool) -> None:
        for name, target, is_name_hidden in self.workspace.list_exports(module):
            path = f"{prefix}::{name}"
            export = Export(self.follow_aliases(target), is_hidden or is_name_hidden)
            kind = target.item.kind if isinstance(target, Definition) else "type"
            known = self.exports.setdefault((path, NAMESPACE_OF_KIND[kind]), export)
            known.is_hidden &= export.is_hidden
            if isinstance(target, Definition) and kind == "mod":
                self.add_exports(path, target.module, export.is_hidden)

    def find_name(self, key: tuple[str, str]) -> str:
        export = self.exports.get(key)
        if export and isinstance(export.target, Definition):
            return self.names[export.target]
        return key[0]

    def name_target(self, target: Target) -> str:
        if isinstance(target, Definition):
            if target in self.names:
                return self.names[target]
            self.unexported_names.add(target.item.name)
            return target.item.name
        name = name_foreign(target)
        return self.successor.find_name((name, "type")) if self.successor else name

    def has_unexported_name(self, text: str) -> bool:
        """No program can use an `impl` that names a type or trait which no library exports."""
        return not self.unexported_names.isdisjoint(re.findall(r"[\w:]+", text))

    def follow_aliases(self, target: Target) -> Target:
        """Follows an alias that only renames a type, such as `type Old<T> = New<T>`."""
        if isinstance(target, list) or target.item.kind != "type":
            return target
        parameters, rest = split_generics(target.item.head[1:])
        path, rest = split_path(rest[1:])
        if not path or split_generics(rest) != (parameters, []):
            return target
        renamed = self.workspace.resolve(target.module, path)
        return self.follow_aliases(renamed) if isinstance(renamed, Definition) else target

    def find_owner(self, impl: Definition) -> Definition | None:
        """The public type that an `impl` is for, or else the first that its trait names."""
        _, trait, self_type, _ = split_impl(impl.item)
        tokens = self_type + trait
        while tokens:
            path, rest = split_path(tokens)
            target = self.workspace.resolve(impl.module, path) if path else None
            owner = self.follow_aliases(target) if target else None
            if isinstance(owner, Definition):
                return owner if owner in self.names else None
            tokens = rest if path else tokens[1:]
        return None

    def normalize(self, tokens: Tokens, module: Module, variables: dict[str, Tokens]) -> Tokens:
        """`variables` has the meanings of `Self`, and of the parameters of an alias."""
        normal: Tokens = []
        while tokens:
            token = tokens[0]
            if token not in KEYWORDS and (is_name(token) or token == "::"):
                path, tokens = split_path(tokens)
                if not path:
                    tokens = tokens[1:]
                    continue
                generics, tokens = split_generics(tokens)
                arguments = self.normalize_list(generics, module, variables)
                normal += self.normalize_path(path, arguments, module, variables)
                continue
            if isinstance(token, Group):
                normal.append(Group(token.bracket, self.normalize(token.tokens, module, variables)))
            elif not token.startswith("'") or token == "'static":
                normal.append(token)
            tokens = tokens[1:]
        return normal

    def normalize_list(
        self, tokens: Tokens, module: Module, variables: dict[str, Tokens]
    ) -> list[Tokens]:
        entries = [self.normalize(entry, module, variables) for entry in split_at_commas(tokens)]
        # A lifetime leaves an empty entry.
        return [entry for entry in entries if entry]

    def normalize_path(
        self, path: list[str], arguments: list[Tokens], module: Module, variables: dict[str, Tokens]
    ) -> Tokens:
        if len(path) == 1 and path[0] in variables:
            return variables[path[0]]
        if value := self.name_value(module, path):
            return [value]
        # A type without a definition comes from the macro of another crate.
        target = self.follow_aliases(self.workspace.resolve(module, path) or path[-1:])
        if isinstance(target, Definition) and target.item.kind == "type":
            return self.expand_alias(target, arguments)
        return [self.name_target(target), *enclose(arguments)]

    def name_value(self, module: Module, path: list[str]) -> str | None:
        """Names a constant, such as the length of an array. A plain number stands for itself."""
        target = self.workspace.resolve(module, path, "value")
        if isinstance(target, Definition) and target.item.kind == "const":
            *_, before, value = target.item.head
            return str(value) if before == "=" and str(value).isdigit() else target.item.name
        return None

    def expand_alias(self, alias: Definition, arguments: list[Tokens]) -> Tokens:
        generics, rest = split_generics(alias.item.head[1:])
        parameters = [entry for entry in split_at_commas(generics) if is_name(entry[0])]
        variables = {}
        for index, parameter in enumerate(parameters):
            default = self.normalize(parameter[find(parameter, "=") + 1 :], alias.module, {})
            variables[str(parameter[0])] = arguments[index] if index < len(arguments) else default
        return self.normalize(rest[1:], alias.module, variables)

    def describe(self, target: Target) -> Description:
        if isinstance(target, list):
            return Description(self.name_target(target))
        if target not in self.descriptions:
            self.descriptions[target] = self.describe_definition(target)
        return self.descriptions[target]

    def describe_definition(self, target: Definition) -> Description:
        item = target.item
        if item.kind in ("mod", "fn", "const", "static", "type"):
            return Description(self.format_item(item, target.module, {}))
        generics, rest = split_generics(item.head[1:])
        parameters = enclose(self.normalize_list(generics, target.module, {}))
        description = Description(to_text([item.kind, *parameters]))
        if item.kind == "trait":
            self.add_trait_members(description, target, rest)
        else:
            self.add_parts(description, target, rest)
        for [derives] in item.find_attributes("derive"):
            assert isinstance(derives, Group)
            for *_, derive in split_at_commas(derives.tokens):
                for trait in [derive, *DERIVED_TRAITS.get(str(derive), [])]:
                    description.add(f"impl {trait}", "", is_hidden=False)
        for impl in self.impls.get(target, []):
            self.add_impl(description, impl, self.names[target])
        return description

    def add_trait_members(
        self, description: Description, trait: Definition, bounds: Tokens
    ) -> None:
        description.signature += to_text(self.normalize(bounds, trait.module, {}))
        description.required_members = set()
        for member in parse_items(trait.item.body or []):
            signature = self.format_item(member, trait.module, {})
            description.add(member.name, signature, member.is_hidden)
            if member.body is None and find(member.head, "=") == len(member.head):
                description.required_members.add(member.name)

    def add_parts(self, description: Description, owner: Definition, rest: Tokens) -> None:
        """Adds the fields of a struct, or the variants of an enum."""
        item = owner.item
        variables: dict[str, Tokens] = {"Self": [self.names[owner]]}
        is_open = bool(item.find_attributes("non_exhaustive"))
        if item.kind == "enum":
            for variant in parse_parts(item.body or []):
                self.add_variant(description, variant, owner.module, variables)
                self.add_conversion(description, variant, owner.module)
            names = {variant.name for variant in parse_parts(item.body or [])}
            description.required_members = None if is_open else names
            return
        fields = list_fields(rest[:1] if item.body is None else [Group("{", item.body)])
        for name, (part, field_type) in fields.items():
            if part.is_public:
                signature = to_text(self.normalize(field_type, owner.module, variables))
                description.add(f"field {name}", signature, part.is_hidden)
            is_open |= not part.is_public
        description.required_members = None if is_open else set(description.members)

    def add_variant(
        self, description: Description, variant: Item, module: Module, variables: dict[str, Tokens]
    ) -> None:
        fields = {
            name: to_text(self.normalize(field_type, module, variables))
            for name, (_, field_type) in list_fields(variant.head[1:2]).items()
        }
        if variant.find_attributes("non_exhaustive"):
            description.add(variant.name, "{..}", variant.is_hidden)
            for name, field_type in fields.items():
                description.add(f"{variant.name}.{name}", field_type, variant.is_hidden)
        else:
            listed = ", ".join(f"{name}: {fields[name]}" for name in sorted(fields))
            description.add(variant.name, f"{{{listed}}}", variant.is_hidden)

    def add_conversion(self, description: Description, variant: Item, module: Module) -> None:
        """Adds what `#[from]` of thiserror implements."""
        for part, field_type in list_fields(variant.head[1:2]).values():
            if part.find_attributes("from"):
                source = to_text(self.normalize(field_type, module, {}))
                is_hidden = variant.is_hidden or self.has_unexported_name(source)
                description.add(f"impl From<{source}>", "", is_hidden)

    def add_impl(self, description: Description, impl: Definition, owner: str) -> None:
        module = impl.module
        generics, trait, self_type, bounds = split_impl(impl.item)
        self_type = self.normalize(self_type, module, {})
        variables = {"Self": self_type}
        parameters = enclose(self.normalize_list(generics, module, variables))
        conditions = to_text(parameters + self.normalize(bounds, module, variables))
        members = parse_items(impl.item.body or [])
        if not trait:
            prefix = f"impl{conditions} " if conditions else ""
            for member in members:
                if member.is_public:
                    signature = prefix + self.format_item(member, module, variables)
                    description.add(member.name, signature, member.is_hidden or impl.item.is_hidden)
            return
        target = self.workspace.resolve(module, split_path(trait)[0])
        name = "impl " + to_text(self.normalize(trait, module, variables))
        if isinstance(target, list):
            # A derive names its trait without a path.
            name = re.sub(r"^impl (\w+::)+", "impl ", name)
        if self_type[0] != owner:
            name += " for " + to_text(self_type)
        if self.has_unexported_name(name):
            return
        is_hidden = impl.item.is_hidden or (
            isinstance(target, Definition) and target.item.is_hidden
        )
        description.add(name, "", is_hidden)
        for member in members:
            if member.kind == "type":
                signature = self.format_item(member, module, variables)
                description.add(f"{name}::{member.name}", signature, is_hidden)

    def format_item(self, item: Item, module: Module, variables: dict[str, Tokens]) -> str:
        generics, rest = split_generics(item.head[1:])
        parameters = enclose(self.normalize_list(generics, module, variables))
        if item.kind in ("const", "static"):
            rest = rest[: find(rest, "=")]
        elif item.kind == "fn":
            assert isinstance(rest[0], Group)
            rest = [Group("(", list_parameter_types(rest[0].tokens)), *rest[1:]]
        rest = self.normalize(rest, module, variables)
        return to_text([*item.qualifiers, item.kind, *parameters, *rest])


def split_impl(impl: Item) -> tuple[Tokens, Tokens, Tokens, Tokens]:
    """Returns the generic parameters, the trait if any, the type and the `where` clause."""
    generics, rest = split_generics(impl.head)
    end = find(rest, "where")
    middle = find(rest[:end], "for")
    if middle == end:
        return generics, [], rest[:end], rest[end:]
    return generics, rest[:middle], rest[middle + 1 : end], rest[end:]


def list_fields(tokens: Tokens) -> dict[str, tuple[Item, Tokens]]:
    """Each field with its type, by name or by position. `tokens` are `{…}`, `(…)` or neither."""
    match tokens:
        case [Group("{", body)]:
            return {part.name: (part, part.head[2:]) for part in parse_parts(body)}
        case [Group("(", body)]:
            return {str(index): (part, part.head) for index, part in enumerate(parse_parts(body))}
    return {}


def list_parameter_types(parameters: Tokens) -> Tokens:
    types: Tokens = []
    for parameter in parse_parts(parameters):
        colon = find(parameter.head, ":")
        if colon < len(parameter.head):
            types += parameter.head[colon + 1 :]
        else:
            # `mut self` is the same as `self` to a caller.
            types += parameter.head if parameter.head[0] == "&" else ["self"]
        types.append(",")
    return types


def enclose(arguments: list[Tokens]) -> Tokens:
    if not arguments:
        return []
    return ["<", *(token for argument in arguments for token in [*argument, ","]), ">"]


def name_foreign(path: list[str]) -> str:
    """Gives the same name to the paths under which a type of another crate is known."""
    name = "::".join(path)
    name = re.sub(r"^prost::(?=alloc|bytes)", "", name)
    name = re.sub(r"^(core|alloc)::", "std::", name)
    return PRELUDE_MODULES.sub("", name)
