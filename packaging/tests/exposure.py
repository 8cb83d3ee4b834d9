"""Tries what a caller without any secret can do, and compares it with docs/security.md."""

import os
import re
import subprocess
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from network import OWN_ADDRESS, TIMEOUT_S, eventually

PAGE = Path(__file__).resolve().parents[2] / "docs/security.md"
# The words of the table, from the least to the most. Each includes the ones before it.
LEVELS = ["nothing", "metrics", "state", "logins", "everything"]

HTTP_PORTS = {7401, 7416, 7421}
GRPC_PORTS = {7400, 7415, 7420}
REDIS_PORT = 6379
DEVICE_PORTS = {7410: "{}", 7411: "tls://{}", 7412: "ws://{}"}
# An operator puts a proxy in front of the ports without TLS that other machines need.
PROXIED_PORTS = HTTP_PORTS | {7410, 7412}
PROXY_OFFSET = 10_000

# What a caller sends to look like the console on the node's own machine.
CONSOLE_HEADERS = ["--header", "Host: localhost", "--header", "Switchboard-Console: 1"]
DATA_ROUTES = [
    "GET /v1/values",
    "GET /v1/users/bob",
    "GET /v1/cluster/load",
    "GET /v1/cluster/mailboxes",
    "POST /v1/cluster/actions",
    "POST /v1/cluster/keys/find",
    "POST /v1/cluster/keys/show",
    "POST /v1/cluster/keys/delete",
]


class Caller:
    """Runs its programs behind the words `enter`. `ca` is the public CA of the gateways."""

    def __init__(self, enter=(), ca=None):
        self.enter = enter
        self.trust = ["--ca", ca] if ca else []

    def run(self, *command):
        return subprocess.run(
            [*self.enter, *command],
            env={"PATH": os.environ["PATH"]},
            capture_output=True,
            text=True,
            timeout=TIMEOUT_S,
        )

    def fetch_status(self, url, *options):
        """The status is 0 if there is no answer."""
        output = ["--output", "/dev/null", "--write-out", "%{http_code}"]
        return int(self.run("curl", "--insecure", *output, *options, url).stdout)

    def can_connect(self, host, port):
        return self.run("bash", "-c", f": </dev/tcp/{host}/{port}").returncode == 0

    def can_log_in(self, gateway):
        flags = ["--as", "bob", "--token", "guess", "--gateway", gateway, *self.trust]
        done = self.run("switchboard", "device", *flags, "recv")
        # Any other failure would say nothing about the gateway.
        assert done.returncode == 0 or re.search("token", done.stderr), f"{gateway}: {done.stderr}"
        return done.returncode == 0

    def try_http(self, address):
        for route in DATA_ROUTES:
            method, path = route.split()
            for url in f"{address}{path}", f"{address}/local{path}":
                if self.fetch_status(url, "--request", method, *CONSOLE_HEADERS) not in (401, 404):
                    return "everything"
        has_web_chat = self.fetch_status(f"{address}/chat/") == 200
        if has_web_chat and self.can_log_in(f"ws://{address}/chat/gateway"):
            return "logins"
        if self.fetch_status(f"{address}/local/v1/cluster/overview", *CONSOLE_HEADERS) == 200:
            return "state"
        return "metrics" if self.fetch_status(f"{address}/metrics") == 200 else "nothing"

    def try_grpc(self, address):
        """A port that answers a caller without a certificate gives it all roles."""
        options = [
            "--http2-prior-knowledge",
            "--header",
            "Content-Type: application/grpc",
            "-d",
            "",
        ]
        urls = [f"{scheme}://{address}/grpc.health.v1.Health/Check" for scheme in ("http", "https")]
        return "everything" if any(self.fetch_status(url, *options) for url in urls) else "nothing"

    def try_redis(self, host, port):
        for tls in [], ["--tls", "--insecure"]:
            reply = self.run("redis-cli", "-h", host, "-p", str(port), *tls, "DBSIZE").stdout
            if reply.strip().isdigit():
                return "everything"
        return "nothing"

    def try_port(self, host, port, offset):
        address = f"{host}:{port + offset}"
        if not self.can_connect(host, port + offset):
            return "nothing"
        if port in HTTP_PORTS:
            return self.try_http(address)
        if port in GRPC_PORTS:
            return self.try_grpc(address)
        if port == REDIS_PORT:
            return self.try_redis(host, port + offset)
        assert port in DEVICE_PORTS, f"port {port} is open, and no probe knows it"
        return "logins" if self.can_log_in(DEVICE_PORTS[port].format(address)) else "nothing"

    def try_ports(self, host, ports, offset=0):
        return highest(self.try_port(host, port, offset) for port in ports)


def highest(levels):
    return max(levels, key=LEVELS.index, default="nothing")


def configure_nginx(host, ports):
    """A bare `proxy_pass`, which names the node in `Host`. It also passes on WebSockets."""
    upgrade = "proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;"
    servers = "".join(
        f"server {{ listen {port + PROXY_OFFSET}; location / {{ proxy_pass http://{host}:{port}; "
        f"proxy_http_version 1.1; {upgrade} }} }}"
        for port in ports
    )
    kinds = "client_body", "proxy", "fastcgi", "scgi", "uwsgi"
    folders = "".join(f"{kind}_temp_path {kind};" for kind in kinds)
    process = "daemon off; master_process off; user root; pid nginx.pid; events {}"
    return f"{process} http {{ access_log off; {folders} {servers} }}"


def configure_haproxy(host, ports):
    return "".join(
        f"listen {port}\n mode tcp\n bind :{port + PROXY_OFFSET}\n server node {host}:{port}\n"
        for port in ports
    )


@contextmanager
def run_proxy(enter, command, configuration):
    with TemporaryDirectory() as folder:
        Path(folder, "config").write_text(configuration)
        proxy = subprocess.Popen([*enter, *command.split()], cwd=folder)
        try:
            yield
        finally:
            proxy.kill()
            proxy.wait()


def try_proxies(enter, proxy_host, host, ports):
    """Runs each proxy behind `enter`, at `proxy_host`, in front of the ports of `host`."""
    visitor = Caller()

    def check_listening(port):
        assert visitor.can_connect(proxy_host, port + PROXY_OFFSET)

    levels = []
    for command, configure, forwarded in [
        ("nginx -e stderr -p . -c config", configure_nginx, ports & PROXIED_PORTS - {7410}),
        ("haproxy -q -db -f config", configure_haproxy, ports & PROXIED_PORTS),
    ]:
        if not forwarded:
            return "nothing"
        with run_proxy(enter, command, configure(host, forwarded)):
            for port in forwarded:
                eventually(check_listening, port)
            levels.append(visitor.try_ports(proxy_host, forwarded, PROXY_OFFSET))
    assert levels[0] == levels[1], f"nginx gives {levels[0]}, and HAProxy {levels[1]}"
    return levels[0]


def compare_with_manual(start, *levels):
    row = f"| {' | '.join([start, *levels])} |"
    assert row in PAGE.read_text().splitlines(), f"docs/security.md lacks the row: {row}"
    print(row)


def check_machine(start, machine, ca=None, own_ports=frozenset()):
    """For servers that share a machine with the proxy. `own_ports` belong to an application."""
    ports = machine.list_ports() - own_ports
    nobody = ["setpriv", "--reuid=65534", "--regid=65534", "--clear-groups"]
    compare_with_manual(
        start,
        Caller(ca=ca).try_ports(machine.address, ports),
        try_proxies(machine.enter, machine.address, "127.0.0.1", ports),
        Caller([*machine.enter, *nobody], ca).try_ports("127.0.0.1", ports),
    )


def check_containers(start, machines, ca=None):
    """For containers by host name. The engine's users reach them as other machines do."""
    direct, proxied = [], []
    for host, machine in machines.items():
        caller = Caller(ca=ca)
        ports = {port for port in machine.list_ports() if caller.can_connect(host, port)}
        direct.append(caller.try_ports(host, ports))
        proxied.append(try_proxies([], OWN_ADDRESS, machine.address, ports))
    compare_with_manual(start, highest(direct), highest(proxied), highest(direct))
