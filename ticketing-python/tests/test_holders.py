"""The default label, and the programs that the client refuses because their locks or jobs would go wrong."""

from __future__ import annotations

import asyncio
import copy
import os
import socket
import sys
import unittest
from functools import partial
from typing import Annotated
from unittest import mock

from support import TERMS, ServerTest

from ticketing_client import AsyncClient, Client
from ticketing_client._terms import default_label


class Labels(ServerTest):
    def test_a_renewing_ticket_is_named_after_its_process_unless_it_has_a_label(self) -> None:
        client = self.client(self.serve())
        default = f"{socket.gethostname()} pid {os.getpid()}"
        for options, label in (({}, default), ({"label": "x"}, "x"), ({"label": ""}, ""), ({"auto_renew": False}, "")):
            with client.acquire("k", **TERMS, **options):
                self.assertEqual(client.holders("k").holders[0].label, label)
        self.assertEqual(client.with_lock("k", lambda *_: client.holders("k").holders[0].label), default)

    def test_a_lock_from_before_a_fork_names_the_child(self) -> None:
        program = """
            lock = client.lock("k", **TERMS)
            lock(lambda: None)()
            if os.fork() == 0:
                with lock:
                    label = client.holders("k").holders[0].label
                os._exit(0 if label.endswith(f" pid {os.getpid()}") else 1)
            assert os.wait()[1] == 0
        """
        self.run_program(self.serve(), program)

    def test_an_odd_host_name_gives_a_valid_label(self) -> None:
        with mock.patch("socket.gethostname", return_value="\udcff" + "é" * 200):
            self.assertEqual(default_label().decode(), f"?{'é' * 49} pid {os.getpid()}")
        with mock.patch("socket.gethostname", side_effect=OSError):
            self.assertEqual(default_label().decode(), f"unknown-host pid {os.getpid()}")


class Decorators(unittest.TestCase):
    def setUp(self) -> None:
        self.client = Client("127.0.0.1:1")
        self.addCleanup(self.client.close)

    def test_a_function_that_needs_an_argument_is_refused(self) -> None:
        async def remind(self, *, customer) -> None: ...

        with self.assertRaisesRegex(TypeError, "takes 'customer'.*f'k/{name}'.*once\\('k', number, work\\)"):
            self.client.once("k", 1)(lambda customer: None)
        with self.assertRaisesRegex(TypeError, "takes 'customer'.*once_per"):
            AsyncClient("127.0.0.1:1").once_per("k", 60)(remind)
        for function in (lambda self: None, lambda cls, page=1: None, lambda *args, **kwargs: None):
            self.assertIs(self.client.once("k", 1)(function).__wrapped__, function)

    def test_a_call_with_arguments_is_refused(self) -> None:
        async def remind(customer=None) -> None: ...

        for function in (lambda region="eu": None, lambda *args, **kwargs: None, lambda self, region="eu": None):
            job = self.client.once("k", 1)(function)
            for call in (partial(job, self, "us"), partial(job, region="us")):
                self.assertRaisesRegex(TypeError, "passes arguments.*once\\('k', number, work\\)", call)
        self.assertRaisesRegex(TypeError, "passes arguments", self.client.once("k", 1)(lambda *args: None), "us")
        job = AsyncClient("127.0.0.1:1").once_per("k", 60)(remind)
        self.assertRaisesRegex(TypeError, "passes arguments.*once_per", asyncio.run, job("ada"))

    def test_a_call_may_pass_its_instance_or_class(self) -> None:
        def job(function):
            return self.client.once("k", 1)(function)

        class Report:
            named = job(lambda self: None)
            of_class = classmethod(job(lambda cls: None))
            # A wrapper without `functools.wraps` hides the name of the first parameter.
            hidden = job(lambda *args: None)
            hidden_of_class = classmethod(job(lambda *args: None))
            static = staticmethod(job(lambda *args: None))

        class Child(Report): ...

        with mock.patch.object(Client, "_run_once", return_value="ran"):
            for call in (Child().named, Child.of_class, Child().hidden, Child.hidden_of_class, Child.static):
                self.assertEqual(call(), "ran")
            self.assertEqual(job(lambda self: None)(object()), "ran")  # as Celery calls a bound task
            self.assertEqual(Report.named(self=Child()), "ran")
            for call in (Child().hidden, Child.hidden_of_class, Child.static):
                self.assertRaisesRegex(TypeError, "passes arguments", call, Child())

    @unittest.skipIf(sys.version_info < (3, 14), "annotations are evaluated at the definition")
    def test_annotations_need_neither_a_value_nor_a_text(self) -> None:
        for source in (
            "def total(self: Missing) -> missing.Decimal[int] | None: ...",
            "def total(limit: Annotated[int, f'at most {LIMIT}', dict(**{})] = 1): ...",
        ):
            names = {"Annotated": Annotated, "LIMIT": 9}
            exec(compile(source, "jobs.py", "exec", dont_inherit=True), names)
            self.assertIs(self.client.once("k", 1)(names["total"]).__wrapped__, names["total"])

    def test_a_second_function_is_refused(self) -> None:
        def define():
            def sales() -> None: ...

            return sales

        def stock() -> None: ...

        daily = self.client.once_per("k", 60)
        daily(define())
        daily(define())
        with self.assertRaisesRegex(TypeError, "both .*sales and .*stock"):
            daily(stock)

    def test_lambdas_and_partials_are_told_apart(self) -> None:
        for first, second in (
            (lambda: print("sales"), lambda: print("stock")),
            (partial(print, "a"), partial(print, "b")),
            (partial(print, "a"), partial(repr, "a")),
        ):
            daily = self.client.once_per("k", 60)
            daily(first)
            daily(copy.copy(first))
            with self.assertRaisesRegex(TypeError, "decorates both"):
                daily(second)


class Eventlet(ServerTest):
    def test_eventlet_is_refused_whenever_it_patches_the_process(self) -> None:
        program = """
            import eventlet
            eventlet.monkey_patch()
            for call in (Client.from_env, lambda: client.acquire("k", **TERMS), lambda: client.with_lock("k", print)):
                try:
                    call()
                except ConfigError as error:
                    assert "gevent or threads" in str(error), error
                else:
                    raise AssertionError(call)
            os._exit(0)
        """
        self.run_program(self.serve(), program)
