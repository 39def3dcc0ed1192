"""The curl example, and the installed libraries of clients/, against real servers and proxies."""

import json
import re
import signal
import socket
import subprocess
import tempfile
import threading
import time
import unittest
from http.server import BaseHTTPRequestHandler, HTTPServer
from pathlib import Path

import libraries
from deployment import ADMIN, HOST, HTTP, PROXY, ROOT, SECRET, TIMEOUT, Deployment, eventually
from local_nodes import freeze
from shim import Shim

EXAMPLES = ROOT / "examples/http"
VARIABLES = {"TICKETING_URL": f"http://{HOST}:{PROXY}", "TICKETING_SECRET": SECRET}
DIRECT = VARIABLES | {"TICKETING_URL": f"http://{HOST}:{HTTP + 1}"}
LEASE = 15

BUILD = tempfile.TemporaryDirectory()
INSTALLED: dict[str, libraries.Programs] = {}


def setUpModule() -> None:
    unittest.addModuleCleanup(BUILD.cleanup)
    INSTALLED.update(libraries.install_all(Path(BUILD.name)))


class NodePackage(unittest.TestCase):
    def test_both_kinds_of_module_type_check_and_share_one_copy_of_each_class(self):
        project = Path(BUILD.name, "node")
        for name in ("typed.ts", "typed.cts", "typed.mts"):
            (project / name).write_text(libraries.TYPED)
        (project / "mixed.mts").write_text(libraries.MIXED)
        for module, resolution, sources, programs in (
            ("commonjs", "node10", ["typed.ts"], ["typed.js"]),
            ("es2020", "node10", ["typed.ts"], []),
            ("node16", "node16", ["typed.mts", "mixed.mts"], ["typed.cjs", "typed.mjs", "mixed.mjs"]),
        ):
            with self.subTest(module=module, resolution=resolution):
                options = ["--target", "es2020", "--module", module, "--moduleResolution", resolution]
                libraries.run(project, "tsc", "--strict", "--skipDefaultLibCheck", *options, *sources)
                for program in programs:
                    # Node before 20.19 cannot require an ES module.
                    libraries.run(project, "node", "--no-experimental-require-module", program)

    def test_bundlers_get_es_modules_with_the_same_exports(self):
        script = """
            import assert from "node:assert/strict";
            import { createRequire } from "node:module";
            import * as bundled from "ticketing-client";
            assert.deepEqual(Object.keys(bundled), Object.keys(createRequire(import.meta.url)(process.argv[1])).sort());
        """
        project = Path(BUILD.name, "node")
        package = project / "node_modules/ticketing-client"
        libraries.run(project, "node", "--conditions=module", "--input-type=module", "--eval", script, package)


class Release(unittest.TestCase):
    """The last release's examples and shims with today's libraries."""

    @classmethod
    def setUpClass(cls):
        directory = Path(BUILD.name, "release")
        directory.mkdir()
        cls.installed = libraries.install_all(directory, libraries.extract_release(directory))

    def test_examples_work_time_out_and_stop_at_a_loss(self):
        for name, programs in self.installed.items():
            with self.subTest(name), Deployment() as site:
                site.start(1)

                def start(wait, work, programs=programs, site=site):
                    return site.spawn("work", [*programs.lock, "k", str(wait), str(work)], **DIRECT)

                self.assertEqual(start(60, 1).wait(TIMEOUT), 0)
                holder = start(60, 600)
                token = eventually(lambda site=site: site.call(ADMIN + 1, "/api/locks/k").get("token"))
                self.assertEqual(start(1, 1).wait(TIMEOUT), 75)
                site.call(ADMIN + 1, "/api/locks/k/break", token=token)
                self.assertEqual(holder.wait(TIMEOUT), 80)

    def test_leaders_are_elected_and_resign(self):
        for name, programs in self.installed.items():
            with self.subTest(name), Deployment() as site:
                site.start(1)
                leader, output = site.spawn("election", [*programs.leader, name], **DIRECT), site.dir / "election.out"
                eventually(lambda output=output: {"leads", "sees"} <= set(output.read_text().split()))
                leader.terminate()
                leader.wait(TIMEOUT)
                self.assertIn(f"{name} stops", output.read_text())
                self.assertIn("token", site.call(HTTP + 1, "/v1/acquire", key="leader"))

    def test_shims_acquire_watch_and_release(self):
        with Deployment() as site:
            site.start(1)
            for name, programs in self.installed.items():
                with self.subTest(name):
                    shim = Shim(site, programs.shim, addresses=[DIRECT["TICKETING_URL"]], secret=SECRET)
                    ticket, watch = shim.acquire(key=name), shim.start("watch", key=name)
                    self.assertEqual(shim.expect(watch, "holders")["holders"][0]["token"], ticket["token"])
                    self.assertEqual(shim.acquire("timeout", key=name)["blocker"]["token"], ticket["token"])
                    shim.release(ticket)
                    self.assertEqual(shim.expect(watch, "holders")["holders"], [])
                    shim.expect(shim.start("close"), "closed")


class Curl(unittest.TestCase):
    def test_it_names_a_missing_argument_or_url(self) -> None:
        for count, name in enumerate(("KEY", "WAIT_SECONDS", "WORK_SECONDS", "TICKETING_URL")):
            command = ["env", "-u", "TICKETING_URL", f"{EXAMPLES}/lock.sh", *["k", "60", "5"][:count]]
            result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
            self.assertEqual(result.returncode, 64)
            self.assertRegex(result.stderr, f"^missing [a-z ]*{name};")

    def test_it_points_to_readyz_without_a_definite_response(self) -> None:
        with socket.socket() as unused:
            unused.bind(("127.0.0.1", 0))
            url = f"TICKETING_URL=http://127.0.0.1:{unused.getsockname()[1]}"
            command = ["env", url, f"{EXAMPLES}/lock.sh", "k", "0", "1"]
            result = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
        self.assertEqual(result.returncode, 75)
        self.assertIn("/readyz", result.stderr)

    def test_it_polls_with_its_position_and_outlasts_a_busy_renewal(self) -> None:
        requests = []
        replies = {
            "/v1/acquire": [
                (409, {"code": "still_waiting", "definite": False, "wait": 40, "position": "p"}),
                (200, {"token": 7, "waited": 0, "valid_for": LEASE * 2 / 3 - 1}),
            ],
            "/v1/renew": [(429, {"code": "busy", "definite": True}), (200, {"waited": 0, "valid_for": 250})],
            "/v1/cancel": [(200, {"cancelled": "hold"})],
        }

        class Scripted(BaseHTTPRequestHandler):
            def do_POST(self) -> None:
                requests.append(json.loads(self.rfile.read(int(self.headers["Content-Length"]))))
                status, body = replies[self.path].pop(0)
                self.send_response(status)
                self.end_headers()
                self.wfile.write(json.dumps(body).encode())

        with Deployment() as site, HTTPServer((HOST, PROXY), Scripted) as server:
            threading.Thread(target=server.serve_forever, daemon=True).start()
            code = site.spawn("work", [f"{EXAMPLES}/lock.sh", "k", "60", "5"], **VARIABLES).wait(TIMEOUT)
            server.shutdown()
            self.assertEqual(code, 0)
        self.assertFalse(any(replies.values()), replies)
        self.assertEqual([(sent["poll"], sent.get("position")) for sent in requests[:2]], [(20, None), (20, "p")])


class Examples(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.libraries = {name: programs.lock for name, programs in INSTALLED.items()}
        cls.programs = {"curl": [f"{EXAMPLES}/lock.sh"], **cls.libraries}

    def start_all(self, site, *, wait, work, key=None):
        """Starts each example, by default on its own key. All append their work to one file."""
        return [
            site.spawn("work", [*command, key or name, str(wait), str(work)], **VARIABLES)
            for name, command in self.programs.items()
        ]

    def tokens(self, site):
        return [int(line.split()[-1]) for line in (site.dir / "work.out").read_text().splitlines()]

    def await_holders(self, site, count):
        eventually(lambda: len(set(self.tokens(site))) >= count)

    def assert_exit(self, processes, code):
        self.assertEqual([process.wait(TIMEOUT) for process in processes], [code] * len(processes))

    def test_installed_libraries_take_a_lock(self):
        with Deployment() as site:
            site.start(1)
            commands = [[*command, "k", "60", "1"] for command in self.libraries.values()]
            commands.append(libraries.compile_typescript(Path(BUILD.name, "node"), DIRECT["TICKETING_URL"], SECRET))
            self.assert_exit([site.spawn("work", command, **DIRECT) for command in commands], 0)
            self.assertEqual(len(set(self.tokens(site))), len(commands))
            self.assertIn("token", site.call(HTTP + 1, "/v1/acquire", keys=["k", "typescript"]))

    def test_libraries_wait_behind_a_proxy_that_does_not_know_the_batch_route(self):
        allowed = "{ path /v1/acquire /v1/renew /v1/release /v1/cancel /v1/watch }"
        # Without a backend for a request, HAProxy responds with 503.
        rules = {"denied": f"http-request deny unless {allowed}", "unrouted": ""}
        for kind, rule in rules.items():
            with self.subTest(kind), Deployment() as site:
                site.start(1)
                timeouts = "".join(f"  timeout {name} 60s\n" for name in ("connect", "client", "server"))
                site.run_haproxy(
                    PROXY,
                    f"defaults\n  mode http\n{timeouts}"
                    f"frontend front\n  bind {HOST}:{PROXY}\n  {rule}\n  use_backend locks if {allowed}\n"
                    f"backend locks\n  server node {HOST}:{HTTP + 1}\n",
                )
                holder = site.call(HTTP + 1, "/v1/acquire", key="k", lease=250)
                waiters = [
                    site.spawn(name, [*command, "k", "60", "1"], **VARIABLES)
                    for name, command in self.libraries.items()
                ]
                site.await_waiters("k", len(waiters))
                site.call(HTTP + 1, "/v1/release", key="k", token=holder["token"])
                self.assert_exit(waiters, 0)
                if kind == "denied":
                    for name in self.libraries:
                        self.assertIn("/v1/batch", (site.dir / f"{name}.log").read_text())

    def test_they_renew_through_a_failover_and_stop_when_the_lock_is_broken(self):
        with Deployment() as site:
            site.start(3)
            site.start_nginx(tuned=True)
            running = self.start_all(site, wait=60, work=600)
            self.await_holders(site, len(running))
            site.replace_leader()
            time.sleep(LEASE)
            self.assert_exit(self.start_all(site, wait=1, work=1), 75)
            admin = ADMIN + site.leader()
            for key, process in zip(self.programs, running):
                self.assertIsNone(process.poll())
                site.call(admin, f"/api/locks/{key}/break", token=site.call(admin, f"/api/locks/{key}")["token"])
            self.assert_exit(running, 80)

    def test_they_stop_by_the_deadline_when_the_server_is_gone(self):
        with Deployment() as site:
            site.start(1)
            site.start_nginx(tuned=True)
            running = self.start_all(site, wait=60, work=600)
            self.await_holders(site, len(running))
            site.stop(1)
            time.sleep(LEASE)
            steps = self.tokens(site)
            self.assert_exit(running, 80)
            self.assertEqual(self.tokens(site), steps)


class Election(unittest.TestCase):
    def events(self, site, verb):
        """Returns the address and token of each line with this verb."""
        lines = re.findall(rf"(?m)^(\w+) {verb} with token (\d+)$", (site.dir / "election.out").read_text())
        return [(address, int(token)) for address, token in lines]

    def await_term(self, site, number, candidates):
        """Returns the leader and token of a term, once every candidate's watch has reported them."""
        leader, token = eventually(lambda: self.events(site, "leads")[number:])[0]
        eventually(lambda: {(name, token) for name in candidates} <= set(self.events(site, f"sees {leader}")))
        site.await_waiters("leader", len(candidates) - 1)
        return leader, token

    def test_each_library_leads_is_deposed_and_resigns_while_the_others_watch(self):
        with Deployment() as site:
            site.start(3)
            site.start_nginx(tuned=True)
            candidates = {
                name: site.spawn("election", [*programs.leader, name], **VARIABLES)
                for name, programs in INSTALLED.items()
            }
            terms = [self.await_term(site, 0, candidates)]
            for _ in INSTALLED:
                site.replace_leader()
                site.await_waiters("leader", len(candidates) - 1)
                self.assertEqual(self.events(site, "stops"), terms[:-1], "a failover deposed the leader")
                site.call(ADMIN + site.leader(), "/api/locks/leader/break", token=terms[-1][1])
                terms.append(self.await_term(site, len(terms), candidates))
            self.assertEqual({leader for leader, _ in terms[:-1]}, set(INSTALLED))

            while candidates:
                leader, token = terms[-1]
                resigning = candidates.pop(leader)
                resigning.terminate()
                resigning.wait(TIMEOUT)
                self.assertNotEqual(site.call(ADMIN + site.leader(), "/api/locks/leader").get("token"), token)
                if candidates:
                    terms.append(self.await_term(site, len(terms), candidates))
            self.assertEqual(self.events(site, "leads"), terms)
            self.assertEqual(self.events(site, "stops"), terms)
            self.assertEqual(terms, sorted(terms, key=lambda term: term[1]))


class Features(unittest.TestCase):
    def shims(self, site, ports, **settings):
        """Opens a client of each library."""
        scheme = "https" if site.tls else "http"
        addresses = [f"{scheme}://{HOST}:{port}" for port in ports]
        return {name: Shim(site, each.shim, addresses=addresses, **settings) for name, each in INSTALLED.items()}

    def test_the_jar_passes_every_conformance_case(self):
        suite = ["ticketing-conformance", "client", "--http", "--strict", "--require=jobs", "--timeout=50", "--"]
        subprocess.run([*suite, *INSTALLED["java"].shim], check=True)

    def test_a_grant_that_arrives_during_a_pause_of_the_process_is_used(self):
        with Deployment() as site:
            site.start(1)
            shims = {name: shim for name, shim in self.shims(site, [HTTP + 1], secret=SECRET).items() if name != "java"}
            freeze(site.nodes[1])
            acquires = {name: shim.start_acquire(key=name) for name, shim in shims.items()}
            time.sleep(1)
            for shim in shims.values():
                freeze(shim.process)
            site.nodes[1].send_signal(signal.SIGCONT)
            time.sleep(6)
            for name, shim in shims.items():
                shim.process.send_signal(signal.SIGCONT)
                shim.expect(acquires[name], "ticket")

    def test_a_standalone_server_among_several_entries_is_refused_and_keeps_nothing(self):
        with Deployment() as site:
            site.start(1)
            site.call(HTTP + 1, "/v1/acquire", key="held", lease=250)
            for name, shim in self.shims(site, [HTTP + 2, HTTP + 1], secret=SECRET).items():
                with self.subTest(name):
                    for call in (
                        shim.start_acquire(key=name, lease_ms=250_000),
                        shim.start_acquire(key="held"),
                        shim.start_acquire(key="held", wait_ms=600_000),
                        shim.start("watch", key="held"),
                        shim.start("once", key=f"{name}/job", number=1, lease_ms=250_000),
                    ):
                        self.assertIn("list one entry", shim.expect(call, "invalid")["detail"])
                    self.assertIn("token", site.call(HTTP + 1, "/v1/acquire", keys=[name, f"{name}/job"]))
                    self.assertEqual(site.call(ADMIN + 1, "/api/locks/held")["waiters"], 0)
            for name, shim in self.shims(site, [HTTP + 1, HTTP + 1], secret=SECRET).items():
                shim.acquire(key=f"{name}/repeated")

    def test_each_poll_replaces_the_wait_so_that_an_endless_wait_keeps_its_position(self):
        with Deployment() as site:
            site.start(1)
            holder = site.call(HTTP + 1, "/v1/acquire", key="k")
            for _ in range(5):
                reply = site.call(HTTP + 1, "/v1/acquire", key="k", request_id="ab" * 16, wait=3, poll=1)
                self.assertEqual(reply["code"], "still_waiting")
            site.call(HTTP + 1, "/v1/release", key="k", token=holder["token"])
            self.assertIn("token", site.call(HTTP + 1, "/v1/acquire", key="k", request_id="ab" * 16, wait=3))

    def test_limits_key_sets_and_blockers_with_tokens_above_63_bits(self):
        first = 2**63 + 1
        with Deployment() as site:
            site.options.append(f"--first-token={first}")
            site.start(1)
            for name, shim in self.shims(site, [HTTP + 1], secret=SECRET).items():
                with self.subTest(name):
                    permits = [shim.acquire(key="pool", limit=2, label=f"{name} é") for _ in range(2)]
                    self.assertEqual([permit["slot"] for permit in permits], [0, 1])
                    self.assertGreaterEqual(int(permits[0]["token"]), first)
                    for request in ({"key": "pool", "limit": 2}, {"keys": ["free", "pool"], "wait_ms": 2000}):
                        blocker = shim.acquire("timeout", **request)["blocker"]
                        self.assertEqual((blocker["key"], blocker["holders"]), ("pool", 2))
                        self.assertEqual(blocker["label"], f"{name} é")
                        self.assertIn(blocker["token"], [permit["token"] for permit in permits])
                    waiter = shim.start_acquire(key="pool", limit=2, wait_ms=60_000)
                    site.await_waiters("pool", 1)
                    shim.release(permits.pop())
                    permits.append(shim.expect(waiter, "ticket"))
                    self.assertEqual(permits[1]["slot"], 1)

                    readers = [shim.acquire(key="catalog", shared=True) for _ in range(3)]
                    abandoned = shim.start_acquire(key="catalog", wait_ms=600_000)
                    site.await_waiters("catalog", 1)
                    shim.start("cancel", of=abandoned)
                    site.await_waiters("catalog", 0)
                    writer = shim.start_acquire(keys=["catalog", "pool"], wait_ms=60_000)
                    for ticket in permits + readers:
                        shim.release(ticket)
                    shim.release(shim.expect(writer, "ticket"))

    def test_holds_and_watches_survive_a_rotated_secret_and_a_frozen_leader_over_tls(self):
        with Deployment(tls=True) as site:
            site.start(3)
            secret_file = site.dir / "client.secret"
            secret_file.write_text(f"{SECRET}\n")
            ports = [HTTP + site.leader(), *(HTTP + node for node in site.nodes if node != site.leader())]
            shims = self.shims(site, ports, secret_file=str(secret_file), ca_file=str(site.dir / "ca.pem"))
            held, watches = {}, {}
            for name, shim in shims.items():
                held[name] = shim.acquire(key=name, lease_ms=LEASE * 1000, wait_ms=60_000, label=name)
                watches[name] = shim.start("watch", key=name)
                holder = {"token": held[name]["token"], "slot": 0, "limit": 1, "label": name}
                self.assertEqual(shim.expect(watches[name], "holders")["holders"], [holder])

            rotated = SECRET[::-1]
            for secrets in ([SECRET, rotated], [rotated]):
                (site.dir / "credentials").write_text("".join(f"tests {secret} *\n" for secret in secrets))
                for node in site.nodes:
                    site.reload(node)
                secret_file.write_text(f"{rotated}\n")
            freeze(site.nodes.pop(site.leader()))
            time.sleep(LEASE + 1)

            for name, shim in shims.items():
                shim.release(held[name])
                self.assertEqual(shim.expect(watches[name], "holders")["holders"], [])
