"""The Go, Java and Node libraries report the results of jobs to a real server."""

import shutil
import tempfile
import time
import unittest
import uuid
from pathlib import Path

from deployment import HOST, HTTP, SECRET, Deployment, eventually
from libraries import CLIENTS, run
from shim import Shim

SHIMS: dict[str, list[str]] = {}
# The types of the errors that the shims' work fails with.
REASONS = {"go": "*errors.errorString", "java": "java.lang.ArithmeticException", "node": "Error"}


def setUpModule() -> None:
    """Builds outside the checkout, where other test files build concurrently."""
    build = Path(tempfile.mkdtemp())
    unittest.addModuleCleanup(shutil.rmtree, build)
    run(CLIENTS / "go", "go", "build", "-o", build / "go-shim", "./internal/shim")
    classes = f"{build}:/usr/share/java/gson.jar"
    programs = [CLIENTS / f"java/src/test/java/ticketing/{name}.java" for name in ("Shim", "MockServer")]
    sources = [*CLIENTS.glob("java/src/main/java/ticketing/*.java"), *programs]
    run(build, "javac", "-cp", classes, "-d", build, *sources)
    shutil.copytree(CLIENTS / "node", build / "node", symlinks=True, ignore=shutil.ignore_patterns("dist", "*.tgz"))
    run(build / "node", "npm", "run", "build")
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", classes]
    SHIMS.update(
        go=[str(build / "go-shim")], java=[*java, "ticketing.Shim"], node=["node", str(build / "node/test/shim.js")]
    )


class Results(unittest.TestCase):
    """Each library has its own key on one standalone server."""

    def setUp(self):
        self.site = self.enterContext(Deployment())
        self.site.options.append("--state-dir=state")
        self.site.start(1)
        self.url = f"http://{HOST}:{HTTP + 1}"

    def shims(self):
        return {name: Shim(self.site, command, addresses=[self.url], secret=SECRET) for name, command in SHIMS.items()}

    def run_job(self, shim, key, number, result, **options):
        """Runs a job, and returns what the server then stores."""
        call = shim.start("once", key=key, number=number, lease_ms=30_000, **options)
        shim.expect(call, "started")
        shim.expect(call, result)
        return self.read(key)

    def read(self, key):
        hold = {"key": key, "request_id": str(uuid.uuid4())}
        token = eventually(lambda: self.site.call(HTTP + 1, "/v1/acquire", wait=10, **hold).get("token"))
        job = self.site.call(HTTP + 1, "/v1/advance", token=token, number=0, **hold)
        self.site.call(HTTP + 1, "/v1/release", key=key, token=token)
        return job

    def test_failures_are_counted_until_a_success(self):
        for language, shim in self.shims().items():
            with self.subTest(language):
                for count in (1, 2):
                    job = self.run_job(shim, language, 1, "failed", fail="hunter2")
                    self.assertEqual((job["number"], job["failure"]["count"]), (0, count))
                    self.assertEqual(job["failure"]["reason"], REASONS[language])
                    self.assertRegex(job["failure"]["label"], rf" pid {shim.process.pid}$")
                job = self.run_job(shim, language, 1, "ran")
                self.assertEqual((job["number"], job["failure"]), (1, None))

    def test_at_most_once_run_ends_with_its_result(self):
        for language, shim in self.shims().items():
            with self.subTest(language):
                job = self.run_job(shim, language, 1, "failed", at_most_once=True, fail="hunter2")
                self.assertEqual((job["number"], job["started"], job["last_success"]), (1, False, 0))
                self.assertEqual(job["failure"]["count"], 1)
                job = self.run_job(shim, language, 2, "ran", at_most_once=True)
                self.assertEqual((job["number"], job["started"], job["failure"]), (2, False, None))
                self.assertGreater(job["last_success"], 0)

    def test_due_time_is_stored_until_a_run_has_none(self):
        for language, shim in self.shims().items():
            with self.subTest(language):
                before = int(time.time())
                job = self.run_job(shim, language, 1, "ran", expect_next_ms=3_600_000)
                self.assertTrue(before <= job["due"] - 3600 <= time.time(), job)
                self.assertEqual(self.run_job(shim, language, 2, "ran")["due"], 0)

    def test_at_most_once_run_whose_process_dies_stays_started(self):
        for language, shim in self.shims().items():
            with self.subTest(language):
                call = shim.start("once", key=language, number=1, lease_ms=3000, at_most_once=True, hang=True)
                shim.expect(call, "started")
                shim.process.kill()
                job = self.read(language)
                self.assertEqual((job["number"], job["started"], job["last_success"]), (1, True, 0))
