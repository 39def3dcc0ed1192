"""Any number of `celery -A celery_once beat` processes queue these tasks, and one worker runs each of them."""

# mypy: disable-error-code="import-not-found, import-untyped, untyped-decorator"
import os
import threading
import time

from celery import Celery
from celery.beat import BeatLazyFunc
from celery.schedules import crontab

from ticketing_client import Client, Ticket

PERIOD = int(os.environ.get("REPORT_PERIOD", "3600"))
client = Client.from_env()
app = Celery()  # reads CELERY_BROKER_URL
# Beat does not pass the scheduled time. It adds the time of queueing, so a task that starts late keeps its number.
app.conf.beat_schedule = {
    "report": {"task": "report", "schedule": PERIOD, "args": [BeatLazyFunc(time.time)]},
    "digest": {"task": "digest", "schedule": crontab(minute=0, hour="9,17"), "args": [BeatLazyFunc(time.time)]},
}
# Otherwise a restarted beat would queue a crontab's last run again, in a later minute and so with a new number.
app.conf.beat_cron_starting_deadline = 30


def write_report(ticket: Ticket, stop: threading.Event) -> None:
    print("writing the report", flush=True)


@app.task(name="report")
def report(queued_at: float) -> None:
    # After a backlog, the previous period may still be running. Without a wait, this one would be skipped.
    # An interval ignores daylight saving. In a zone that has it, two runs would sometimes get one number.
    client.once_per("report", PERIOD, write_report, at=queued_at, zone="UTC", wait=600, expect_next=2 * PERIOD)


def write_digest(ticket: Ticket, stop: threading.Event) -> None:
    print("writing the digest", flush=True)


@app.task(name="digest")
def digest(queued_at: float) -> None:
    # With a period of a minute, the number is the scheduled time, however unevenly the crontab is spaced.
    client.once_per("digest", 60, write_digest, at=queued_at, wait=600, expect_next=17 * 3600)
