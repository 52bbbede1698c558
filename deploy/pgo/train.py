"""Sends many kinds of traffic through peers on loopback, so that an instrumented program writes its profile.

It needs only Python, curl and openssl, because nothing can be installed in the image that builds a release.
"""

import argparse
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path
from string import Template
from urllib.parse import urlsplit

from node import TEXT
from traffic import BODIES, FILES, PASSWORD, TRAFFIC, USER, Traffic

HERE = Path(__file__).resolve().parent
SETTINGS = {"gateway": "gateway.toml", "back": "cluster.toml", "front": "cluster.toml"}
PEER_PORTS = ["api", "link", "traffic", "dns", "http", "https", "logged_http", "logged_https", "tcp", "exits"]
# Time limit of each step, in seconds.
TIMEOUT = 180
DNS_QUERIES = 3000

Ports = dict[str, int]


class TrainingError(Exception):
    pass


def find_free_ports() -> Iterator[int]:
    """Returns ports below those that the kernel gives to clients."""
    for port in range(random.randrange(2000, 8000), 32768):
        with socket.socket() as tcp, socket.socket(type=socket.SOCK_DGRAM) as udp:
            try:
                tcp.bind(("127.0.0.1", port))
                udp.bind(("127.0.0.1", port))
            except OSError:
                continue
        yield port


def run(command: list[str], text: str = "") -> str:
    result = subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT)
    if result.returncode != 0:
        raise TrainingError(f"{' '.join(command)} has failed: {result.stderr[-2000:]}")
    return result.stdout


@contextmanager
def start(name: str, command: list[str]) -> Iterator[None]:
    """Runs a server, and waits until it prints `ready`. A peer writes its profile only if it ends normally."""
    log = Path(f"{name}.log")
    with log.open("w") as output:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=output, stderr=output)

    try:
        deadline = time.monotonic() + TIMEOUT
        while "ready" not in log.read_text().splitlines():
            if process.poll() is not None or time.monotonic() > deadline:
                raise TrainingError(f"{name} has not started:\n{log.read_text()}")
            time.sleep(0.1)
        yield

        process.terminate()
        if process.wait(TIMEOUT) != 0:
            raise TrainingError(f"{name} has ended with an error:\n{log.read_text()}")
    finally:
        process.kill()
        process.wait()


def write_files() -> None:
    Path("www/assets").mkdir(parents=True)
    Path("www/video.mp4").write_bytes(TEXT[:900_000])
    for number in range(1, FILES + 1):
        Path(f"www/assets/{number}.css").write_bytes(TEXT[: number * 7919 % 30_000])
    for name, size in BODIES.items():
        Path(name).write_bytes(TEXT[:size])

    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", "key.pem"]
    hosts = ",".join({f"DNS:{urlsplit(traffic.url).hostname}" for traffic in TRAFFIC})
    names = ["-subj", "/CN=training", "-addext", f"subjectAltName={hosts}"]
    run(["openssl", "req", "-x509", *key, *names, "-out", "certificate.pem"])


def start_cluster(program: str, servers: ExitStack) -> Ports:
    """Starts the nodes and the peers. Returns the ports of the peer that gets the requests."""
    free_ports = find_free_ports()
    node_ports = [str(next(free_ports)) for _ in range(3)]
    servers.enter_context(start("node", [sys.executable, str(HERE / "node.py"), *node_ports]))

    nodes = [f"127.0.0.1:{port}" for port in node_ports]
    peers = {peer: dict(zip(PEER_PORTS, free_ports)) for peer in SETTINGS}
    variables: dict[str, object] = {"folder": Path.cwd(), "nodes": nodes, "first_node": nodes[0]}
    for peer, ports in peers.items():
        variables.update({f"{peer}_{name}": port for name, port in ports.items()})

    for peer, ports in peers.items():
        settings = Template((HERE / SETTINGS[peer]).read_text())
        Path(f"{peer}.toml").write_text(settings.substitute(variables, id=peer, **ports))
        servers.enter_context(start(peer, [program, "run", "--config", f"{peer}.toml"]))

    api = f"127.0.0.1:{peers['front']['api']}"
    run([program, "users", "set", USER, "--api", api], PASSWORD)
    return peers["front"]


def send(traffic: Traffic, count: int, ports: Ports) -> Counter[int]:
    """Sends requests, and returns how many got each status."""
    port = str(ports[traffic.listener])
    command = ["curl", "--disable", "--no-progress-meter", "--insecure", "--output", os.devnull]
    command += ["--parallel", "--parallel-max", str(traffic.clients), "--write-out", "%{http_code}\n"]
    if "--http2" not in traffic.options:
        command += ["--http1.1", "--parallel-immediate"]
    if "--proxy" not in traffic.options:
        command += ["--connect-to", f"::127.0.0.1:{port}"]
    command += [option.replace("PORT", port) for option in traffic.options]

    statuses = run([*command, traffic.url.format(f"[1-{count}]")])
    return Counter(map(int, statuses.split()))


def wait_until_served(ports: Ports) -> None:
    """Waits until the peers have found each other and their nodes."""
    deadline = time.monotonic() + TIMEOUT
    for traffic in TRAFFIC:
        while 503 in send(traffic, 1, ports) and time.monotonic() < deadline:
            time.sleep(0.5)


def send_dns_queries(count: int, port: int) -> None:
    query_without_id = b"\x01\x00\x00\x01\x00\x00\x00\x00\x00\x00\x04shop\x04test\x00\x00\x01\x00\x01"
    with socket.socket(type=socket.SOCK_DGRAM) as client:
        client.settimeout(TIMEOUT)
        client.connect(("127.0.0.1", port))
        for number in range(count):
            client.send(number.to_bytes(2, "big") + query_without_id)
            if socket.inet_aton("127.0.0.1") not in client.recv(512):
                raise TrainingError("the DNS answer has no address")


def train(program: str, percent: int) -> None:
    write_files()
    with ExitStack() as servers:
        ports = start_cluster(program, servers)
        wait_until_served(ports)

        for number, traffic in enumerate(TRAFFIC, 1):
            count = max(1, traffic.count * percent // 100)
            print(f"Training {number} of {len(TRAFFIC)}: {count} times {traffic.url}", file=sys.stderr)

            # A profile of error pages would make the program slower.
            statuses = send(traffic, count, ports)
            if statuses != {traffic.status: count}:
                raise TrainingError(f"expected status {traffic.status}, but got {dict(statuses)}")

        send_dns_queries(DNS_QUERIES * percent // 100, ports["dns"])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program", type=Path, help="the path of evenkeel")
    parser.add_argument("--quick", action="store_true", help="send a hundredth of the requests, to test the training")
    arguments = parser.parse_args()
    program = str(arguments.program.resolve())

    # Other variables could lead peers, commands and curl to other machines.
    for name in list(os.environ):
        if name not in ["PATH", "TMPDIR", "LD_LIBRARY_PATH", "LLVM_PROFILE_FILE"]:
            del os.environ[name]

    with tempfile.TemporaryDirectory() as folder:
        os.chdir(folder)
        try:
            train(program, 1 if arguments.quick else 100)
        except (TrainingError, OSError, subprocess.TimeoutExpired) as error:
            sys.exit(f"The training has failed: {error}")


if __name__ == "__main__":
    main()
