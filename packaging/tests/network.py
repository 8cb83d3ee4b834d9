"""Machines on a private network. The program that uses them must have its own namespaces."""

import itertools
import subprocess
import time

TIMEOUT_S = 180
# The address of this program, from a range that is reserved for examples.
OWN_ADDRESS = "192.0.2.1"


def ip(words, enter=()):
    subprocess.run([*enter, "ip", *words.split()], check=True)


def create_network():
    # `ip netns` keeps its namespaces there.
    subprocess.run(["mount", "-t", "tmpfs", "none", "/run"], check=True)
    ip("link set lo up")
    ip("link add switch up type bridge")
    ip(f"address add {OWN_ADDRESS}/24 dev switch")


class Machine:
    """A network namespace with its own loopback. A command runs in it behind the words `enter`."""

    numbers = itertools.count(2)

    def __init__(self):
        number = next(self.numbers)
        name = f"machine{number}"
        self.address = f"192.0.2.{number}"
        self.enter = ["nsenter", f"--net=/run/netns/{name}"]
        ip(f"netns add {name}")
        ip(f"link add {name} up master switch type veth peer eth0 netns {name}")
        ip(f"address add {self.address}/24 dev eth0", self.enter)
        ip("link set eth0 up", self.enter)
        ip("link set lo up", self.enter)

    def list_ports(self):
        """The TCP ports on which a process listens."""
        listed = subprocess.check_output([*self.enter, "ss", "-Hltn"], text=True)
        return {int(line.split()[3].rpartition(":")[2]) for line in listed.splitlines()}


def eventually(check, *arguments):
    deadline = time.monotonic() + TIMEOUT_S
    while True:
        try:
            return check(*arguments)
        except (AssertionError, OSError):
            if time.monotonic() > deadline:
                raise
            time.sleep(0.1)
