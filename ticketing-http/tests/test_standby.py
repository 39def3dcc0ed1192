"""The Node library keeps its lock during synchronous work, against real servers and on every runtime."""

import shutil
import signal
import socket
import tempfile
import time
import unittest
from pathlib import Path

from deployment import ADMIN, HOST, HTTP, SECRET, TIMEOUT, Deployment, eventually
from libraries import CLIENTS, run

LEASE = 6
# It outlasts an election.
CLUSTER_LEASE = 20
# The work blocks the event loop from its first statement on. The program exits without closing its client.
PROGRAM = """
import { execSync } from "node:child_process";
import process from "node:process";
import { Client, configFromEnv } from "ticketing-client";
const { KEY, LEASE, MAX_HOLD = "Infinity" } = process.env;
const script = `touch ${KEY}.started; until [ -e finish ] || [ ! -e ${KEY}.started ]; do sleep 0.1; done`;
const work = () => void execSync(script);
new Client(configFromEnv())
  .withLock(KEY, { leaseMs: LEASE * 1000, maxHoldMs: MAX_HOLD * 1000 }, work)
  .then(() => console.log("succeeded"), (error) => console.log(error.reason ?? error.message));
"""

BUILD = tempfile.TemporaryDirectory()
PROJECT = Path(BUILD.name)
MAIN = str(PROJECT / "main.mjs")
RUNTIMES = {"node": ["node", MAIN], "bun": ["bun", MAIN], "deno": ["deno", "run", "--allow-all", MAIN]}


def setUpModule():
    unittest.addModuleCleanup(BUILD.cleanup)
    # The other test files build in the checkout at the same time.
    source = PROJECT / "source"
    shutil.copytree(CLIENTS / "node", source, symlinks=True, ignore=shutil.ignore_patterns("dist", "*.tgz"))
    run(source, "npm", "pack", "--silent")
    (PROJECT / "package.json").write_text("{}")
    run(PROJECT, "npm", "install", "--offline", "--no-audit", *source.glob("*.tgz"))
    Path(MAIN).write_text(PROGRAM)


class Holders:
    """Programs that each hold the key of their name, in synchronous work that lasts until `finish`."""

    def __init__(self, site, commands, lease=LEASE, **variables):
        self.site = site
        self.lease = lease
        scheme = "https" if site.tls else "http"
        urls = ",".join(f"{scheme}://{HOST}:{HTTP + node}" for node in site.nodes)
        (site.dir / "secret").write_text(SECRET)
        defaults = {"TICKETING_URL": urls, "TICKETING_SECRET_FILE": "secret", "LEASE": str(lease)}
        self.processes = {}
        for key, command in commands.items():
            self.processes[key] = site.spawn(key, command, KEY=key, **(defaults | variables))
            eventually((site.dir / f"{key}.started").exists)

    def outlast_a_lease(self):
        time.sleep(self.lease + 1)

    def finish(self):
        """Returns the distinct results. A call succeeds only if its release finds the hold."""
        (self.site.dir / "finish").touch()
        for key, process in self.processes.items():
            assert process.wait(TIMEOUT) == 0, key
        return {(self.site.dir / f"{key}.out").read_text().strip() for key in self.processes}


def is_held(site, key):
    return bool(site.call(HTTP + 1, "/v1/watch", key=key)["holders"])


class SynchronousWork(unittest.TestCase):
    def assert_keeps_locks(self, holders):
        holders.outlast_a_lease()
        self.assertEqual(holders.finish(), {"succeeded"})

    def test_keeps_its_lock_over_tls_through_a_rotation_of_the_secret(self):
        with Deployment(tls=True) as site:
            site.start(1)
            holders = Holders(site, RUNTIMES, TICKETING_TLS_CA="ca.pem")
            (site.dir / "secret").write_text(SECRET[::-1])
            (site.dir / "credentials").write_text(f"tests {SECRET[::-1]} *\n")
            site.reload(1)
            self.assert_keeps_locks(holders)

    def test_keeps_its_lock_at_a_host_name_with_the_runtimes_cas(self):
        with Deployment(tls=True) as site:
            command = (
                "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=node -keyout key.pem"
                " -out cert.pem -CA ca.pem -CAkey ca.key -addext basicConstraints=CA:FALSE"
                " -addext subjectAltName=DNS:localhost"
            )
            run(site.dir, *command.split())
            with socket.create_server(("127.0.0.1", 0)) as probe:
                port = probe.getsockname()[1]
            site.options.append(f"--listen-http=127.0.0.1:{port}")
            site.start_node(1, has_http=False)
            eventually(lambda: socket.create_connection(("127.0.0.1", port)).close() is None)
            variables = {"TICKETING_URL": f"https://localhost:{port}", "NODE_EXTRA_CA_CERTS": str(site.dir / "ca.pem")}
            self.assert_keeps_locks(Holders(site, RUNTIMES, **variables))

    def test_keeps_its_lock_when_the_leader_that_it_uses_is_killed(self):
        with Deployment() as site:
            site.start(3)
            leader = site.leader()
            nodes = sorted(site.nodes, key=lambda node: node != leader)
            urls = ",".join(f"http://{HOST}:{HTTP + node}" for node in nodes)
            holders = Holders(site, RUNTIMES, CLUSTER_LEASE, TICKETING_URL=urls)
            site.stop(leader, signal.SIGKILL)
            self.assert_keeps_locks(holders)

    def test_keeps_its_lock_in_a_minified_bundle(self):
        with Deployment() as site:
            commands = {}
            for kind, file in (("cjs", site.dir / "bundle.cjs"), ("esm", site.dir / "bundle.mjs")):
                options = ["--bundle", "--minify", "--keep-names", "--platform=node", "--log-level=warning"]
                run(PROJECT, "esbuild", MAIN, *options, f"--format={kind}", f"--outfile={file}")
                commands[kind] = ["node", str(file)]
            site.start(1)
            self.assert_keeps_locks(Holders(site, commands))

    def test_fails_after_a_break(self):
        with Deployment() as site:
            site.start(1)
            holders = Holders(site, RUNTIMES)
            holders.outlast_a_lease()
            for key in RUNTIMES:
                admin = [f"--admin={HOST}:{ADMIN + 1}", "--admin-token-file=admin.token"]
                run(site.dir, "ticketing", "locks", "break", "--yes", *admin, key)
            self.assertEqual(holders.finish(), {"not_held"})

    def test_fails_if_no_server_confirms_in_time(self):
        with Deployment() as site:
            site.start(1)
            holders = Holders(site, RUNTIMES)
            site.stop(1)
            holders.outlast_a_lease()
            self.assertEqual(holders.finish(), {"expired"})

    def test_loses_its_lock_after_the_maximum_hold(self):
        with Deployment() as site:
            site.start(1)
            holders = Holders(site, RUNTIMES, MAX_HOLD=str(LEASE + 1))
            eventually(lambda: not any(is_held(site, key) for key in RUNTIMES))
            self.assertEqual(holders.finish(), {"max_hold"})
