"""The recipes for APScheduler and Celery, with several real schedulers."""

from __future__ import annotations

import contextlib
import os
import re
import signal
import subprocess
import time
from collections import defaultdict

from support import PACKAGE, PATIENCE, ServerTest, stop_all, until

from ticketing_client import OnceStatus

PERIOD, PERIODS = 2, 4

# Kombu's file transport can read a message before it is written, which stops the worker.
LOCKED_TRANSPORT = """
import fcntl
from kombu.transport.filesystem import Channel

def locked(method):
    def call(*args, **kwargs):
        with open(__file__) as file:
            fcntl.flock(file, fcntl.LOCK_EX)
            try:
                return method(*args, **kwargs)
            finally:
                # A process that was forked meanwhile would keep the lock after the file is closed.
                fcntl.flock(file, fcntl.LOCK_UN)
    return call

Channel._get = locked(Channel._get)
Channel._put = locked(Channel._put)
"""

LIMITED_TASKS = """
import asyncio, contextlib
from celery import Celery
from ticketing_client import AsyncClient, Client

app = Celery()
locks = AsyncClient.from_env()
client = Client.from_env()

async def work(ticket):
    print(f"{ticket.key} started", flush=True)
    await asyncio.sleep(3600)

@app.task(soft_time_limit=3)
def closing():
    with contextlib.closing(asyncio.new_event_loop()) as loop:
        loop.run_until_complete(locks.once("closing", 1, work, lease=2, wait=60))

@app.task(soft_time_limit=3)
def running():
    asyncio.run(locks.once("running", 1, work, lease=250, wait=60))

@app.task(soft_time_limit=3)
def blocking():
    client.once("blocking", 1, lambda _, stop: print("blocking started", flush=True) or stop.wait(), lease=250, wait=60)
"""


def kill_group(process: subprocess.Popen[str]) -> None:
    """Kills a scheduler and its children. Celery's pool can deadlock in a graceful shutdown."""
    with contextlib.suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Schedulers(ServerTest):
    def setUp(self) -> None:
        super().setUp()
        self.address, self.log = self.serve("--state-dir", str(self.files / "state")), self.files / "log"
        self.queue = self.files / "queue"
        self.queue.mkdir()
        folders = {
            "data_folder_in": str(self.queue),
            "data_folder_out": str(self.queue),
            "control_folder": str(self.files),
        }
        (self.files / "settings.py").write_text(
            f"broker_transport_options = { ({**folders, 'polling_interval': 0.1})!r}\nworker_prefetch_multiplier = 0\n"
            + LOCKED_TRANSPORT
        )
        self.env = {
            "REPORT_PERIOD": str(PERIOD),
            "PYTHONPATH": os.pathsep.join(
                [str(PACKAGE / "examples"), str(self.files), os.environ.get("PYTHONPATH", "")]
            ),
            "CELERY_BROKER_URL": "filesystem://",
            "CELERY_CONFIG_MODULE": "settings",
        }

    def start(self, *arguments: str) -> subprocess.Popen[str]:
        with self.log.open("a") as log:
            process = self.spawn(self.address, *arguments, env=self.env, stdout=log, stderr=log, start_new_session=True)
        self.addCleanup(kill_group, process)
        return process

    def start_celery(self, command: str) -> subprocess.Popen[str]:
        return self.start(*f"-m celery -q -A celery_once {command}".split())

    def start_beats(self) -> list[subprocess.Popen[str]]:
        return [self.start_celery(f"beat --schedule {self.files / name}") for name in "ab"]

    def calls(self) -> dict[int, list[str]]:
        """Returns the status of each call, by period."""
        calls = defaultdict(list)
        for number, status in re.findall(r"job 'report', number (\d+): (\w+)", self.log.read_text()):
            calls[int(number)].append(status)
        return calls

    def check_periods(self, processes: list[subprocess.Popen[str]], schedulers: int) -> None:
        """Waits for enough periods in which every scheduler fired and the job ran. No period may run twice."""

        def has_enough() -> bool:
            self.assertEqual({process.poll() for process in processes}, {None}, self.log.read_text())
            return sum(len(calls) >= schedulers and "ran" in calls for calls in self.calls().values()) >= PERIODS

        until(has_enough)
        for process in processes:
            kill_group(process)
        runs = [calls.count("ran") for calls in self.calls().values()]
        self.assertEqual(max(runs), 1, self.log.read_text())
        # Each process may have been stopped between the work and its log line.
        self.assertIn(self.log.read_text().count("writing the report") - sum(runs), range(len(processes) + 1))

    def test_three_unaligned_apschedulers(self) -> None:
        processes = []
        for count in (1, 2, 3):
            processes.append(self.start("-m", "apscheduler_once"))
            until(lambda count=count: self.log.read_text().count("Scheduler started") == count)
            time.sleep(PERIOD / 3)
        self.check_periods(processes, schedulers=3)

    def test_apscheduler_cron_trigger_numbers_each_run_with_its_scheduled_time(self) -> None:
        seconds = [tens + unit for tens in range(0, 60, 10) for unit in (0, 3, 7)]
        program = f"from apscheduler_cron import *; run(CronTrigger(second={','.join(map(str, seconds))!r}), grace=1)"
        self.check_periods([self.start("-c", program) for _ in range(2)], schedulers=2)
        self.assertLessEqual({number % 60 for number in self.calls()}, set(seconds))

    def test_daily_intervals_drop_no_run_when_daylight_saving_ends(self) -> None:
        program = """
            import time_machine
            from apscheduler.schedulers.blocking import BlockingScheduler
            with mock.patch.object(BlockingScheduler, "start"):
                import apscheduler_once
            import celery_once

            start = 1761431400  # 00:30 on 2025-10-26 in Berlin; a day later it is 23:30 on the same date
            for job in (apscheduler_once.report, lambda: celery_once.report(time.time())):
                for _ in range(2):
                    with time_machine.travel(start):
                        job()
                    start += 86400
                start += 362 * 86400
        """
        log = self.run_program(self.address, program, **{**self.env, "REPORT_PERIOD": "86400", "TZ": "Europe/Berlin"})
        self.assertEqual(re.findall(r"number \d+: (\w+)", log), ["ran"] * 4)

    def test_celery_crontab_runs_each_time_once_despite_a_late_and_a_restarted_beat(self) -> None:
        program = """
            import logging, time_machine
            from celery.beat import Scheduler
            from celery_once import app

            logging.basicConfig(level=logging.INFO)
            app.conf.task_always_eager = True
            del app.conf.beat_schedule["report"]
            with time_machine.travel(1751356800) as clock:  # 08:00 UTC
                beats = {delay: Scheduler(app) for delay in (1, 20, 300)}
                for scheduled in (1751360400, 1751389200):  # 09:00 and 17:00
                    for delay, beat in beats.items():
                        clock.move_to(scheduled + delay)
                        beat.tick()
        """
        calls = re.findall(r"job 'digest', number (\d+): (\w+)", self.run_program(self.address, program, **self.env))
        self.assertEqual(calls, [(at, it) for at in ("1751360400", "1751389200") for it in ("ran", "already_done")])

    def test_two_celery_beats(self) -> None:
        self.check_periods([*self.start_beats(), self.start_celery("worker -c 2 -l info")], schedulers=2)

    def test_celery_backlog_runs_each_period_under_its_own_number(self) -> None:
        beats = self.start_beats()
        until(lambda: len(list(self.queue.iterdir())) >= 2 * PERIODS)
        stop_all(*beats)
        queued, stopped_at = len(list(self.queue.iterdir())), time.time()
        self.start_celery("worker -P solo -l info")
        until(lambda: sum(map(len, self.calls().values())) == queued)
        calls = self.calls()
        self.assertGreaterEqual(len(calls), PERIODS - 1)
        self.assertLess(max(calls), stopped_at + 1)
        # A slow beat can queue a period after the other beat has queued the next one, which supersedes it.
        newest = 0
        for number, statuses in calls.items():
            self.assertEqual(statuses.count("ran"), 1 if number > newest else 0, self.log.read_text())
            newest = max(newest, number)

    def test_decorated_function_is_a_celery_task_with_a_stored_result(self) -> None:
        program = f"""
            from celery import Celery
            from celery.contrib.testing.worker import start_worker
            app = Celery(broker="memory://", backend="file://{self.queue}")

            @app.task
            @client.once("migrate", 1, wait=PATIENCE)
            def migrate():
                return "a"

            with start_worker(app, perform_ping_check=False):
                results = [migrate.delay().get(PATIENCE) for _ in range(2)]
            assert [(it["status"], it["value"]) for it in results] == [("ran", "a"), ("already_done", None)], results
        """
        self.run_program(self.address, program)

    def test_celery_soft_time_limit_does_not_strand_the_lock(self) -> None:
        (self.files / "limited.py").write_text(LIMITED_TASKS)
        worker = self.start(*["-m", "celery", "-q", "-A", "limited", "worker", "-c", "1"])
        client = self.client(self.address)
        for count, task in enumerate(("closing", "running", "blocking"), 1):
            self.assertEqual(self.start("-c", f"import limited; limited.{task}.delay()").wait(), 0)
            until(lambda count=count: self.log.read_text().count("raised unexpected: SoftTimeLimitExceeded") == count)
            self.assertIn(f"{task} started", self.log.read_text())
            until(lambda task=task: not client.holders(task))
            self.assertIsNone(worker.poll())
            self.assertIs(client.once(task, 1, lambda *_: None, wait=PATIENCE).status, OnceStatus.RAN)

    def test_decorated_coroutine_function_is_an_apscheduler_job(self) -> None:
        program = """
            import asyncio
            from apscheduler.events import EVENT_JOB_ERROR, EVENT_JOB_EXECUTED
            from apscheduler.schedulers.asyncio import AsyncIOScheduler
            locks = AsyncClient.from_env()

            @locks.once_per("report", 3600, wait=PATIENCE)
            async def report():
                return "a"

            async def main():
                scheduler, events = AsyncIOScheduler(), asyncio.Queue()
                scheduler.add_listener(events.put_nowait, EVENT_JOB_ERROR | EVENT_JOB_EXECUTED)
                scheduler.add_job("__main__:report", misfire_grace_time=None)
                scheduler.start()
                assert (await events.get()).retval.value == "a"

            asyncio.run(main())
        """
        self.run_program(self.address, program)
