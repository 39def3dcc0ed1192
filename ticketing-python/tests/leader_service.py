"""A WSGI and Celery application whose work runs until the test creates the file `finish`."""

import os
import time
from pathlib import Path

from celery import Celery

FILES = Path(os.environ["SERVICE_FILES"])
celery = Celery(broker="filesystem://")
celery.conf.broker_transport_options = dict.fromkeys(
    ("data_folder_in", "data_folder_out", "control_folder"), str(FILES)
)


@celery.task
def work():
    (FILES / "worker").write_text(str(os.getpid()))
    while not (FILES / "finish").exists():
        time.sleep(0.05)
    (FILES / "finished").touch()


def application(_, start_response):
    work.run()
    start_response("204 No Content", [])
    return []
