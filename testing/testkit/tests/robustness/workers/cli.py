"""The worker that starts `ticketing run` or `ticketing who` for each call: `cli.py PROGRAM`."""

import json
import signal
import subprocess
import sys
import tempfile
import threading
from pathlib import Path
from types import SimpleNamespace

from command import FAILED
from common import emit, emit_state, plans, record_pauses

RESULTS = {
    0: "ok",
    FAILED: "failed",
    64: "unsupported",
    69: "refused",
    74: "refused",
    75: "refused",
    76: "indeterminate",
    77: "unauthorized",
    79: "lost",
    80: "lost",
    82: "unrecorded",
    83: "not_run",
    128 + signal.SIGTERM: "cancelled",
    -signal.SIGTERM: "cancelled",
    -signal.SIGKILL: "killed",
}


def arguments(plan):
    options = ["--renew", f"--wait={plan.wait}", f"--lease={plan.lease}", "--budget=1", f"--label={plan.id}"]
    options += [f"--key={key}" for key in plan.keys[1:]]
    if plan.limit > 1:
        options.append(f"--limit={plan.limit}")
    if plan.number:
        options.append(f"--once={plan.number}")
    if plan.kind == "once":
        options.append("--at-most-once")
    command = [sys.executable, "-BS", str(Path(__file__).with_name("command.py")), plan.id, str(plan.work), plan.style]
    if plan.style == "indirect":
        # The work is a descendant in another session.
        command = ["sh", "-c", 'setsid --wait "$@" & wait $!', "sh", *command]
    return [*options, plan.keys[0], "--", *command]


def start(plan, *arguments, **streams):
    process = subprocess.Popen([sys.argv[1], *arguments], stdin=subprocess.DEVNULL, text=True, **streams)
    if plan.cancel_after:
        threading.Timer(plan.cancel_after, process.terminate).start()
    return process


def run(plan):
    with tempfile.NamedTemporaryFile("r") as report, tempfile.TemporaryFile("r+") as errors:
        code = start(plan, "run", f"--report={report.name}", *arguments(plan), stderr=errors).wait()
        errors.seek(0)
        text = " ".join(errors.read().split())
        if code == 0 and json.load(report).get("result") == "already_done":
            result = "already_done"
        elif code == 75 and "granted too late" in text:
            result = "late"
        else:
            result = RESULTS.get(code, f"error exit code {code}: {text[:300]}")
    emit(plan.id, f"ended {result}")
    if (text and code != 75) or " panicked at " in text:
        print(plan.id, text, file=sys.stderr)


def watch(plan):
    with start(plan, "who", "--watch", "--json", plan.keys[0], stdout=subprocess.PIPE) as process:
        for line in process.stdout:
            emit_state(plan.id, [SimpleNamespace(**holder) for holder in json.loads(line)["holders"]])
    emit(plan.id, "ended " + RESULTS.get(process.returncode, f"error exit code {process.returncode}"))


if __name__ == "__main__":
    record_pauses()
    for next_plan in plans():
        threading.Thread(target=watch if next_plan.kind == "watch" else run, args=(next_plan,), daemon=True).start()
