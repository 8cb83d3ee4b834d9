"""Prints the table of scripts/valkey-suite. Fails if a test has failed for an unknown reason."""

import sys
from collections import Counter, defaultdict
from fnmatch import fnmatchcase
from pathlib import Path

RESULTS = ["passed", "not offered", "failed", "skipped"]


def known_reasons() -> list[tuple[str, str, str]]:
    """Gives the pattern of a test's name, its result and the reason."""
    known, result, reason = [], "", ""
    for line in Path(__file__).with_name("valkey_reasons.txt").read_text().splitlines():
        if line.startswith(" "):
            known.append((line.strip(), result, reason))
        elif line and not line.startswith("#"):
            result, reason = line.split(": ", 1)
    return known


counts: dict[str, Counter[str]] = defaultdict(Counter)
missing: dict[str, Counter[str]] = defaultdict(Counter)
failures, known, unexplained = [], known_reasons(), 0
for line in Path(sys.argv[1]).read_text().splitlines():
    file, result, name, reason = line.split("\t")
    if result == "failed":
        matches = [it[1:] for it in known if fnmatchcase(f"{file}: {name}", it[0])]
        result, reason = matches[0] if matches else (result, f"UNEXPLAINED: {reason}")
        unexplained += not matches
    counts[file][result] += 1
    if result == "not offered":
        missing[file][reason] += 1
    elif result == "failed":
        failures.append(f"{file}: {name}\n    {reason}")

counts["all"] = sum(counts.values(), Counter())
print(f"{'':10}", *(f"{result:>12}" for result in RESULTS))
for file, count in counts.items():
    print(f"{file:10}", *(f"{count[result]:12}" for result in RESULTS))
print("\nNot offered, by the first thing that a test missed:")
for file, reasons in missing.items():
    print(f"{file}:", "; ".join(f"{reason} ({count})" for reason, count in reasons.most_common()))
print("\nFailed:", *failures or ["none"], sep="\n")
if unexplained:
    sys.exit(f"{unexplained} failures are not in valkey_reasons.txt")
