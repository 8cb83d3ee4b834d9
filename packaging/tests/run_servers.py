"""Starts Switchboard in each way that needs neither Compose nor Helm, each on a machine of its own.

`scripts/deployments` starts this program, with the path of the example `own_gateway`. It is the
first process of its namespaces, so all others end with it.
"""

import json
import os
import re
import secrets
import shutil
import subprocess
import sys
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from exposure import check_containers, check_machine
from network import Machine, create_network, eventually

PACKAGING = Path(__file__).resolve().parents[1]
OWN_GATEWAY = Path(sys.argv[1]).resolve()
CERTIFICATES = "--cluster-ca ca.pem --cluster-cert node.pem --cluster-key node.key"
SINGLE = "switchboard store --single --data data --listen-resp 127.0.0.1:6379"


@contextmanager
def run_machine(*commands, ready="ready", **variables):
    """Runs the commands in the current directory, and waits until each has printed `ready`."""
    machine = Machine()
    variables |= {"PATH": os.environ["PATH"], "SWITCHBOARD_SEGMENT_BYTES": "4194304"}
    logs = [Path(f"{number}.log") for number in range(len(commands))]
    servers = []

    def check_ready(server, log):
        if server.poll() is not None:
            raise RuntimeError(f"{server.args} has ended")
        assert re.search(f"^{ready}", log.read_text(), re.MULTILINE)

    try:
        for command, log in zip(commands, logs, strict=True):
            with log.open("w") as output:
                words = [*machine.enter, *command.split()]
                servers.append(subprocess.Popen(words, env=variables, stdout=output, stderr=output))
            eventually(check_ready, servers[-1], log)
        yield machine
    except Exception:
        for log in filter(Path.exists, logs):
            print(f"--- {log}", *log.read_text().splitlines()[-10:], sep="\n")
        raise
    finally:
        for server in servers:
            server.kill()
            server.wait()


def switchboard(line):
    subprocess.run(["switchboard", *line.split()], check=True, capture_output=True)


def move_here(text):
    return re.sub("/(etc|var/lib)/switchboard", lambda found: f"{Path.cwd()}/{found[1]}", text)


def check_dev():
    with run_machine("switchboard dev --data data") as machine:
        check_machine("`dev`", machine, copy_ca("data"))


def check_single():
    with run_machine(SINGLE) as machine:
        check_machine("`store --single`", machine)


def check_certificates():
    switchboard("cert init --dir .")
    switchboard("cert issue node --dir . --role node")
    with run_machine(f"{SINGLE} {CERTIFICATES}") as machine:
        check_machine("`store --single` with certificates", machine)


def check_package():
    Path("etc").mkdir()
    for config in (PACKAGING / "config").glob("*.toml"):
        # The manual's first steps make a key, and turn this setting on.
        text = config.read_text().replace("\n# auth_keys", "\nauth_keys")
        Path("etc", config.name).write_text(move_here(text))
    switchboard("token key etc/login-key")
    commands = []
    for name in "store", "chat", "gateway":
        unit = (PACKAGING / f"systemd/switchboard-{name}.service").read_text()
        commands.append(move_here(re.search("^ExecStart=(.*)", unit, re.MULTILINE)[1]))
    with run_machine(*commands) as machine:
        check_machine("the package", machine)


def check_image():
    arguments = re.search("^CMD (.*)", (PACKAGING / "Containerfile").read_text(), re.MULTILINE)[1]
    with run_machine(move_here(" ".join(["switchboard", *json.loads(arguments)]))) as machine:
        check_containers("the image", {machine.address: machine})


def check_replicated():
    Path("secret").write_text(secrets.token_hex())
    command = f"{OWN_GATEWAY} own secret 127.0.0.1:8000"
    with run_machine(command, ready="listening", NODE="1", PEERS="127.0.0.1:7400") as machine:
        check_machine("a `ReplicatedStore`", machine, own_ports={8000})


def copy_ca(data):
    """The certificate of a CA is no secret, but other users cannot enter the data directory."""
    return shutil.copyfile(f"{data}/tls/ca.pem", "ca.pem")


assert os.getpid() == 1, "run scripts/deployments"
create_network()
with TemporaryDirectory() as work:
    # Other users must be able to run the binary.
    os.chmod(work, 0o755)
    shutil.copy(shutil.which("switchboard"), work)
    os.environ["PATH"] = f"{work}:{os.environ['PATH']}"
    checks = (
        check_dev,
        check_single,
        check_certificates,
        check_package,
        check_image,
        check_replicated,
    )
    for check in checks:
        folder = Path(work, check.__name__)
        folder.mkdir()
        os.chdir(folder)
        check()
