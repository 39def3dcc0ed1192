"""The nodes under test, with TLS and the files of `ticketing cluster init`."""

import http.client
import json
import os
import re
import secrets
import signal
import ssl
import subprocess
import sysconfig
import threading
from pathlib import Path

from hosts import GATEWAY, PATIENCE, Failure, Host, Violation, eventually, sh

CLIENT_PORT, ADMIN_PORT, HTTP_PORT = 5225, 5226, 5280
OS_ERROR = 71
FAKETIME = Path("/usr/lib", sysconfig.get_config_var("MULTIARCH"), "faketime/libfaketimeMT.so.1")


def replace_file(path, text):
    new = path.with_suffix(".new")
    new.touch(0o600)
    new.write_text(text)
    new.rename(path)


class Node:
    """The server on one host. Its id changes when it is replaced."""

    def __init__(self, service, number, program):
        self.service = service
        self.name = f"node{number}"
        self.host = Host(number)
        self.id = number
        self.program = program
        self.process = None
        # Whether the run has stopped the process, or expects it to stop.
        self.may_exit = False
        self.log = service.directory / f"{self.name}.log"
        self.sync_delay = service.directory / f"{self.name}.sync-delay"
        self.clock_offset = service.directory / f"{self.name}.clock-offset"
        self.clock_offset.write_text("+0")
        self.prepare()

    @property
    def files(self):
        return self.service.files / f"node{self.id}"

    @property
    def state(self):
        return self.files / "state"

    def prepare(self):
        """Adapts the generated files, and gives the node a small disk of its own."""
        path = self.files / "serve.toml"
        text = re.sub(r"(?m)^secret-file = .*", f'credentials-file = "{self.service.credentials}"', path.read_text())
        if self.service.is_standalone:
            text = re.sub(r"(?m)^(cluster|node|listen-peers) = .*", "", text)
        path.write_text(text)
        self.state.mkdir()
        sh("mount", "-t", "tmpfs", "-o", "size=96m,mode=700", "tmpfs", self.state)

    def start(self):
        env = {
            "LD_PRELOAD": f"{self.service.slow_fsync} {FAKETIME}",
            "SLOW_FSYNC": self.sync_delay,
            "FAKETIME_TIMESTAMP_FILE": self.clock_offset,
            "FAKETIME_CACHE_DURATION": 1,
            "FAKETIME_DONT_FAKE_MONOTONIC": 1,
            "NO_FAKE_STAT": 1,
        }
        command = [*self.host.prefix, "env", *(f"{name}={value}" for name, value in env.items())]
        command += [self.program, "serve", "--config", self.files / "serve.toml"]
        starts = self.count("ticketing: ready on")
        # A first start can fail because of this machine, or because the binary is not a server.
        failure = Violation if starts else Failure
        with self.log.open("a") as log:
            self.process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log)
        eventually(
            f"the start of {self.name}",
            lambda: self.count("ticketing: ready on") > starts or self.process.poll() is not None,
            failure=failure,
        )
        if self.count("ticketing: ready on") == starts:
            raise failure(f"{self.name} exited with {self.process.returncode} at its start; see {self.log.name}")
        self.may_exit = False

    def stop(self, how, *, has_full_disk=False):
        """Sends a signal and waits for the exit that it causes. Only a full disk excuses another kind of exit."""
        self.may_exit = True
        self.process.send_signal(how)
        try:
            status = self.process.wait(PATIENCE)
        except subprocess.TimeoutExpired as error:
            raise Violation(f"{self.name} was still running {PATIENCE} s after {how.name}") from error
        expected = 0 if how == signal.SIGTERM else -how
        is_excused = has_full_disk and status == OS_ERROR
        if status != expected and not is_excused:
            raise Violation(f"{self.name} exited with {status} at {how.name}; see {self.log.name}")

    def count(self, text):
        return self.log.read_text(errors="replace").count(text) if self.log.exists() else 0

    def reload(self):
        reloads = self.count("credentials reloaded")
        self.process.send_signal(signal.SIGHUP)
        eventually(
            f"the reload of {self.name}", lambda: self.count("credentials reloaded") > reloads, failure=Violation
        )

    def certificate(self):
        return ssl.get_server_certificate((self.host.address, HTTP_PORT), timeout=3)

    def request(self, path, body=None, *, port=ADMIN_PORT, token=None, timeout=3):
        """Returns the response, with its body in `content`."""
        connection = http.client.HTTPSConnection(self.host.address, port, timeout=timeout, context=self.service.tls)
        headers = {"Authorization": f"Bearer {token or self.service.admin_token}", "Content-Type": "application/json"}
        try:
            connection.request("GET" if body is None else "POST", path, body and json.dumps(body), headers)
            response = connection.getresponse()
            response.content = response.read()
        except http.client.HTTPException as error:
            raise Failure(f"{path} on {self.name}: {error!r}") from error
        finally:
            connection.close()
        return response

    def ask(self, path, body=None, timeout=3):
        response = self.request(path, body, timeout=timeout)
        if response.status != http.HTTPStatus.OK:
            raise Failure(f"{path} on {self.name}: {response.content.decode().strip()}")
        return json.loads(response.content)

    def is_ready(self):
        return self.request("/readyz").status == http.HTTPStatus.OK


class Service:
    def __init__(self, directory, count, program, first_program, slow_fsync):
        self.directory = directory
        self.program = program
        self.slow_fsync = slow_fsync
        self.is_standalone = count == 1
        self.files = directory / "files"
        addresses = [f"10.0.0.{number}" for number in range(1, count + 1)]
        # The manual's HTTP proxies expect the second name.
        aliases = [f"--alias={GATEWAY}", "--alias=locks.example"]
        sh(first_program, "cluster", "init", "--out", self.files, *aliases, *addresses)
        self.ca = self.files / "client/ca.pem"
        self.tls = ssl.create_default_context(cafile=self.ca)
        self.admin_token = (self.files / "client/admin.token").read_text().strip()
        self.credentials = self.files / "credentials"
        self.secret_file = self.files / "client/client.secret"
        self.secret = secrets.token_hex(16)
        self.accept(self.secret)
        replace_file(self.secret_file, self.secret)
        # Serializes the commands that write the files.
        self.files_lock = threading.Lock()
        self.nodes = [Node(self, number, first_program) for number in range(1, count + 1)]

    def accept(self, *accepted):
        replace_file(self.credentials, "".join(f"workers {secret} *\n" for secret in accepted))

    def start(self):
        for node in self.nodes:
            node.start()
        self.await_ready(Failure)

    def await_ready(self, failure=Violation):
        for node in self.nodes:
            eventually(f"{node.name} to be ready", node.is_ready, failure=failure)

    def leader(self):
        """Returns the node that leads, if one is known."""
        if self.is_standalone:
            return self.nodes[0]
        for node in self.nodes:
            try:
                status = node.ask("/api/status", timeout=1)["node"]
            except (OSError, Failure):
                continue
            # A node that is shutting down may answer without its Raft state.
            if status and status["is_leading"] and status["is_ready"]:
                return node
        return None

    def client_environment(self):
        return {
            "PATH": os.environ["PATH"],
            "TICKETING_TLS_CA": str(self.ca),
            "TICKETING_SECRET_FILE": str(self.secret_file),
        }
