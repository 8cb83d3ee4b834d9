"""`switchboard dev` with login tokens, and the webhook that gets its wake-ups."""

import http.server
import json
import os
import queue
import secrets
import subprocess
import tempfile
import threading
from pathlib import Path
from typing import Any

BINARY = os.environ["BINARY"]
wake_ups: queue.Queue[dict[str, Any]] = queue.Queue()


class Webhook(http.server.BaseHTTPRequestHandler):
    def do_POST(self) -> None:
        for wake_up in json.loads(self.rfile.read(int(self.headers["Content-Length"])))["wake_ups"]:
            wake_ups.put(wake_up)
        self.send_response_only(204)
        self.end_headers()


class DevServer:
    def __init__(self) -> None:
        # `scripts/clients` removes the working directory.
        self.directory = Path(tempfile.mkdtemp(dir=Path.cwd()))
        self.secret, data = self.directory / "secret", self.directory / "data"
        self.secret.write_text(secrets.token_hex())
        webhook = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Webhook)
        threading.Thread(target=webhook.serve_forever, daemon=True).start()
        environment = os.environ | {
            "SWITCHBOARD_PUSH__WEBHOOK": f"http://127.0.0.1:{webhook.server_port}/",
            "SWITCHBOARD_PUSH__WEBHOOK_SECRET_FILE": str(self.secret),
        }
        command = [BINARY, "dev", "--free-ports", "--data", data, "--auth-secret-file", self.secret]
        # The script prints this file after a failure.
        with open("dev.err", "w") as log:
            self.process = subprocess.Popen(
                command, env=environment, stdout=subprocess.PIPE, stderr=log, text=True
            )
        if not any(line.startswith("ready") for line in self.process.stdout):
            raise RuntimeError("the server has stopped")
        self.addresses: dict[str, str] = json.loads((data / "addresses.json").read_text())
        self.ca_pem = (data / "tls/ca.pem").read_text()

    def gateway(self, scheme: str) -> str:
        return f"{scheme}://{self.addresses[f'gateway-{scheme}']}"

    def mint_token(self, user: str) -> str:
        command = [BINARY, "token", "mint", "--user", user, "--key", self.secret]
        return subprocess.check_output(command, text=True).strip()

    def stop(self) -> None:
        self.process.kill()
        self.process.communicate()
