"""Adapts schemathesis to long polling, and to the limits that the schema states only in prose."""

import schemathesis
from schemathesis.openapi.checks import RejectedPositiveData


@schemathesis.hook
def after_call(_context, case, response):
    """Releases each grant, so that no generated `wait` blocks. Renews it first to check that response too."""
    if case.path != "/v1/acquire" or response.status_code != 200:
        return
    held = response.json()
    hold = {"key": case.body.get("key") or case.body["keys"][0], "token": held["token"]}
    for path, body in (("/v1/renew", hold | {"request_id": held["request_id"]}), ("/v1/release", hold)):
        operation = case.operation.schema[path]["POST"]
        reply = operation.Case(body=body).call(headers={"Authorization": response.request.headers["Authorization"]})
        operation.validate_response(reply)


@schemathesis.hook
def filter_failure(_context, failure, case, response):
    """Permits the rejection of text over 128 bytes, the nil UUID, and tokens that are floats or exceed 64 bits."""
    if not isinstance(failure, RejectedPositiveData):
        return True
    field = response.json().get("field")
    value = case.body.get(field)
    if field in ("key", "keys", "label"):
        return all(len(text.encode()) <= 128 for text in (value if field == "keys" else [value]))
    if field == "token":
        return not isinstance(value, float) and int(value) < 2**64
    return field != "request_id" or bool(value.strip("0-"))
