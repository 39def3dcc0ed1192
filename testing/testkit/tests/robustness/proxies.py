"""Runs the manual's proxy configurations."""

import re
import socket
import subprocess
import sys
from pathlib import Path

from hosts import GATEWAY, eventually

sys.path.append(str(Path(__file__).resolve().parents[4] / "ticketing-http/tests"))
from deployment import documented, documented_with_tls, replaced

PORTS = {"haproxy-tcp": 5225, "haproxy": 8080, "nginx": 8081}


def for_nodes(config, count):
    """Replaces each list of three servers with one of `count`."""

    def servers(match):
        return "".join(re.sub(r"(?<=node)1|(?<=10\.0\.0\.)1", str(node), match[1]) for node in range(1, count + 1))

    return replaced(config, r"( +server .*10\.0\.0\.1:.*\n)(?: +server .*\n)+", servers)


def start_proxies(service):
    directory = service.directory
    ca_directory = str(service.ca.parent)
    defaults = re.search(r"(?m)^defaults\n(\s.*\n)+", Path("/etc/haproxy/haproxy.cfg").read_text())[0]
    paths = "".join(f"{kind}_temp_path tmp;" for kind in ("client_body", "proxy", "fastcgi", "uwsgi", "scgi"))
    nginx = "daemon off; master_process off; pid nginx.pid; error_log stderr; events {}"
    configs = {
        "haproxy-tcp": documented("deploying.md", "haproxy").replace("/etc/ticketing", ca_directory),
        "haproxy": defaults + documented_with_tls("haproxy", ca_directory),
        "nginx": f"{nginx} http {{ access_log off; {paths} {documented_with_tls('nginx', ca_directory)} }}",
    }
    for name, config in configs.items():
        path = directory / f"{name}.conf"
        listening = replaced(config, r"127\.0\.0\.1:\d+", f"{GATEWAY}:{PORTS[name]}")
        path.write_text(for_nodes(listening, len(service.nodes)))
        command = (
            ["nginx", "-p", directory, "-c", path] if name == "nginx" else ["haproxy", "-db", "-n", "1000", "-f", path]
        )
        with (directory / f"{name}.log").open("w") as log:
            subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        eventually(name, lambda name=name: socket.create_connection((GATEWAY, PORTS[name])).close() is None)
