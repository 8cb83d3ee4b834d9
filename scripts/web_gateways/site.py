"""The processes of a web site: store nodes, and workers that run an example gateway."""

# mypy: disable-error-code="import-not-found"
import asyncio
import base64
import functools
import json
import os
import shutil
import subprocess
import sys
import tempfile
import time
import urllib.error
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import jwt
from client_load.nodes import Node, form_cluster

BINARY = Path(os.environ.get("BINARY", "target/debug/switchboard")).resolve()
LOGIN_SECRET = os.urandom(32).hex()
LOGIN_KEY = jwt.PyJWK(
    {"kty": "oct", "k": base64.urlsafe_b64encode(LOGIN_SECRET.encode()).decode().rstrip("=")},
    "HS256",
)
BACK_END_SECRET = os.urandom(32).hex()
NODE_PACKAGES = ["ws@8.23.4", "jsonwebtoken@9.0.3"]
WAIT_MAX_S = 120


def install_example(file: str) -> list[str]:
    """Returns the command that runs a file of docs/examples."""
    if file.endswith(".py"):
        return [sys.executable, str(Path("docs/examples", file).resolve())]
    return ["node", str(install_node_examples() / file)]


@functools.cache
def install_node_examples() -> Path:
    folder = Path("target/own-gateway").resolve()
    npm = "npm install --silent --no-audit --no-fund --prefer-offline --prefix"
    subprocess.run([*npm.split(), folder, *NODE_PACKAGES], check=True)
    shutil.copytree("docs/examples", folder, dirs_exist_ok=True)
    return folder


def mint_token(user: object, **claims: object) -> str:
    """A claim of `None` is left out."""
    now = int(time.time())
    claims = {"sub": user, "iat": now, "exp": now + 3600, **claims}
    present = {name: value for name, value in claims.items() if value is not None}
    return str(jwt.encode(present, LOGIN_KEY))


def request(url: str, body: bytes | None = None, **options: Any) -> Any:
    """Returns the response, whatever its status is."""
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    try:
        return opener.open(urllib.request.Request(url, body, **options), timeout=WAIT_MAX_S)
    except urllib.error.HTTPError as refusal:
        return refusal


async def wait_for(what: str, condition: Callable[[], object]) -> None:
    deadline = time.monotonic() + WAIT_MAX_S
    while not condition():
        assert time.monotonic() < deadline, f"timed out waiting until {what}"
        await asyncio.sleep(0.05)


@dataclass
class Worker:
    process: subprocess.Popen[str]
    url: str
    back_end_url: str

    async def post(self, body: object, secret: str = BACK_END_SECRET) -> int:
        """Calls the route of the back end, and returns the status."""
        headers = {"Authorization": f"Bearer {secret}"}
        encoded = json.dumps(body).encode()
        response = await asyncio.to_thread(request, self.back_end_url, encoded, headers=headers)
        with response:
            return int(response.status)

    async def notify(self, user: object, text: str) -> None:
        """The text is also the id. Repeats the message until the store has decided."""
        while (status := await self.post({"id": text, "to": user, "text": text})) == 503:
            await asyncio.sleep(0.1)
        assert status == 200, status


class Site:
    def __init__(self, cleanup: ExitStack) -> None:
        self.cleanup = cleanup
        self.work = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        (self.work / "login-secret").write_text(LOGIN_SECRET)
        (self.work / "back-end-secret").write_text(BACK_END_SECRET)
        (self.work / "switchboard").symlink_to(BINARY)
        self.nodes: list[Node] = []
        for id in "123":
            self.nodes.append(Node(str(BINARY), self.work / id, None, ["--node-id", id]))
            self.kill_at_end(self.nodes[-1].process)
        form_cluster(str(BINARY), self.nodes)
        self.store = ["--store", ",".join(node.address("grpc") for node in self.nodes)]

    def kill_at_end(self, process: subprocess.Popen[Any]) -> None:
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.kill)

    async def kill_leader(self) -> None:
        """Waits for one, because no node leads during an election or a transfer."""
        leaders: list[Node] = []

        def find_leaders() -> list[Node]:
            leaders.extend(node for node in self.nodes if node.leads())
            return leaders

        await wait_for("a node leads", find_leaders)
        leaders[0].process.kill()

    def start_worker(self, file: str) -> Worker:
        command = install_example(file)
        command += ["login-secret", "0", "--back-end", "back-end-secret", "0", *self.store]
        path = f"{self.work}:{os.environ['PATH']}"
        environment = {"PATH": path, "SWITCHBOARD_LOG__FILTER": "error"}
        process = subprocess.Popen(
            command, cwd=self.work, env=environment, stdout=subprocess.PIPE, text=True
        )
        self.kill_at_end(process)
        assert process.stdout
        url = process.stdout.readline().split()[-1]
        return Worker(process, url, back_end_url=process.stdout.readline().split()[-1])

    def operate(self, command: str) -> Any:
        words = [str(BINARY), *command.split(), *self.store, "--output", "json"]
        return json.loads(subprocess.check_output(words, stderr=subprocess.DEVNULL))
