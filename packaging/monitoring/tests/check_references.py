"""Checks that the metrics, labels and headings named by rules and dashboard exist.

`scripts/monitoring` runs it in the repository's root. The arguments are files with the output of
`/metrics`.
"""

import json
import re
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import yaml

FOLDER = Path("packaging/monitoring")
# Labels that Prometheus adds to everything that it scrapes.
TARGET_LABELS = {"job", "instance", "role"}
# Metrics of Prometheus and of the node exporter, with their labels.
FOREIGN_METRICS = {
    "up": [],
    "ALERTS": ["alertname", "alertstate"],
    "node_filesystem_avail_bytes": ["mountpoint"],
    "node_filesystem_size_bytes": ["mountpoint"],
}
# Label values that appear only after faults that the script does not cause.
FAULT_VALUES = {
    "code": {"DataLoss", "PROTOCOL", "TOO_MANY_CONNECTIONS", "403"},
    "alarm": {"backup"},
}
KEYWORDS = {"and", "or", "unless", "offset", "group_left"}

MATCHER = re.compile(r'(\w+)\s*(?:=~|!~|!=|=)\s*"([^"]*)"')
GROUPING = re.compile(r"\b(?:by|without|on|ignoring) \(([^)]*)\)")
# A name that is not a function, with its matchers.
SELECTOR = re.compile(r"\b([A-Za-z_]\w*)\b(?!\s*\()(\{[^}]*\})?")
TEMPLATE_LABEL = re.compile(r"\{\{\s*(?:\$labels\.)?(\w+)\s*\}\}")

# The values of each label of each metric.
Metrics = dict[str, dict[str, set[str]]]


def read_metrics(files: list[str]) -> Metrics:
    metrics: Metrics = {
        name: {label: set() for label in labels} for name, labels in FOREIGN_METRICS.items()
    }
    for file in files:
        for name, rest in re.findall(r"^(\w+)(.*)", Path(file).read_text(), re.MULTILINE):
            labels = metrics.setdefault(name, {})
            for label, value in MATCHER.findall(rest):
                labels.setdefault(label, set()).add(value)
    return metrics


def check_query(query: str, template: str, metrics: Metrics) -> Iterator[str]:
    """Checks the names in a query, and the labels in its summary or legend."""
    available = set(TARGET_LABELS)
    for name, matchers in SELECTOR.findall(GROUPING.sub("()", query)):
        if name in KEYWORDS:
            continue
        if name not in metrics:
            yield f"no process has the metric {name}"
            continue
        labels = metrics[name]
        available.update(labels)
        for label, values in MATCHER.findall(matchers):
            if label not in labels.keys() | TARGET_LABELS:
                yield f"{name} has no label {label}"
            elif labels.get(label):
                known = labels[label] | FAULT_VALUES.get(label, set())
                for value in set(values.split("|")) - known:
                    yield f'{name} has no series with {label}="{value}"'
    grouped = re.findall(r"\w+", " ".join(GROUPING.findall(query)))
    for label in set(grouped + TEMPLATE_LABEL.findall(template)) - available:
        yield f"no metric has the label {label} in: {query}"


def check_link(link: str) -> Iterator[str]:
    page, _, anchor = link.partition("#")
    headings = re.findall(r"^#+ (.*)", Path(page).read_text(encoding="utf-8"), re.MULTILINE)
    if anchor not in (re.sub(r"[^\w -]", "", text.lower()).replace(" ", "-") for text in headings):
        yield f"{page} has no heading #{anchor}"


def check_rules(metrics: Metrics) -> Iterator[str]:
    tests = (FOLDER / "tests/alerts.yml").read_text()
    for group in yaml.safe_load((FOLDER / "alerts.yml").read_bytes())["groups"]:
        for rule in group["rules"]:
            yield from check_query(rule["expr"], rule["annotations"]["summary"], metrics)
            yield from check_link(rule["annotations"]["runbook_url"])
            if f'alertname="{rule["alert"]}"' not in tests:
                yield f"{rule['alert']} has no test"


def check_dashboard(metrics: Metrics) -> Iterator[str]:
    rules = []
    parts = json.loads((FOLDER / "dashboard.json").read_bytes())["panels"]
    # A closed row contains its panels.
    for panel in [panel for part in parts for panel in part.get("panels", [part])]:
        for target in panel["targets"]:
            query = target["expr"].replace("$__rate_interval", "1m")
            yield from check_query(query, target["legendFormat"], metrics)
            rules.append({"record": f"panel_{panel['id']}_{target['refId']}", "expr": query})
    # Without a server, promtool parses queries only as part of rules.
    text = yaml.safe_dump({"groups": [{"name": "dashboard", "rules": rules}]})
    if subprocess.run(["promtool", "check", "rules", "/dev/stdin"], input=text.encode()).returncode:
        yield "a query of the dashboard is invalid"


if __name__ == "__main__":
    scraped = read_metrics(sys.argv[1:])
    problems = [*check_rules(scraped), *check_dashboard(scraped)]
    if problems:
        sys.exit("\n".join(problems))
