"""Checks the server against the OpenAPI document that it serves, and against clients generated from it."""

import json
import os
import shutil
import subprocess
import unittest
from pathlib import Path

from deployment import HOST, HTTP, SECRET, Deployment

PROGRAMS = Path(__file__).resolve().parent / "generated"
# A 32-bit integer or a float cannot represent this token.
FIRST_TOKEN = 2**62 + 1

CONFIG = """
headers = { Authorization = "Bearer ${SECRET}" }
# The secret is disposable, and sanitizing would hide `key` and `token` in failure reports.
output.sanitization.enabled = false
generation.max-examples = 100
# This check measures the speed of the machine.
suppress-health-check = ["too_slow"]
"""


class OpenApi(unittest.TestCase):
    def test_schemathesis_finds_no_violation(self):
        with Deployment() as site:
            site.options.append("--state-dir=state")
            site.start(1)
            (site.dir / "schemathesis.toml").write_text(CONFIG)
            hooks = {"SCHEMATHESIS_HOOKS": "schemathesis_hooks", "PYTHONPATH": str(Path(__file__).resolve().parent)}
            url = f"http://{HOST}:{HTTP + 1}/v1/openapi.json"
            command = ["schemathesis", "run", url, "--checks=all", "--seed=1", "--no-color"]
            subprocess.run(
                command, cwd=site.dir, env=os.environ | hooks | {"SECRET": SECRET, "no_proxy": "*"}, check=True
            )


class GeneratedClients(unittest.TestCase):
    def output_of(self, *commands: str) -> str:
        """Runs commands beside the programs and the document of a new server. Returns the last one's output."""
        with Deployment() as site:
            site.options.append(f"--first-token={FIRST_TOKEN}")
            site.start(1)
            shutil.copytree(PROGRAMS, site.dir, dirs_exist_ok=True)
            (site.dir / "openapi.json").write_text(json.dumps(site.call(HTTP + 1, "/v1/openapi.json")))
            variables = {"TICKETING_URL": f"http://{HOST}:{HTTP + 1}", "TICKETING_SECRET": SECRET, "GOPROXY": "off"}
            for index, command in enumerate(commands):
                self.assertEqual(site.spawn(f"step{index}", command.split(), **variables).wait(), 0, command)
            return (site.dir / f"step{index}.out").read_text()

    def test_the_go_client_takes_a_lock(self) -> None:
        output = self.output_of(
            "openapi-generator-cli generate -g go -i openapi.json -o ticketing -p withGoMod=false",
            "go mod init example",
            "go run main.go",
        )
        self.assertEqual(output, f"true {FIRST_TOKEN} true still_waiting true waiter true true\n")

    def test_the_python_client_takes_a_lock(self) -> None:
        generator = shutil.which("openapi-python-client")
        assert generator, "openapi-python-client is not on the PATH"
        output = self.output_of(
            f"{generator} generate --path openapi.json --meta none --output-path generated_client --fail-on-warning",
            # The generator's environment has the client's dependencies.
            f"{Path(generator).parent}/python main.py",
        )
        self.assertEqual(output, f"True {FIRST_TOKEN} still_waiting waiter True True\n")
