"""Expands `macro_rules!`, because macros declare a part of the API."""

from dataclasses import dataclass

from .tokens import Group, Token, Tokens, find, is_group, is_name, split_path, to_text


@dataclass
class Repetition:
    """`$( body ) separator operator` in a rule."""

    body: Tokens
    separator: Tokens
    operator: Token
    # The rest of the rule.
    rest: Tokens


# A variable inside a repetition has a tuple with one value for each round.
Capture = Tokens | tuple["Capture", ...]
Captures = dict[str, Capture]


def expand(name: str, rules: Tokens, arguments: Tokens) -> Tokens:
    groups = [token.tokens for token in rules if isinstance(token, Group)]
    for pattern, template in zip(groups[::2], groups[1::2], strict=True):
        captures: Captures = {}
        if match_pattern(pattern, arguments, captures) == []:
            return fill_template(template, captures)
    raise ValueError(f"no rule of `{name}!` matches `{to_text(arguments)[:200]}`")


def parse_repetition(rule: Tokens) -> Repetition | None:
    if len(rule) < 3 or rule[0] != "$" or not is_group(rule[1], "("):
        return None
    operator = 2 if rule[2] in ("*", "+", "?") else 3
    return Repetition(rule[1].tokens, rule[2:operator], rule[operator], rule[operator + 1 :])


def list_variables(rule: Tokens) -> list[str]:
    names = []
    for index, token in enumerate(rule):
        if isinstance(token, Group):
            names += list_variables(token.tokens)
        elif index > 0 and rule[index - 1] == "$":
            names.append(token)
    return names


def match_pattern(pattern: Tokens, tokens: Tokens, captures: Captures) -> Tokens | None:
    """Returns the tokens after the match, or None if the pattern does not match."""
    while pattern:
        expected = pattern[0]
        if repetition := parse_repetition(pattern):
            tokens = match_repetition(repetition, tokens, captures)
            pattern = repetition.rest
        elif expected == "$":
            _, name, _, kind, *pattern = pattern
            length = measure_fragment(str(kind), tokens)
            if length == 0 and kind != "vis":
                return None
            captures[str(name)] = tokens[:length]
            tokens = tokens[length:]
        elif tokens and match_token(expected, tokens[0], captures):
            pattern = pattern[1:]
            tokens = tokens[1:]
        else:
            return None
    return tokens


def match_token(expected: Token, token: Token, captures: Captures) -> bool:
    if isinstance(expected, Group) and is_group(token, expected.bracket):
        return match_pattern(expected.tokens, token.tokens, captures) == []
    return expected == token


def match_repetition(repetition: Repetition, tokens: Tokens, captures: Captures) -> Tokens:
    rounds: list[Captures] = []
    while tokens and not (rounds and repetition.operator == "?"):
        separator = repetition.separator if rounds else []
        captured: Captures = {}
        rest = match_pattern(separator + repetition.body, tokens, captured)
        if rest is None:
            break
        rounds.append(captured)
        tokens = rest
    for name in list_variables(repetition.body):
        captures[name] = tuple(captured[name] for captured in rounds)
    return tokens


def measure_fragment(kind: str, tokens: Tokens) -> int:
    """The number of leading tokens that a variable of this kind takes."""
    if not tokens:
        return 0
    first = tokens[0]
    match kind:
        case "tt" | "block" | "lifetime":
            return 1
        case "ident":
            return int(is_name(first))
        case "literal":
            return int(isinstance(first, str) and (first[0].isdigit() or first[-1] in "\"'"))
        case "vis":
            return 0 if first != "pub" else 1 + is_group(tokens[1], "(")
        case "meta":
            return len(tokens)
        case "path":
            return len(tokens) - len(split_path(tokens)[1])
        case "ty":
            end = find(tokens, ",", ";", "=", "=>", "as", "where")
            return next((at for at in range(end) if is_group(tokens[at], "{")), end)
        case "expr" | "pat":
            # A comma between the parameters of a closure does not end the expression.
            start = tokens.index("|", 1) if first == "|" else 0
            ends = (at for at in range(start, len(tokens)) if tokens[at] in (",", ";", "=>"))
            return next(ends, len(tokens))
    raise ValueError(f"unsupported kind of macro variable `{kind}`: add it to {__file__}")


def fill_template(template: Tokens, captures: Captures) -> Tokens:
    filled: Tokens = []
    while template:
        token = template[0]
        if repetition := parse_repetition(template):
            filled += fill_repetition(repetition, captures)
            template = repetition.rest
        elif token == "$":
            # `$crate` is no variable, and becomes `crate`.
            value = captures.get(str(template[1]), template[1:2])
            assert isinstance(value, list)
            filled += value
            template = template[2:]
        else:
            if isinstance(token, Group):
                token = Group(token.bracket, fill_template(token.tokens, captures))
            filled.append(token)
            template = template[1:]
    return filled


def fill_repetition(repetition: Repetition, captures: Captures) -> Tokens:
    names = list_variables(repetition.body)
    repeated = {name: value for name in names if isinstance(value := captures.get(name), tuple)}
    filled: Tokens = []
    for index, values in enumerate(zip(*repeated.values(), strict=True)):
        if index > 0:
            filled += repetition.separator
        captures_of_round = captures | dict(zip(repeated, values, strict=True))
        filled += fill_template(repetition.body, captures_of_round)
    return filled
