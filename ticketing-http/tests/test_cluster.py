"""Forwarding through leader changes, with TLS and behind nginx."""

import signal
import subprocess
import time
import unittest
import uuid

from deployment import ADMIN, CLIENT, HOST, HTTP, PEER, PROXY, SECRET, TIMEOUT, Deployment, eventually
from local_nodes import freeze


class Forwarding(unittest.TestCase):
    def queue(self, site, ports):
        """Takes a lock and queues one request on each port. Returns the hold and the pending responses."""
        held = site.call(ports[0], "/v1/acquire", key="k", lease=250, wait=60)
        waiting = []
        for port in ports:
            waiting.append(site.send(port, "/v1/acquire", key="k", lease=250, wait=600, request_id=str(uuid.uuid4())))
            site.await_waiters("k", len(waiting))
        return held, waiting

    def assert_granted_in_order(self, site, port, held, waiting):
        site.await_waiters("k", len(waiting))
        for receive in waiting:
            self.assertEqual(site.call(port, "/v1/release", key="k", token=held["token"]), {"released": True})
            previous, held = held, receive()
            self.assertGreater(held.get("token", 0), previous["token"], held)

    def test_waiters_on_followers_keep_their_order_when_the_leader_dies_or_freezes(self):
        for fault in (subprocess.Popen.kill, freeze):
            with self.subTest(fault.__name__), Deployment(tls=True) as site:
                site.start(3)
                leader = site.leader()
                ports = [HTTP + node for node in site.nodes if node != leader]
                held, waiting = self.queue(site, ports * 6)
                fault(site.nodes.pop(leader))
                self.assert_granted_in_order(site, ports[0], held, waiting)

    def test_a_release_that_the_leader_never_confirmed_does_not_report_a_lost_lock(self):
        with Deployment() as site:
            site.start(5)
            leader = site.leader()
            node, *others = (node for node in site.nodes if node != leader)
            acquire = {"key": "k", "lease": 250, "wait": 60, "request_id": str(uuid.uuid4())}
            token = eventually(lambda: site.call(HTTP + node, "/v1/acquire", **acquire).get("token"))
            for other in others:
                freeze(site.nodes[other])
            receive = site.send(HTTP + node, "/v1/release", key="k", token=token)
            time.sleep(0.3)  # The release is replicated to this node, but cannot commit.
            site.stop(leader)
            for other in others:
                site.nodes[other].send_signal(signal.SIGCONT)
            reply = receive()
            self.assertTrue(reply.get("released") or reply.get("definite") is False, reply)

    def test_waiters_behind_nginx_keep_their_order_through_graceful_restarts(self):
        with Deployment() as site:
            site.start(3)
            site.start_nginx(tuned=True)
            held, waiting = self.queue(site, [PROXY] * 12)
            site.replace_leader(signal.SIGTERM)
            self.assert_granted_in_order(site, PROXY, held, waiting)

    def test_a_batch_on_a_follower_queues_in_order_and_keeps_it_when_the_leader_dies(self):
        with Deployment() as site:
            site.start(3)
            port = HTTP + site.leader() % 3 + 1
            held = site.call(port, "/v1/acquire", key="k", lease=250, wait=60)
            acquires = [{"key": "k", "lease": 250, "wait": 600, "request_id": str(uuid.uuid4())} for _ in range(12)]

            def positions():
                results = site.call(port, "/v1/batch", operations=[it | {"op": "acquire"} for it in acquires])[
                    "results"
                ]
                return all("position" in result for result in results) and [result["position"] for result in results]

            polls = zip(acquires, eventually(positions), strict=True)
            waiting = [site.send(port, "/v1/acquire", **acquire, position=position) for acquire, position in polls]
            site.stop(site.leader())
            self.assert_granted_in_order(site, port, held, waiting)

    def test_requests_reach_a_leader_that_joined_later_and_has_no_http_port(self):
        with Deployment(tls=True) as site:
            site.start(3)
            held, waiting = self.queue(site, [HTTP + node for node in site.nodes])
            site.list_nodes(4)
            site.start_node(4, has_http=False)
            for change in (f"add 4 {HOST}:{PEER + 4}", "promote 4", "transfer 4"):
                command = f"ticketing cluster {change} --yes --admin {HOST}:{ADMIN + 1} --tls-ca ca.pem".split()
                command.append("--admin-token-file=admin.token")
                eventually(lambda command=command: site.spawn("change", command).wait(TIMEOUT) == 0)
            self.assertEqual(site.leader(), 4)
            self.assert_granted_in_order(site, HTTP + 1, held, waiting)

    def test_a_node_without_quorum_confirms_nothing_and_fails_its_health_check(self):
        with Deployment() as site:
            site.start(3)
            leader = site.leader()
            port = HTTP + leader
            held = site.call(port, "/v1/acquire", key="k", lease=250, wait=60)
            for node in site.nodes.keys() - {leader}:
                site.stop(node)
            for receive in (
                site.send(port, "/v1/acquire", key="free"),
                site.send(port, "/v1/acquire", key="k", request_id=held["request_id"]),
                site.send(port, "/v1/renew", key="k", token=held["token"], request_id=held["request_id"]),
                site.send(port, "/v1/cancel", request_id=str(uuid.uuid4())),
                site.send(port, "/v1/advance", key="k", token=held["token"], request_id=held["request_id"], number=1),
            ):
                problem = receive()
                self.assertEqual((problem["code"], problem["definite"]), ("unavailable", False))
            operations = [
                {"op": "acquire", "key": "free", "wait": 60, "request_id": str(uuid.uuid4())},
                {"op": "release", "key": "k", "token": held["token"]},
            ]
            results = site.call(port, "/v1/batch", operations=operations)["results"]
            self.assertEqual([(it["code"], it["definite"]) for it in results], [("unavailable", False)] * 2)
            eventually(lambda: site.call(port, "/readyz").get("status") == 503)
            self.assertEqual(site.call(port, "/v1/acquire", key="free", wait=1)["code"], "unavailable")

    def test_default_nginx_without_a_secret_gets_advice_that_works(self):
        for tuned, expected in ((False, "proxy_set_header Host $http_host;"), (True, "valid_for")):
            with Deployment(has_secret=False) as site:
                site.start(1)
                site.start_nginx(tuned=tuned)
                self.assertIn(expected, str(site.call(PROXY, "/v1/acquire", key="k")))

    def test_the_certificate_is_reloaded_and_plaintext_gets_advice(self):
        with Deployment(tls=True) as site:
            site.start(1)
            held, waiting = self.queue(site, [HTTP + 1])
            site.issue_certificate()
            site.nodes[1].send_signal(signal.SIGHUP)
            site.await_ready()
            self.assert_granted_in_order(site, HTTP + 1, held, waiting)
            site.spawn("curl", ["curl", f"http://{HOST}:{HTTP + 1}/readyz"]).wait(TIMEOUT)
            self.assertIn("use https://", (site.dir / "curl.out").read_text())
            eventually(lambda: "received plaintext HTTP" in (site.dir / "node1.log").read_text())

    def test_live_holders_are_not_shown_as_disconnected_after_a_leader_change(self):
        with Deployment() as site:
            site.start(3)
            follower = max(site.nodes.keys() - {site.leader()})
            held = site.call(HTTP + follower, "/v1/acquire", key="http", lease=250, wait=60)
            command = f"ticketing run --server {HOST}:{CLIENT + follower} --renew --lease 15 --wait 60 tcp -- sleep 600"
            holder = site.spawn("run", command.split(), TICKETING_SECRET=SECRET)

            def origin(key):
                lock = site.call(ADMIN + site.leader(), f"/api/locks/{key}")
                return lock.get("peer") or lock.get("via")

            self.assertEqual(origin("http"), "http")
            eventually(lambda: origin("tcp"))
            site.replace_leader(signal.SIGTERM)
            renewal = {"key": "http", "token": held["token"], "request_id": held["request_id"]}
            eventually(lambda: "valid_for" in site.call(HTTP + follower, "/v1/renew", **renewal))
            self.assertEqual(origin("http"), "http")
            eventually(lambda: origin("tcp"))
            self.assertIsNone(holder.poll())

    def test_a_request_that_got_locked_is_never_granted_through_another_node(self):
        with Deployment() as site:
            site.start(3)
            for attempt in range(9):
                first, second = HTTP + 1 + attempt % 3, HTTP + 1 + (attempt + 1) % 3
                held = site.call(first, "/v1/acquire", key="k", lease=250, wait=60)
                request = {"key": "k", "wait": attempt // 3, "request_id": str(uuid.uuid4())}
                self.assertEqual(site.call(first, "/v1/acquire", **request).get("code"), "locked")
                site.call(first, "/v1/release", key="k", token=held["token"])
                self.assertEqual(site.call(second, "/v1/acquire", **request).get("code"), "request_finished")
