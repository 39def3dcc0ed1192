"""Checks the server against the OpenAPI document that it serves."""

import os
import subprocess
import unittest
from pathlib import Path

from deployment import HOST, HTTP, SECRET, Deployment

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
            site.start(1)
            (site.dir / "schemathesis.toml").write_text(CONFIG)
            hooks = {"SCHEMATHESIS_HOOKS": "schemathesis_hooks", "PYTHONPATH": str(Path(__file__).resolve().parent)}
            url = f"http://{HOST}:{HTTP + 1}/v1/openapi.json"
            command = ["schemathesis", "run", url, "--checks=all", "--seed=1", "--no-color"]
            subprocess.run(
                command, cwd=site.dir, env=os.environ | hooks | {"SECRET": SECRET, "no_proxy": "*"}, check=True
            )
