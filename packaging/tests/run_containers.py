"""Runs the containers of a rendered deployment as processes. `scripts/deployments` starts it.

Each container gets a network namespace under its host name, and directories for its volumes. This
program is the first process of its namespaces, so all others end with it.
"""

import json
import os
import re
import socket
import ssl
import subprocess
import sys
from http.client import HTTPConnection
from pathlib import Path
from tempfile import mkdtemp

import yaml
from exposure import check_containers
from network import TIMEOUT_S, Machine, create_network, eventually

RENDERED = Path(sys.argv[1])
WORK = RENDERED.with_suffix("")
HOSTS = WORK / "hosts"


class Container:
    def __init__(self, host, command, variables, mounts):
        self.host, self.command = host, command
        self.machine = Machine()
        HOSTS.write_text(f"{HOSTS.read_text()}{self.machine.address} {host}\n")
        self.replacements = {}
        for target, volume in {"/var/lib/switchboard": WORK / host / "data", **mounts}.items():
            volume.mkdir(parents=True, exist_ok=True)
            self.replacements[target] = str(volume)
        self.variables = {name: self.translate(value) for name, value in variables.items()}
        self.variables["PATH"] = os.environ["PATH"]

    def translate(self, text):
        pattern = "|".join(map(re.escape, self.replacements))
        return re.sub(pattern, lambda found: self.replacements[found[0]], text)

    def start(self):
        with open(WORK / f"{self.host}.log", "a") as log:
            command = [*self.machine.enter, *map(self.translate, self.command)]
            subprocess.Popen(
                command, env=self.variables, cwd=mkdtemp(dir=WORK), stdout=log, stderr=log
            )

    def run(self, *command):
        words = map(self.translate, command or self.command)
        return run(*self.machine.enter, *words, env=self.variables)

    def probe(self, port, path):
        connection = HTTPConnection(self.host, port, timeout=TIMEOUT_S)
        connection.request("GET", path)
        assert connection.getresponse().status == 200, f"{self.host}: {path}"


def run(*command, env=None):
    done = subprocess.run(
        command, env=env, cwd=WORK, capture_output=True, text=True, timeout=TIMEOUT_S
    )
    assert done.returncode == 0, f"{command}: {done.stdout}{done.stderr}"
    return done.stdout


def exchange_file(hosts, login_key, ca):
    def device(user, gateway, *command):
        token = run("switchboard", "token", "mint", "--user", user, "--key", login_key).strip()
        flags = ["--as", user, "--token", token, "--gateway", gateway, "--ca", ca, "--data", user]
        return run("switchboard", "device", *flags, *command)

    def receive():
        device("bob", f"quic://{hosts[1]}:7413", "recv", "--save-to", "saved")
        assert (WORK / "saved/hosts").read_text() == HOSTS.read_text()

    # A sender needs the keys of the recipient.
    device("bob", f"tls://{hosts[1]}:7411", "recv")
    device("alice", f"tls://{hosts[0]}:7411", "send", "bob", "--file", HOSTS)
    eventually(receive)


def share_value(operator, hosts, name, ca, password_file):
    """Writes at the Redis port of the first host, and reads at all. Clients know them as `name`."""
    flags = ["--scope", "values", "--output", "json"]
    key = json.loads(operator.run("switchboard", "key", "create", "shop", *flags))["secret"]
    tls = ssl.create_default_context(cafile=WORK / ca)

    def expect(host, commands, replies):
        plain = socket.create_connection((host, 6379), TIMEOUT_S)
        with tls.wrap_socket(plain, server_hostname=name) as stream:
            stream.sendall("".join(f"{command}\r\n" for command in commands).encode())
            lines = stream.makefile()
            for reply in replies:
                line = lines.readline()
                assert line.startswith(reply), f"{host}: {line}"

    eventually(expect, hosts[0], [f"AUTH {key}", "SET greeting hello"], ["+OK", "+OK"])
    for host in hosts:
        expect(host, ["GET greeting"], ["-NOAUTH"])
        for password in key, (WORK / password_file).read_text():
            eventually(expect, host, [f"AUTH {password}", "GET greeting"], ["+OK", "$5", "hello"])


def check_compose():
    services = yaml.safe_load(RENDERED.read_text().replace("$$", "$"))["services"]
    containers = {}
    for name, service in services.items():
        command = service.get("entrypoint", ["switchboard"]) + service["command"]
        # The volumes with secrets lie side by side under the names that `certificates` gives them.
        mounts = {
            volume["target"]: WORK / Path(volume["source"]).name.removesuffix("-secrets")
            for volume in service["volumes"]
        }
        containers[name] = Container(name, command, service["environment"], mounts)
    stores, gateways = ([it for it in services if kind in it] for kind in ("store", "gateway"))
    containers["certificates"].run()
    for name in stores:
        containers[name].start()
    containers["init"].run()
    # A second `up` repeats both jobs.
    containers["certificates"].run()
    containers["init"].run()
    for name in stores:
        eventually(containers[name].run, *services[name]["healthcheck"]["test"][1:])
    for name in gateways:
        containers[name].start()
        eventually(containers[name].run, "curl", "--fail", "127.0.0.1:7416/readyz")
    eventually(containers["operator"].run)
    exchange_file(gateways, "operator/login-key", "operator/devices-ca.pem")
    [alias] = services[stores[0]]["networks"]["default"]["aliases"]
    files = "operator/redis-ca.pem", "operator/redis-password"
    share_value(containers["operator"], stores, alias, *files)
    servers = [containers[stores[0]], containers[gateways[0]]]
    machines = {it.host: it.machine for it in servers}
    check_containers("Compose", machines, WORK / "operator/devices-ca.pem")
    containers["backup"].start()

    def check_backup():
        assert list((WORK / "backups").glob("*.sbb"))

    eventually(check_backup)


def read_variable(source, fields):
    if secret := source.get("secretKeyRef"):
        return (WORK / secret["name"].replace("-", "/") / secret["key"]).read_text()
    return fields[source["fieldRef"]["fieldPath"]]


def create_pod(workload, index):
    name, spec = f"{workload['metadata']['name']}-{index}", workload["spec"]
    pod = spec["template"]["spec"]
    [container] = pod["containers"]
    fields = {"metadata.name": name, "metadata.labels['apps.kubernetes.io/pod-index']": str(index)}
    variables = {
        it["name"]: it.get("value") or read_variable(it["valueFrom"], fields)
        for it in container["env"]
    }
    command = [
        re.sub(r"\$\((\w+)\)", lambda found: variables[found[1]], word)
        for word in container.get("command", ["switchboard"]) + container.get("args", [])
    ]
    shared = {}
    for volume in pod["volumes"]:
        if "secret" in volume:
            shared[volume["name"]] = volume["secret"]["secretName"].replace("-", "/")
        if "persistentVolumeClaim" in volume:
            shared[volume["name"]] = volume["persistentVolumeClaim"]["claimName"]
        if "configMap" in volume:
            shared[volume["name"]] = volume["configMap"]["name"]
    mounts = {
        it["mountPath"]: WORK / shared.get(it["name"], f"{name}/{it['name']}")
        for it in container["volumeMounts"]
    }
    host = f"{name}.{spec['serviceName']}.chat.svc.cluster.local" if "serviceName" in spec else name
    return Container(host, command, variables, mounts), container


def check_chart():
    objects = {}
    for it in filter(None, yaml.safe_load_all(RENDERED.read_text())):
        objects.setdefault(it["kind"], []).append(it)
    sets = objects["StatefulSet"]
    for it in objects["Service"] + objects["PodDisruptionBudget"]:
        wanted = it["spec"]["selector"].get("matchLabels", it["spec"]["selector"]).items()
        assert any(wanted <= s["spec"]["template"]["metadata"]["labels"].items() for s in sets), it
    make_secrets = Path("packaging/helm/make-secrets").resolve()
    # The pods need the password, and the certificates need the pods' names.
    run(make_secrets, "cell", "chat", "localhost")
    servers = [create_pod(it, index) for it in sets for index in range(it["spec"]["replicas"])]
    (init, _), (operator, _) = (create_pod(*objects[kind], 0) for kind in ("Job", "Deployment"))
    gateways = [server.host for server, spec in servers if spec["name"] == "gateway"]
    run(make_secrets, "cell", "chat", ",".join(gateways))
    [config] = objects["ConfigMap"]
    for name, text in config["data"].items():
        (WORK / config["metadata"]["name"] / name).write_text(text)

    def probe(kind):
        for server, spec in servers:
            ports = {it["name"]: it["containerPort"] for it in spec["ports"]}
            request = spec[kind]["httpGet"]
            eventually(server.probe, ports[request["port"]], request["path"])

    for server, _ in servers:
        server.start()
    probe("startupProbe")
    init.run()
    # An upgrade repeats the job.
    init.run()
    probe("readinessProbe")
    probe("livenessProbe")

    def check_zones():
        nodes = json.loads(operator.run("switchboard", "node", "list", "--output", "json"))
        zones = [node["zone"] for node in nodes]
        assert zones == ["north", "north", "south", "south", "west", "west"], nodes

    eventually(check_zones)
    exchange_file(gateways, "login-key", "devices/ca.pem")
    [redis] = (it for it in objects["Service"] if it["spec"]["ports"][0]["name"] == "redis")
    stores = [server.host for server, spec in servers if spec["name"] == "store"]
    name = f"{redis['metadata']['name']}.chat.svc"
    share_value(operator, stores, name, "redis/ca.pem", "cell/store/redis-password")
    machines = {it.host: it.machine for it, _ in servers if it.host in (stores[0], gateways[0])}
    check_containers("Helm", machines, WORK / "devices/ca.pem")
    [schedule] = objects["CronJob"]
    backup, _ = create_pod({**schedule, "spec": schedule["spec"]["jobTemplate"]["spec"]}, 0)
    backup.run()
    backup.run()
    assert len(list((WORK / "backups").iterdir())) == 1


assert os.getpid() == 1, "run scripts/deployments"
WORK.mkdir()
HOSTS.write_text("127.0.0.1 localhost\n")
create_network()
run("mount", "--bind", HOSTS, "/etc/hosts")
try:
    {"compose": check_compose, "chart": check_chart}[WORK.name]()
except Exception:
    for log in sorted(WORK.glob("*.log")):
        print(f"--- {log.stem}", *log.read_text().splitlines()[-10:], sep="\n")
    raise
print(f"{WORK.name}: the cluster starts, a file passes between gateways, and Redis clients work")
