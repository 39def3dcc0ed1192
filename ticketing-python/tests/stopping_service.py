"""A WSGI and Celery application that works under a lock until the file `finish` exists."""

import os
from pathlib import Path

from celery import Celery
from support import LEASE, PATIENCE, TERMS, until

from ticketing_client import Client

FILES = Path(os.environ["SERVICE_FILES"])
client = Client.from_env()
celery = Celery(broker="filesystem://")
celery.conf.broker_transport_options = dict.fromkeys(
    ("data_folder_in", "data_folder_out", "control_folder"), str(FILES)
)


def work(*_):
    (FILES / "started").touch()
    until((FILES / "finish").exists)


@celery.task
def hold(form):
    if form == "scoped":
        client.with_lock("k", work, wait=PATIENCE, lease=LEASE)
    else:
        with client.acquire("k", **TERMS):
            work()


def application(request, start_response):
    hold.run(request["PATH_INFO"].lstrip("/"))
    start_response("204 No Content", [])
    return []
