"""A WSGI and Celery application whose work runs until the test creates the file `finish`."""

import os
from pathlib import Path

from celery import Celery
from support import until

FILES = Path(os.environ["SERVICE_FILES"])
celery = Celery(broker="filesystem://")
celery.conf.broker_transport_options = dict.fromkeys(
    ("data_folder_in", "data_folder_out", "control_folder"), str(FILES)
)


@celery.task
def work():
    (FILES / "worker").write_text(str(os.getpid()))
    until((FILES / "finish").exists)
    (FILES / "finished").touch()


def application(_, start_response):
    work.run()
    start_response("204 No Content", [])
    return []
