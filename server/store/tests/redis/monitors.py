"""Checks the figures that `redis-cli --stat` and redis_exporter show."""

import re
import subprocess
import time

from browser import Site
from resp import Connection, expect

# No application uses this database.
DATABASE = 9


class Monitors:
    def __init__(self, address: str, exporter: Site | None) -> None:
        self.address, self.exporter = address, exporter
        self.redis, self.count = Connection(address), 0
        self.redis.ask("SELECT", DATABASE)

    def add_keys(self) -> None:
        """Adds three keys, one of which expires."""
        self.count += 1
        self.redis.pipeline(
            ["SET", f"string:{self.count}", "x", "EX", 3600],
            ["HSET", f"hash:{self.count}", "a", 1, "b", 2],
            ["SADD", f"set:{self.count}", "a", "b"],
        )

    def read_stat(self) -> dict[str, float]:
        stat = ["stdbuf", "-oL", "redis-cli", "-u", f"redis://{self.address}", "--stat"]
        with subprocess.Popen(stat, stdout=subprocess.PIPE, text=True) as process:
            assert process.stdout
            line = [process.stdout.readline() for _ in range(3)][-1]
            process.kill()
        found = re.fullmatch(r"(\d+) +([\d.]+)[BKMG] +(\d+) +(\d+) +(\d+) \(\+0\) +(\d+)\s*", line)
        assert found, f"redis-cli --stat printed {line!r}"
        names = ["keys", "memory", "clients", "blocked", "requests", "connections"]
        return dict(zip(names, map(float, found.groups()), strict=True))

    def scrape(self, exporter: Site) -> dict[str, float]:
        lines = re.findall(r"(?m)^redis_(.*) (\S+)$", exporter.get("/metrics")[1])
        metrics = {name: float(value) for name, value in lines}
        expected = {
            "up": 1,
            'exporter_last_scrape_error{err=""}': 0,
            f'db_keys{{db="db{DATABASE}"}}': 3 * self.count,
            f'db_keys_expiring{{db="db{DATABASE}"}}': self.count,
        }
        expect({name: metrics.get(name) for name in expected}, expected, "redis_exporter")
        assert metrics["memory_used_bytes"] > 0
        return metrics

    def visit(self) -> None:
        self.add_keys()
        # The memory is that of one node. A follower applies the first writes after their replies.
        deadline = time.monotonic() + 60
        stat = self.read_stat()
        while stat["memory"] == 0 and time.monotonic() < deadline:
            stat = self.read_stat()
        assert stat["keys"] >= 3 * self.count and stat["memory"] > 0, f"redis-cli --stat: {stat}"
        if self.exporter:
            self.scrape(self.exporter)

    def check_at_rest(self) -> None:
        """While the applications rest, the figures must follow what this client does."""
        self.redis.ask("FLUSHALL")
        self.count = 0
        before = self.read_stat(), self.exporter and self.scrape(self.exporter)
        clients = [Connection(self.address) for _ in range(100)]
        for client in clients:
            client.pipeline(*[["PING"]] * 10)
        self.add_keys()
        after = self.read_stat(), self.exporter and self.scrape(self.exporter)
        expect((before[0]["keys"], after[0]["keys"]), (0, 3), "keys of redis-cli --stat")
        growth = [
            {"clients": 100, "connections": 100, "requests": 1000},
            {
                "connected_clients": 100,
                "connections_received_total": 100,
                "commands_processed_total": 1000,
            },
        ]
        for old, new, expected in zip(before, after, growth, strict=True):
            for name in expected if old and new else []:
                # The monitors' own connections and commands count too.
                grown = new[name] - old[name]
                assert 0.9 <= grown / expected[name] <= 1.1, f"{name} grew by {grown}"
