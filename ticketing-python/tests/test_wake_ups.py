"""The wake-ups between callers, the I/O thread and event loops."""

from __future__ import annotations

import asyncio
import threading
import unittest
from collections import deque
from unittest import mock

from support import PATIENCE, ServerTest, until

from ticketing_client import _replies


class Orders(ServerTest):
    def test_order_that_arrives_while_the_thread_is_awake_needs_no_wake_up(self) -> None:
        driver = self.client(self.serve())._engine.driver
        done = threading.Event()

        def supervise(_: float) -> float:
            # This is after the orders of a turn, and no timer follows.
            driver.supervise = lambda _: float("inf")
            with mock.patch.object(driver, "wake", side_effect=AssertionError):
                driver.order(lambda *_: done.set())
            return float("inf")

        self.assertTrue(driver.wait(lambda *arguments: arguments[-1](True), False))
        with mock.patch.object(driver._broker, "poll_timeout", return_value=None):
            until(lambda: all(link.is_extended for link in driver._broker.links))
            driver.order(lambda *_: setattr(driver, "supervise", supervise))
            self.assertTrue(done.wait(PATIENCE))

    def test_interrupted_wake_up_is_left_to_the_next_caller(self) -> None:
        driver = self.client(self.serve())._engine.driver
        with mock.patch.object(driver._broker, "poll_timeout", return_value=None):
            until(lambda: all(link.is_extended for link in driver._broker.links))
            self.assertTrue(driver.wait(lambda *arguments: arguments[-1](True), False))
            until(lambda: driver._is_parked)
            with mock.patch.object(driver, "wake", side_effect=KeyboardInterrupt), self.assertRaises(KeyboardInterrupt):
                driver.order(lambda *_: None)
            self.assertTrue(driver.wait(lambda *arguments: arguments[-1](True), False, PATIENCE))

    def test_no_order_of_concurrent_callers_is_left_waiting(self) -> None:
        driver = self.client(self.serve())._engine.driver
        answers = []

        def ask() -> None:
            answers.extend(driver.wait(lambda *arguments: arguments[-1](True), False, PATIENCE) for _ in range(2000))

        with mock.patch.object(driver._broker, "poll_timeout", return_value=None):
            threads = [threading.Thread(target=ask) for _ in range(2)]
            for thread in threads:
                thread.start()
            for thread in threads:
                thread.join()
        self.assertEqual(answers, [True] * 4000)


class Replies(unittest.TestCase):
    def test_reply_that_is_interrupted_does_not_drop_the_rest_of_its_batch(self) -> None:
        async def main() -> int:
            loop = asyncio.get_running_loop()
            loop.set_exception_handler(lambda *_: None)
            later = loop.create_future()
            _replies.send(loop, deque([(mock.Mock(side_effect=TimeoutError), 1), (later.set_result, 2)]))
            return await asyncio.wait_for(later, PATIENCE)

        self.assertEqual(asyncio.run(main()), 2)
