"""A WSGI and Celery application whose module-level client holds a lock before the workers are forked."""

import os
import time
from pathlib import Path

from celery import Celery
from support import TERMS, warm_up

from ticketing_client import Client

FILES = Path(os.environ["SERVICE_FILES"])
client = warm_up(Client.from_env())
parent = client.acquire("parent", auto_renew=True, **TERMS)
lock = client.lock("journal", **TERMS)
celery = Celery(broker="filesystem://")
celery.conf.broker_transport_options = dict.fromkeys(
    ("data_folder_in", "data_folder_out", "control_folder"), str(FILES)
)
celery.conf.worker_prefetch_multiplier = 0


@celery.task
@lock
def append():
    """Loses lines unless calls exclude each other."""
    journal = FILES / "journal"
    before = journal.read_text()
    time.sleep(0.01)
    journal.write_text(f"{before}{os.getpid()} {lock.ticket.token}\n")


def application(_, start_response):
    append.run()
    start_response("204 No Content", [])
    return []
