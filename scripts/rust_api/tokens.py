"""Splits Rust source into tokens, and nests what stands in brackets."""

import functools
import re
from dataclasses import dataclass
from typing import TypeGuard


@dataclass(frozen=True)
class Group:
    """The tokens between `bracket` and its closing counterpart."""

    bracket: str
    tokens: "Tokens"


Token = str | Group
Tokens = list[Token]

CLOSING = {"(": ")", "[": "]", "{": "}"}
TOKEN = re.compile(
    r"""//[^\n]* | /\*.*?\*/
    | [bc]?r(?P<hashes>\#*)".*?"(?P=hashes) | [bc]?"(?:[^"\\]|\\.)*"
    | b?'(?:[^'\\]|\\.[^']*)' | '\w+
    | (?:r\#)?\w+ | :: | -> | => | \S""",
    re.VERBOSE | re.DOTALL,
)
# A macro can demand a doc comment, which it sees as this attribute.
DOC_COMMENT: Tokens = ["#", Group("[", ["doc", "=", '""'])]


@functools.cache
def tokenize(source: str) -> Tokens:
    open_groups: list[Tokens] = [[]]
    for match in TOKEN.finditer(source):
        text = match[0]
        if text in CLOSING:
            group = Group(text, [])
            open_groups[-1].append(group)
            open_groups.append(group.tokens)
        elif text in (")", "]", "}"):
            open_groups.pop()
        elif text.startswith("///"):
            open_groups[-1] += DOC_COMMENT
        elif not text.startswith(("//", "/*")):
            open_groups[-1].append(text)
    return open_groups[0]


def is_group(token: Token, bracket: str) -> TypeGuard[Group]:
    return isinstance(token, Group) and token.bracket == bracket


def is_name(token: Token) -> TypeGuard[str]:
    return isinstance(token, str) and token.removeprefix("r#").isidentifier()


def find(tokens: Tokens, *wanted: str) -> int:
    """The index of the first wanted token outside of `<…>`, or else the number of tokens."""
    depth = 0
    for index, token in enumerate(tokens):
        if depth == 0 and token in wanted:
            return index
        if token == "<":
            depth += 1
        elif token == ">" and depth > 0:
            depth -= 1
    return len(tokens)


def split_at_commas(tokens: Tokens) -> list[Tokens]:
    parts = []
    while tokens:
        end = find(tokens, ",")
        parts.append(tokens[:end])
        tokens = tokens[end + 1 :]
    return parts


def split_generics(tokens: Tokens) -> tuple[Tokens, Tokens]:
    """Returns the content of a leading `<…>`, and the tokens after it."""
    if tokens[:1] != ["<"]:
        return [], tokens
    end = 1 + find(tokens[1:], ">")
    return tokens[1:end], tokens[end + 1 :]


def split_path(tokens: Tokens) -> tuple[list[str], Tokens]:
    """Returns the names of a leading `a::b::c`, and the tokens after it."""
    names = []
    while tokens:
        if tokens[0] == "::" and len(tokens) > 1 and is_name(tokens[1]):
            names.append(tokens[1])
            tokens = tokens[2:]
        elif not names and is_name(tokens[0]):
            names.append(tokens[0])
            tokens = tokens[1:]
        else:
            break
    return names, tokens


def to_text(tokens: Tokens) -> str:
    words = []
    for token in tokens:
        if isinstance(token, Group):
            words.append(token.bracket + to_text(token.tokens) + CLOSING[token.bracket])
        else:
            words.append(token)
    text = " ".join(words)
    text = re.sub(r"(?<=[&<]) | (?=[,:;<>])|(?<=\w) (?=\()", "", text)
    return re.sub(r",(?=>|$)", "", text)
