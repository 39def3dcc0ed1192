"""Adapts schemathesis to long polling, and to the rules that the schema states only in prose."""

from typing import Any

import schemathesis
from schemathesis.core.failures import AcceptedNegativeData
from schemathesis.openapi.checks import RejectedPositiveData

FREE_VERSION = "0" * 32


@schemathesis.hook
def before_call(_context, case, _kwargs):
    """Keeps a watch from naming its key's current version, so that no generated `wait` blocks."""
    body = case.body
    if case.path == "/v1/watch" and isinstance(body, dict) and body.get("version") == FREE_VERSION and body.get("wait"):
        body["version"] = "f" * 32


@schemathesis.hook
def after_call(_context, case, response):
    """Releases each grant, so that no generated `wait` blocks. Uses it first to check other responses too."""
    if case.path != "/v1/acquire" or response.status_code != 200:
        return
    held = response.json()
    key = case.body.get("key") or case.body["keys"][0]
    hold = {"key": key, "token": held["token"], "request_id": held["request_id"]}
    for path, body in (
        ("/v1/renew", hold),
        ("/v1/advance", hold | {"number": 1}),
        ("/v1/batch", {"operations": [hold | {"op": "renew"}]}),
        ("/v1/release", hold),
    ):
        operation = case.operation.schema[path]["POST"]
        reply = operation.Case(body=body).call(headers={"Authorization": response.request.headers["Authorization"]})
        operation.validate_response(reply)


@schemathesis.hook
def filter_failure(_context, failure, case, response):
    """Returns whether a failure is real."""
    if isinstance(failure, AcceptedNegativeData) and case.path == "/v1/batch":
        # An invalid operation fails alone, inside a 200.
        return not any(result.get("status") == 400 for result in response.json()["results"])
    if isinstance(failure, AcceptedNegativeData):
        return not any(is_lenient_form(name, value) for name, value in case.body.items())
    if isinstance(failure, RejectedPositiveData):
        return not breaks_a_rule_in_prose(case.body, response.json().get("field"))
    return True


def is_lenient_form(name: str, value: object) -> bool:
    """Returns whether the server may accept this value although the schema gives the field another type."""
    if name == "token" and isinstance(value, int):
        return 2**63 <= value < 2**64
    return value is None or (name in ("wait", "poll", "lease", "token", "limit") and isinstance(value, str))


def breaks_a_rule_in_prose(body: dict[str, Any], field: str) -> bool:
    value = body.get(field)
    if field in ("key", "keys") and ("key" in body) == ("keys" in body):
        return True
    if field in ("key", "keys", "label", "reason") and any(
        len(text.encode()) > 128 for text in (value if field == "keys" else [value])
    ):
        return True
    if field == "reason":
        return body.get("result") != "failure"
    if field == "token":
        return isinstance(value, float) or value >= 2**64
    if field in ("poll", "request_id") and "poll" in body and "request_id" not in body:
        return True
    if field in ("limit", "keys") and ("limit" in body or body.get("shared")):
        return bool(body.get("shared")) or len(body.get("keys", ())) > 1
    return field in ("position", "version") or (field == "request_id" and not value.strip("0-"))
