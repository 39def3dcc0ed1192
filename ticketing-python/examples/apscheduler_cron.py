"""Every replica runs this scheduler, and one of them writes the report for each time of a cron trigger."""

# mypy: disable-error-code="import-not-found, import-untyped"
import logging
import threading
from datetime import datetime, timedelta, timezone

from apscheduler.schedulers.blocking import BlockingScheduler
from apscheduler.triggers.cron import CronTrigger

from ticketing_client import Client, Ticket

client = Client.from_env()


def write_report(ticket: Ticket, stop: threading.Event) -> None:
    print("writing the report", flush=True)


def report(trigger: CronTrigger, grace: int) -> None:
    # APScheduler 3 does not pass the scheduled time, but it starts a job at most `grace` seconds after it.
    now = datetime.now(timezone.utc)
    scheduled = trigger.get_next_fire_time(None, now - timedelta(seconds=2 * grace))
    # A call outside the schedule must not use up the number of the next run.
    number = int(min(scheduled or now, now).timestamp())
    client.once("report", number, write_report, expect_next=timedelta(hours=18))


def run(trigger: CronTrigger, grace: int) -> None:
    """The trigger must have no jitter, and its times must be over twice `grace` seconds apart."""
    logging.basicConfig(level=logging.INFO)
    scheduler = BlockingScheduler()
    scheduler.add_job(report, trigger, args=[trigger, grace], misfire_grace_time=grace)
    scheduler.start()


if __name__ == "__main__":
    run(CronTrigger(hour="9,17", timezone="Europe/Berlin"), grace=20)
