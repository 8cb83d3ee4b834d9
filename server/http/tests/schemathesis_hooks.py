"""Tells schemathesis, in `scripts/openapi`, that limits count bytes.

The description of the API says so in words, but `maxLength` can only count characters.
"""

import re
from urllib.parse import unquote

import schemathesis
from schemathesis.openapi.checks import RejectedPositiveData

TOO_LONG = re.compile(r"has (?P<bytes>\d+) bytes: must have \d+ to (?P<limit>\d+)")


def list_texts(value):
    if isinstance(value, str):
        return [value]
    if isinstance(value, dict):
        return list_texts(list(value.values()))
    if isinstance(value, list):
        return [text for item in value for text in list_texts(item)]
    return []


def exceeds_limit_only_in_bytes(case, response):
    refusal = TOO_LONG.search(response.text)
    if refusal is None:
        return False
    in_path = [unquote(text) for text in list_texts(case.path_parameters)]
    return any(
        len(text) <= int(refusal["limit"]) < len(text.encode()) == int(refusal["bytes"])
        for text in in_path + list_texts([case.query, case.body])
    )


@schemathesis.hook
def filter_failure(context, failure, case, response):
    is_refusal = isinstance(failure, RejectedPositiveData)
    return not (is_refusal and exceeds_limit_only_in_bytes(case, response))
