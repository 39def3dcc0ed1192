"""Uses every operation of the client that openapi-python-client writes to ./generated_client."""

import os

from generated_client import AuthenticatedClient
from generated_client.api.default import acquire, cancel, ready, release, renew
from generated_client.models import AcquireRequest, CancelRequest, ReleaseRequest, RenewRequest

WAITER = "e902893a-9d22-4c7e-a7b8-d6e313b71d9f"

with AuthenticatedClient(os.environ["TICKETING_URL"], os.environ["TICKETING_SECRET"]) as client:
    held = acquire.sync(client=client, body=AcquireRequest(key="k", wait=10, lease=200, label="python"))
    hold = {"key": "k", "token": held.token, "request_id": held.request_id}
    print(
        ready.sync(client=client).ready,
        held.token,
        acquire.sync(client=client, body=AcquireRequest(key="k", wait=600, poll=2, request_id=WAITER)).code,
        cancel.sync(client=client, body=CancelRequest(WAITER)).cancelled,
        renew.sync(client=client, body=RenewRequest(**hold, lease=250)).valid_for > 200,
        release.sync(client=client, body=ReleaseRequest(**hold)).released,
    )
