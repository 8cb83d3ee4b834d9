"""Store nodes on loopback. They can find a small memory limit, which nothing enforces."""

import json
import os
import re
import subprocess
import time
import urllib.request
from collections.abc import Callable
from pathlib import Path

Address = tuple[str, int]

START_TIMEOUT_S = 60
WITH_MEMINFO = 'mount --bind "$0" /proc/meminfo && exec "$@"'


def wait_until(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + START_TIMEOUT_S
    while not condition():
        if time.monotonic() > deadline:
            raise TimeoutError(f"waited {START_TIMEOUT_S} s until {what}")
        time.sleep(0.1)


def with_memory(folder: Path, mib: int) -> list[str]:
    """Returns the start of a command line whose program finds this much memory."""
    meminfo = folder / "meminfo"
    meminfo.write_text(f"MemTotal: {mib << 10} kB\nMemAvailable: {mib << 10} kB\n")
    return ["unshare", "--map-root-user", "--mount", "sh", "-c", WITH_MEMINFO, str(meminfo)]


class Node:
    def __init__(
        self,
        binary: str,
        folder: Path,
        mib: int | None,
        flags: list[str],
        preload: Path | None = None,
    ) -> None:
        folder.mkdir(exist_ok=True)
        environment = os.environ | ({"LD_PRELOAD": str(preload)} if preload else {})
        command = with_memory(folder, mib) if mib else []
        command += [binary, "store", "--data", str(folder / "data"), *flags]
        for flag in ("--listen", "--http", "--listen-resp"):
            command += [flag, "127.0.0.1:0"]
        output = folder / "output"
        with output.open("w") as stdout, (folder / "log").open("a") as log:
            self.process = subprocess.Popen(command, stdout=stdout, stderr=log, env=environment)
        pattern = re.compile(r"listening store-(\w+) ([\d.]+):(\d+)")

        def listens() -> bool:
            if self.process.poll() is not None:
                raise RuntimeError(f"the node has ended: {(folder / 'log').read_text()}")
            return len(pattern.findall(output.read_text())) == 3

        wait_until("the node listens", listens)
        listening = pattern.findall(output.read_text())
        self.ports: dict[str, Address] = {name: (host, int(port)) for name, host, port in listening}

    def address(self, port: str) -> str:
        return "{}:{}".format(*self.ports[port])

    def resident_mib(self) -> int:
        """The memory that the system cannot take back."""
        status = Path(f"/proc/{self.process.pid}/status").read_text()
        return int(status.split("RssAnon:")[1].split()[0]) >> 10

    def leads(self) -> bool:
        opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
        with opener.open(f"http://{self.address('http')}/metrics") as metrics:
            return b'switchboard_store_leader{shard="0"} 1' in metrics.read()

    def stop(self) -> None:
        self.process.terminate()
        self.process.wait()


def form_cluster(binary: str, nodes: list[Node]) -> str:
    """Returns an API key for values."""
    store = ["--store", nodes[0].address("grpc")]
    peers = ",".join(f"{id}={node.address('grpc')}" for id, node in enumerate(nodes, 1))
    subprocess.check_output([binary, "cluster", "init", "--shards", "1", "--peers", peers, *store])
    wait_until("a node leads", lambda: any(node.leads() for node in nodes))
    create = [binary, "key", "create", "load", "--scope", "values", "--output", "json", *store]
    return str(json.loads(subprocess.check_output(create, stderr=subprocess.DEVNULL))["secret"])
