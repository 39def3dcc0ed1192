"""Any number of `celery -A celery_once beat` processes queue this task, and one worker writes each period's report."""

# mypy: disable-error-code="import-not-found, import-untyped, untyped-decorator"
import os
import threading
import time

from celery import Celery
from celery.beat import BeatLazyFunc

from ticketing_client import Client, Ticket

PERIOD = int(os.environ.get("REPORT_PERIOD", "3600"))
client = Client.from_env()
app = Celery()  # reads CELERY_BROKER_URL
# Beat adds the time when it queues the task, so a task that starts late still counts for its own period.
app.conf.beat_schedule = {"report": {"task": "report", "schedule": PERIOD, "args": [BeatLazyFunc(time.time)]}}


def write_report(ticket: Ticket, stop: threading.Event) -> None:
    print("writing the report", flush=True)


@app.task(name="report")
def report(queued_at: float) -> None:
    # After a backlog, the previous period may still be running. Without a wait, this one would be skipped.
    client.once_per("report", PERIOD, write_report, at=queued_at, wait=600)
