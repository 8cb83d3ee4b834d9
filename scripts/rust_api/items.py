"""Splits tokens into declarations: items, fields and variants."""

from dataclasses import dataclass

from .tokens import Group, Tokens, is_group, split_at_commas, split_path, to_text

KINDS = ("mod", "use", "struct", "enum", "union", "trait", "type", "impl", "fn", "const", "static")
# The value of such an item may have braces.
ENDS_WITH_SEMICOLON = ("use", "type", "const", "static")
# The API is that on Linux, with all features.
TRUE_CONDITIONS = ("unix", 'target_os = "linux"', 'target_arch = "x86_64"', 'target_env = "gnu"')


@dataclass(eq=False)
class Item:
    attributes: list[Tokens]
    is_public: bool
    # One of KINDS, "macro_rules", "macro call", or "part" for a field or variant.
    kind: str
    # What follows the keyword, without the body and the semicolon.
    head: Tokens
    body: Tokens | None = None
    # `async`, `const` and `unsafe`.
    qualifiers: tuple[str, ...] = ()

    @property
    def name(self) -> str:
        return str(self.head[0])

    @property
    def is_hidden(self) -> bool:
        return ["doc", Group("(", ["hidden"])] in self.attributes

    def find_attributes(self, name: str) -> list[Tokens]:
        """What follows the name, for each attribute of that name."""
        return [attribute[1:] for attribute in self.attributes if attribute[0] == name]

    def is_compiled(self) -> bool:
        return all(holds(["all", *condition]) for condition in self.find_attributes("cfg"))


def holds(condition: Tokens) -> bool:
    """Evaluates the condition of a `cfg`."""
    match condition:
        case [operator, Group(_, operands)]:
            results = [holds(operand) for operand in split_at_commas(operands)]
            if operator == "not":
                return not results[0]
            return all(results) if operator == "all" else any(results)
    return condition[0] == "feature" or to_text(condition) in TRUE_CONDITIONS


def parse_prefix(tokens: Tokens, at: int) -> tuple[list[Tokens], bool, int]:
    """Returns the attributes at this index, whether `pub` follows, and the index after both."""
    attributes: list[Tokens] = []
    while True:
        match tokens[at : at + 3]:
            case ["#", "!", Group()]:
                at += 3
            case ["#", Group(_, ["cfg_attr", Group(_, arguments)]), *_]:
                condition, *conditional = split_at_commas(arguments)
                if holds(condition):
                    attributes += conditional
                at += 2
            case ["#", Group(_, attribute), *_]:
                attributes.append(attribute)
                at += 2
            case ["pub", Group("(", ["crate" | "super" | "self" | "in", *_]), *_]:
                return attributes, False, at + 2
            case ["pub", *_]:
                return attributes, True, at + 1
            case _:
                return attributes, False, at


def parse_parts(tokens: Tokens) -> list[Item]:
    """Parses the fields of a struct, or the variants of an enum."""
    parts = []
    for declaration in split_at_commas(tokens):
        attributes, is_public, at = parse_prefix(declaration, 0)
        parts.append(Item(attributes, is_public, "part", declaration[at:]))
    return [part for part in parts if part.is_compiled()]


def parse_items(tokens: Tokens) -> list[Item]:
    items: list[Item] = []
    at = 0
    while True:
        attributes, is_public, start = parse_prefix(tokens, at)
        if start == len(tokens):
            return [item for item in items if item.is_compiled()]
        at = find_end(tokens, start) + 1
        if item := parse_item(attributes, is_public, tokens[start:at]):
            items.append(item)


def find_end(tokens: Tokens, start: int) -> int:
    """The index of the last token of the item at `start`."""
    if tokens[start] in ENDS_WITH_SEMICOLON and "fn" not in tokens[start : start + 3]:
        return tokens.index(";", start)
    for at in range(start, len(tokens)):
        if tokens[at] == ";" or is_group(tokens[at], "{"):
            return at
    return len(tokens) - 1


def parse_item(attributes: list[Tokens], is_public: bool, tokens: Tokens) -> Item | None:
    path, rest = split_path(tokens)
    match rest:
        case ["!", name, Group(_, rules), *_] if path == ["macro_rules"]:
            return Item(attributes, False, "macro_rules", [name], rules)
        case ["!", Group(_, arguments), *_]:
            return Item(attributes, False, "macro call", [path[-1]], arguments)
    if "fn" in tokens[:3]:
        at = tokens.index("fn")
    elif tokens[0] == "unsafe":
        at = 1
    else:
        at = 0
    if tokens[at] not in KINDS:
        return None
    last = tokens[-1]
    body = last.tokens if isinstance(last, Group) else None
    qualifiers = tuple(map(str, tokens[:at]))
    return Item(attributes, is_public, str(tokens[at]), tokens[at + 1 : -1], body, qualifiers)
