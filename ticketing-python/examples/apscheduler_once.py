"""Every replica runs this scheduler, and one of them writes each period's report."""

# mypy: disable-error-code="import-not-found, import-untyped"
import logging
import os

from apscheduler.schedulers.blocking import BlockingScheduler

from ticketing_client import Client

PERIOD = int(os.environ.get("REPORT_PERIOD", "3600"))
client = Client.from_env()


# An interval ignores daylight saving. In a zone that has it, two runs would sometimes get one number.
@client.once_per("report", PERIOD, zone="UTC", expect_next=2 * PERIOD)
def report() -> None:
    print("writing the report", flush=True)


logging.basicConfig(level=logging.INFO)
scheduler = BlockingScheduler()
scheduler.add_job(report, "interval", seconds=PERIOD)
scheduler.start()
