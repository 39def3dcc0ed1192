"""The results and due times of jobs (JB), as a real server's admin API shows them."""

from __future__ import annotations

import asyncio
import itertools
import json
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from datetime import timedelta

import click
import typer
from relay import Relay
from support import PATIENCE, PROGRAM, until
from test_exit import LATE
from test_once import DONE, RAN, TEN, WAIT, OnceTest, after, clock, fail, token

from ticketing_client import AsyncClient, ClockAhead, InvalidJob, LockLost, Unrecorded

EXITS = (SystemExit(0), SystemExit(), SystemExit("secret"), KeyboardInterrupt(), GeneratorExit())


def raising(error: BaseException):
    def work(*_):
        raise error

    return work


class JobTest(OnceTest):
    def serve(self, *options: str, address: str = "127.0.0.1:0") -> str:
        admin_token = self.files / "admin.token"
        admin_token.write_text("the token of the operators")
        self.admin = ("--admin", self.dead_address(), "--admin-token-file", str(admin_token))
        return super().serve(*options, *self.admin, address=address)

    def job(self) -> dict:
        command = [PROGRAM, "checkpoints", "list", "--json", *self.admin]
        return json.loads(subprocess.run(command, check=True, capture_output=True).stdout)

    def outcome(self) -> tuple:
        """Returns the state, number, failure count and reason, once the lock is free."""
        until(lambda: not self.other.holders("k"))
        job = self.job()
        failure = job.get("failure", {})
        return job["state"], job["number"], failure.get("count"), failure.get("reason")

    def in_loop(self, call):
        async def main():
            async with AsyncClient(self.address, secret_file=self.secret) as client:
                return await call(client)

        return asyncio.run(main())

    def calls(self, number: int, work, **options):
        """Returns the blocking call, the async call and their decorator forms."""
        options = {**WAIT, **options}

        async def async_work(*_):
            return work()

        return (
            lambda: self.jobs.once("k", number, work, **options),
            self.jobs.once("k", number, **options)(work),
            lambda: self.in_loop(lambda client: client.once("k", number, async_work, **options)),
            lambda: self.in_loop(lambda client: client.once("k", number, **options)(async_work)()),
        )


class Results(JobTest):
    def test_failures_are_counted_without_their_text_until_a_success(self) -> None:
        for count, call in enumerate(self.calls(1, raising(OSError("password=secret")), label="web"), 1):
            self.assertRaises(OSError, call)
            self.assertFalse(self.other.holders("k"))
            self.assertEqual(self.outcome(), ("failed", 0, count, "OSError"))
        self.assertEqual(self.job()["failure"]["label"], "web")
        self.assertIs(self.next_status(), RAN)
        self.assertEqual(self.outcome(), ("ok", 1, None, None))

    def test_reason_has_the_module_and_is_cut_between_characters(self) -> None:
        kind = type("é" * 100, (Exception,), {"__module__": "db"})
        self.assertRaises(kind, self.jobs.once, "k", 1, raising(kind()), **WAIT)
        self.assertEqual(self.outcome(), ("failed", 0, 1, "db." + "é" * 62))

    def test_at_most_once_is_started_until_its_result(self) -> None:
        for form in range(4):
            number = 2 * form + 1
            self.assertRaises(ZeroDivisionError, self.calls(number, fail, at_most_once=True)[form])
            self.assertEqual(self.outcome(), ("failed", number, 1, "ZeroDivisionError"))
            result = self.calls(number + 1, lambda *_: self.job(), at_most_once=True)[form]()
            self.assertEqual((result.status, result.value["started"]), (RAN, True))
            self.assertEqual(self.outcome(), ("ok", number + 1, None, None))

    def test_at_most_once_is_interrupted_if_its_process_dies(self) -> None:
        program = 'client.once("k", 1, lambda *_: os._exit(0), at_most_once=True, lease=3, wait=PATIENCE)'
        self.run_program(self.address, program)
        self.assertEqual(self.outcome(), ("interrupted", 1, None, None))

    def test_unreported_result_is_a_warning_and_does_not_change_the_call(self) -> None:
        relay = Relay(self.address)
        self.addCleanup(relay.close)
        client = self.client(relay.address)
        with self.assertLogs("ticketing_client") as logs:
            result = client.once("k", 1, lambda *_: relay.freeze(), at_most_once=True, **WAIT)
            self.assertIs(result.status, RAN)
            until(lambda: "the success of job 'k', number 1, may not be recorded" in str(logs.output))
            relay.thaw()
            self.assertRaises(ZeroDivisionError, client.once, "k", 2, lambda *_: fail(relay.freeze()), **WAIT)
            until(lambda: "the failure of job 'k', number 2, may not be recorded" in str(logs.output))
        relay.thaw()

    def test_cancellation_during_the_report_reaches_the_caller_and_the_failure_is_recorded(self) -> None:
        async def test(client):
            async def work(_):
                asyncio.get_running_loop().call_later(0.01, call.cancel)
                relay.freeze()
                fail()

            call = asyncio.create_task(client.once("k", 1, work, **WAIT))
            await asyncio.wait([call])
            relay.thaw()
            self.assertTrue(call.cancelled())

        relay = Relay(self.address)
        self.addCleanup(relay.close)
        self.address = relay.address
        self.in_loop(test)
        self.assertEqual(self.outcome(), ("failed", 0, 1, "ZeroDivisionError"))


class StoppedWork(JobTest):
    def test_exit_leaves_the_number_due_and_warns(self) -> None:
        count = 0
        for error in EXITS:
            name = type(error).__name__
            for call in self.calls(1, raising(error)):
                with self.assertLogs("ticketing_client") as logs, self.assertRaises(type(error)):
                    call()
                count += 1
                self.assertRegex(logs.output[0], f"^WARNING.*{name} instead of returning; number 1 stays due")
                self.assertEqual(self.outcome(), ("failed", 0, count, name))

    def test_only_a_successful_exit_of_a_job_that_repeats_gets_another_code(self) -> None:
        cases = ((0, False, 82), (None, False, 82), (3, False, 3), ("why", False, "why"), (0, True, 0))
        for number, ((code, at_most_once, expected), form) in enumerate(itertools.product(cases, range(4)), 1):
            with self.assertLogs("ticketing_client"), self.assertRaises(SystemExit) as raised:
                self.calls(number, raising(SystemExit(code)), at_most_once=at_most_once)[form]()
            self.assertEqual(raised.exception.code, expected)

    def test_exit_of_click_or_typer_is_treated_like_sys_exit(self) -> None:
        def in_click(code, call) -> None:
            click.command()(lambda: call(lambda *_: click.get_current_context().exit(code)))([])

        def in_typer(code, call) -> None:
            app = typer.Typer()
            app.command("job")(lambda: call(raising(typer.Exit(code))))
            app([])

        cases = itertools.product(((0, False, 82), (3, False, 3), (0, True, 0)), range(4), (in_click, in_typer))
        for number, ((code, at_most_once, expected), form, main) in enumerate(cases, 1):

            def call(work, number=number, at_most_once=at_most_once, form=form) -> None:
                self.calls(number, work, at_most_once=at_most_once)[form]()

            with self.assertLogs("ticketing_client") as logs, self.assertRaises(SystemExit) as raised:
                main(code, call)
            self.assertEqual(raised.exception.code, expected)
            self.assertIn("ended with Exit instead of returning", logs.output[0])

    def test_exit_before_the_record_is_confirmed_gets_another_code(self) -> None:
        with (
            self.assertLogs("ticketing_client"),
            self.assertRaises(SystemExit) as raised,
            after("record", lambda _: sys.exit(0)),
        ):
            self.jobs.once("k", 1, token, **WAIT)
        self.assertEqual(raised.exception.code, 82)

    def test_exit_that_stops_the_event_loop_gets_another_code(self) -> None:
        program = """
            async def work(_):
                asyncio.get_running_loop().call_soon(sys.exit, 0)
                await asyncio.sleep(LEASE)

            asyncio.run(AsyncClient.from_env().once("k", 1, work, wait=PATIENCE))
        """
        self.assertIn("number 1 stays due", self.run_program(self.address, program, status=82))
        self.assertEqual(self.outcome(), ("failed", 0, 1, "stopped"))

    def test_exit_with_at_most_once_warns_that_the_number_is_used(self) -> None:
        with self.assertLogs("ticketing_client") as logs, self.assertRaises(SystemExit):
            self.jobs.once("k", 1, raising(SystemExit(0)), at_most_once=True, **WAIT)
        self.assertIn("number 1 is used up", logs.output[0])
        self.assertEqual(self.outcome(), ("failed", 1, 1, "SystemExit"))

    def test_exiting_program_warns_and_records_the_failure(self) -> None:
        handler = "signal.signal(signal.SIGTERM, lambda *_: sys.exit(0))\n"
        for count, program in enumerate(
            (
                'client.once("k", 1, lambda *_: sys.exit(0), wait=PATIENCE)',
                'asyncio.run(AsyncClient.from_env().once("k", 1, lambda _: sys.exit(0), wait=PATIENCE))',
                handler + 'client.once("k", 1, lambda *_: signal.raise_signal(signal.SIGTERM), wait=PATIENCE)',
            ),
            1,
        ):
            self.assertIn("number 1 stays due", self.run_program(self.address, program, status=82))
            self.assertEqual(self.outcome(), ("failed", 0, count, "SystemExit"))

    def test_exit_of_a_forked_child_is_no_failure(self) -> None:
        program = 'client.once("k", 1, lambda *_: os.waitpid(os.fork() or sys.exit(0), 0)[1] and 1 / 0, wait=PATIENCE)'
        self.assertNotIn("stays due", self.run_program(self.address, program))
        self.assertEqual(self.outcome(), ("ok", 1, None, None))

    def test_cancelled_work_is_a_failure_even_if_it_returns(self) -> None:
        async def test(client):
            async def work(_):
                with suppress(*ignored):
                    call.cancel()
                    await asyncio.Future()

            call = asyncio.create_task(client.once("k", 1, work, **WAIT))
            await asyncio.wait([call])
            self.assertTrue(call.cancelled())

        for count, kinds in enumerate(((), (asyncio.CancelledError,)), 1):
            ignored = kinds
            with self.assertLogs("ticketing_client") as logs:
                self.in_loop(test)
            self.assertIn("number 1 stays due", logs.output[0])
            self.assertEqual(self.outcome(), ("failed", 0, count, "stopped"))

    def test_max_hold_is_recorded_while_the_work_still_hangs(self) -> None:
        def hang(*_):
            until(lambda: "failure" in self.job())

        self.assertRaises(Unrecorded, self.jobs.once, "k", 1, hang, max_hold=2, **WAIT)
        self.assertEqual(self.outcome(), ("failed", 0, 1, "stopped"))
        with self.assertRaises(LockLost):
            self.in_loop(lambda it: it.once("k", 1, lambda _: asyncio.Future(), max_hold=2, at_most_once=True, **WAIT))
        self.assertEqual(self.outcome(), ("failed", 1, 2, "stopped"))

    def test_broken_lock_is_a_warning_while_the_work_still_hangs(self) -> None:
        def hang(*_):
            command = [PROGRAM, "locks", "break", "--yes", *self.admin, "k"]
            subprocess.run(command, check=True, capture_output=True)
            until(lambda: "the failure of job 'k', number 1, may not be recorded" in str(logs.output))

        with self.assertLogs("ticketing_client") as logs:
            self.assertRaises(Unrecorded, self.jobs.once, "k", 1, hang, lease=6, wait=PATIENCE)

    def test_close_is_a_failure(self) -> None:
        has_started = threading.Event()
        with ThreadPoolExecutor() as threads:
            call = threads.submit(self.jobs.once, "k", 1, lambda _, stop: has_started.set() or stop.wait(), **WAIT)
            self.assertTrue(has_started.wait(PATIENCE))
            self.jobs.close()
        self.assertRaises(Unrecorded, call.result)
        self.assertEqual(self.outcome(), ("failed", 0, 1, "stopped"))

    def test_job_in_a_daemon_thread_may_finish_in_a_later_exit_handler(self) -> None:
        program = """
            import threading
            started = threading.Event()
            finish = threading.Event()
            job = client.once("k", 1, wait=PATIENCE)(lambda: started.set() or finish.wait())
            thread = threading.Thread(target=job, daemon=True)
            thread.start()
            started.wait()
            late += [finish.set, thread.join]
        """
        self.assertIn("exiting with 1 lock(s) held", self.run_program(self.address, program, LATE))
        self.assertEqual(self.outcome(), ("ok", 1, None, None))


class DueTimes(JobTest):
    def test_each_form_stores_a_due_time_and_a_later_run_without_one_clears_it(self) -> None:
        for form in range(4):
            self.calls(form + 1, lambda *_: None, expect_next=timedelta(hours=26))[form]()
            job = self.job()
            self.assertEqual((job["number"], job["due"] - job["time"]), (form + 1, 26 * 3600))
        self.jobs.once_per("k", 60, expect_next=90, at_most_once=True, **WAIT)(list)()
        job = self.job()
        self.assertEqual(job["due"] - job["time"], 90)
        self.jobs.once("k", int(time.time()) + 60, token, **WAIT)
        self.assertNotIn("due", self.job())

    def test_job_that_never_succeeded_becomes_overdue(self) -> None:
        self.assertRaises(ZeroDivisionError, self.jobs.once_per, "k", 60, fail, expect_next=1, **WAIT)
        until(lambda: self.job()["state"] == "overdue")

    def test_invalid_expect_next_is_refused(self) -> None:
        for call in (self.jobs.once, self.jobs.once_per):
            for value in (0, -1, 1.5, float("nan"), float("inf"), timedelta(days=51 * 365)):
                self.assertRaisesRegex(InvalidJob, "expect_next", call, "k", 1, expect_next=value)
            self.assertRaisesRegex(TypeError, "expect_next", call, "k", 1, expect_next="26h")


class Messages(OnceTest):
    def test_superseded_number_is_logged_with_the_checkpoint(self) -> None:
        self.jobs.once("k", 42, token, **WAIT)
        with self.assertLogs("ticketing_client", "INFO") as logs:
            self.assertEqual([self.next_status(number) for number in (42, 41)], [DONE, DONE])
        self.assertRegex(logs.output[0], "^INFO.*number 42: already_done$")
        self.assertRegex(logs.output[1], "^INFO.*number 41: already_done, because the higher number 42 is recorded$")

    def test_shortened_period_is_named_as_a_cause(self) -> None:
        with clock(TEN):
            self.jobs.once_per("k", 6 * 3600, token, zone="Asia/Tokyo", **WAIT)
            with self.assertRaisesRegex(ClockAhead, "period or numbering has changed"):
                self.jobs.once_per("k", 900, fail, **WAIT)
