"""One Go process renews many holds in batches."""

import subprocess
import unittest

from deployment import HOST, HTTP, ROOT, SECRET, TIMEOUT, Deployment, eventually


class ManyHolds(unittest.TestCase):
    def test_50_000_holds_survive_a_leader_kill_over_16_connections(self):
        with Deployment() as site:
            program, output = str(site.dir / "holds"), site.dir / "holds.out"
            subprocess.run(["go", "build", "-o", program, "./internal/holds"], cwd=ROOT / "clients/go", check=True)
            site.start(3)
            # The client starts at the leader, so the kill also breaks its connections.
            leader = site.leader()
            urls = [f"http://{HOST}:{HTTP + node}" for node in sorted(site.nodes, key=lambda node: node != leader)]
            holder = site.spawn("holds", [program, "50000"], TICKETING_URL=",".join(urls), TICKETING_SECRET=SECRET)
            eventually(lambda: output.read_text() or holder.poll() is not None)
            site.stop(site.leader())
            holder.terminate()
            self.assertEqual(holder.wait(TIMEOUT), 0)
            self.assertIn(int(output.read_text().split()[-1]), range(1, 17))
