"""Renewal and resumed acquires through real leader kills, freezes and restarts."""

from __future__ import annotations

import asyncio
import signal
import socket
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from unittest import mock

from local_nodes import LocalNodes, freeze
from support import LEASE, PATIENCE, PROGRAM, TERMS, ServerTest, until, warm_up, warm_up_async

from ticketing_client import AsyncClient, Client, Timeout, Unsupported

RENEWING = {**TERMS, "lease": 15, "auto_renew": True}


class Standalone(ServerTest):
    def test_renewed_hold_survives_a_graceful_restart(self) -> None:
        address, options = self.dead_address(), ("--state-dir", str(self.files / "state"))
        client = warm_up(self.client(self.serve(*options, address=address)))
        with client.acquire("k", **RENEWING) as ticket:
            self.server.stop()
            self.serve(*options, address=address)
            self.assertIsNone(ticket.wait_lost(17))
            self.assert_held(client, "k")

    def test_slots_and_a_watch_survive_a_graceful_restart(self) -> None:
        address, options = self.dead_address(), ("--state-dir", str(self.files / "state"))
        client = self.client(self.serve(*options, address=address))
        first, second = (client.acquire("k", limit=2, label=label, **RENEWING) for label in "ab")
        first.release()
        with ThreadPoolExecutor(1) as threads, client.watch("k") as watch, second:
            before, change = next(watch), threads.submit(next, watch)
            self.server.stop()
            self.serve(*options, address=address)
            self.assertEqual(client.holders("k", timeout=PATIENCE).version, before.version)
            with client.acquire("k", limit=2, label="c", **TERMS):
                holders = [(holder.label, holder.slot, holder.limit) for holder in change.result(PATIENCE).holders]
                self.assertEqual(holders, [("b", 1, 2), ("c", 0, 2)])


class Cluster(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.addresses = [self.dead_address() for _ in range(3)]
        self.cluster = LocalNodes(PROGRAM)
        self.addCleanup(self.cluster.close)
        self.addCleanup(self.cluster.print_logs)
        self.cluster.write_cluster_file(self.addresses, [self.dead_address() for _ in range(3)])
        for node in (1, 2, 3):
            self.start(node)
        self.observer = self.client(self.addresses)
        until(self.leader)

    def start(self, node: int) -> None:
        self.cluster.serve(node, f"--secret-file={self.secret}", "--log-level=error")

    def leader(self) -> str | None:
        with suppress(Unsupported), self.observer.acquire("probe", renewable=True, **TERMS):
            link = self.observer._engine.broker.links.serving
            return link and link.address
        return None

    @staticmethod
    def supports_sharing(client: Client) -> bool:
        with suppress(Unsupported):
            client.holders("probe", timeout=PATIENCE)
            return True
        return False

    def fail_over(self, is_frozen: bool) -> None:
        old = until(self.leader)
        node = self.addresses.index(old) + 1
        if is_frozen:
            freeze(self.cluster.nodes[node])
        else:
            self.cluster.stop(node)
        until(lambda: self.leader() not in (old, None))
        if is_frozen:
            self.cluster.nodes[node].send_signal(signal.SIGCONT)
        else:
            self.start(node)
        time.sleep(2)

    def test_lone_task_survives_failovers_on_the_direct_connection(self) -> None:
        async def main() -> None:
            async with AsyncClient(self.addresses, secret_file=self.secret) as client:
                for is_frozen in (False, True):
                    await warm_up_async(client)
                    failover = asyncio.ensure_future(asyncio.to_thread(self.fail_over, is_frozen))
                    while not failover.done():
                        async with client.acquire("k", renewable=True, **TERMS) as ticket:
                            tokens.append(ticket.token)
                    await failover

        tokens: list[int] = []
        asyncio.run(main())
        self.assertEqual(tokens, sorted(set(tokens)))

    def test_failover_keeps_slots_and_does_not_wake_a_watcher(self) -> None:
        client = self.client(self.addresses)
        until(lambda: self.supports_sharing(client))
        first, second = (client.acquire("k", limit=2, label=label, **RENEWING) for label in "ab")
        first.release()
        with ThreadPoolExecutor(1) as threads, client.watch("k") as watch:
            next(watch)
            change = threads.submit(next, watch)
            with second:
                self.fail_over(is_frozen=False)
                self.fail_over(is_frozen=True)
                with self.assertRaises(Timeout) as raised:
                    warm_up(client).acquire("k", min_work_budget=0, wait=2)
                holder = raised.exception.blocker.holder
                self.assertEqual((holder.label, holder.slot, holder.limit), ("b", 1, 2))
            self.assertEqual(change.result(PATIENCE).holders, ())

    def test_waiters_keep_their_order(self) -> None:
        def wait(client: Client) -> int:
            with client.acquire("k", min_work_budget=5, wait=LEASE, lease=10, renewable=True) as ticket:
                return ticket.token

        waiters = []
        with ThreadPoolExecutor(12) as threads, self.observer.acquire("k", **RENEWING):
            for _ in range(12):
                client = self.client(self.addresses)
                waiters.append(threads.submit(wait, client))
                until(lambda c=client: any(acquire.position for acquire in c._engine.broker._resuming.active.copy()))
            self.fail_over(is_frozen=False)
            self.fail_over(is_frozen=True)
        tokens = [waiter.result() for waiter in waiters]
        self.assertEqual(tokens, sorted(tokens))

    def test_single_name_reaches_each_leader(self) -> None:
        leader, resolve = until(self.leader), socket.getaddrinfo
        ports = [int(address.split(":")[1]) for address in sorted(self.addresses, key=lambda each: each == leader)]
        found = [(socket.AF_INET, socket.SOCK_STREAM, 0, "", ("127.0.0.1", port)) for port in ports]
        with mock.patch(
            "socket.getaddrinfo", lambda host, *a, **k: found if host == "locks.test" else resolve(host, *a, **k)
        ):
            client = self.client("locks.test:1")
            with client, client.acquire("job", **RENEWING):
                for is_frozen in (False, True):
                    self.fail_over(is_frozen)
                    self.assertTrue(self.is_free(client, "k"))
