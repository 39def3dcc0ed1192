"""Error trackers and debuggers print local variables, so no `repr` may show a secret or a request id."""

from __future__ import annotations

import gc
from types import FunctionType, ModuleType

from support import TERMS, ServerTest, warm_up


def own_objects(*roots) -> list[object]:
    """Returns the instances of this package's classes that are reachable from `roots`."""
    found = {}
    pending = list(roots)
    while pending:
        value = pending.pop()
        if id(value) not in found and not isinstance(value, (type, ModuleType, FunctionType)):
            found[id(value)] = value
            pending += gc.get_referents(value)
    return [value for value in found.values() if str(type(value).__module__).startswith("ticketing_client")]


class Repr(ServerTest):
    def test_no_object_shows_the_secret_or_a_request_id(self) -> None:
        client = warm_up(self.client(self.serve("--state-dir", str(self.files / "state"))))
        lock = client.lock("k", **TERMS)
        with lock as ticket, client.watch("k") as watch:
            request_id = ticket._hold.request_id
            objects = own_objects(client, lock, ticket, watch, next(watch), client.once("job", 1))
            text = "\n".join(f"{value!r} {value}" for value in objects)
        self.assertLessEqual({"Config", "Secret", "Link", "Hold"}, {type(value).__name__ for value in objects})
        for hidden in (self.secret.read_text().strip(), request_id.hex(), repr(request_id)):
            self.assertNotIn(hidden, text)
