"""Runs real servers and clients through random faults, and checks the recorded history.

Exits with 1 for a violation, and with 2 if the run could not be completed. The seed fixes the random choices, but not
the timing. docs/internals/robustness.md describes the run.
"""

import argparse
import os
import platform
import random
import re
import shlex
import shutil
import signal
import subprocess
import sys
import tempfile
import time
import traceback
from pathlib import Path
from types import SimpleNamespace

from hosts import Failure, sh
from run import Run

HERE = Path(__file__).resolve().parent
ROOT = HERE.parents[3]
VIOLATION, INCOMPLETE = 1, 2
# The JVM would share files with that of another run, and warn about them on the worker's output.
JVM_OPTIONS = ("-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-XX:-UsePerfData")


def parse_arguments():
    def path(text):
        return Path(text).resolve(strict=True)

    parser = argparse.ArgumentParser(".ci/robustness", description=__doc__)
    parser.add_argument("--seconds", type=int, default=600, help="how long to start new faults (default: 600)")
    parser.add_argument("--seed", type=int, default=random.randrange(1 << 32), help="(default: random)")
    parser.add_argument("--nodes", type=int, choices=(1, 3, 5), default=3, help="1 is a standalone server (default: 3)")
    parser.add_argument("--server", type=path, metavar="BINARY", help="test this server, without an upgrade")
    parser.add_argument("--cli", type=path, metavar="BINARY", help="test this `ticketing run`")
    parser.add_argument(
        "--libraries", type=path, default=ROOT, metavar="CHECKOUT", help="test its libraries, except Rust"
    )
    parser.add_argument("--out", type=Path, metavar="DIR", help="keep the history and logs in this new directory")
    try:
        return parser.parse_args()
    except OSError as error:
        parser.error(str(error))


def build(options, programs, last_release, directory):
    """Builds today's workers against the chosen libraries."""
    libraries = options.libraries / "clients"
    go = shutil.copytree(libraries / "go", directory / "go")
    shutil.copytree(ROOT / "clients/go/internal/robustness", go / "worker")
    # The worker imports the library under today's module path, which may not be that of a release.
    module = re.search(r"(?m)^module (\S+)", (ROOT / "clients/go/go.mod").read_text())[1]
    sh("go", "-C", go, "mod", "edit", "-module", module)
    sh("go", "-C", go, "build", "-o", directory / "go-worker", "./worker")
    classes = f"{directory / 'classes'}:/usr/share/java/gson.jar"
    java = ROOT / "clients/java/src/test/java/ticketing/Robustness.java"
    sh("javac", "-cp", classes, "-sourcepath", libraries / "java/src/main/java", "-d", directory / "classes", java)
    node = shutil.copytree(
        libraries / "node", directory / "node", ignore=shutil.ignore_patterns("node_modules", "dist")
    )
    (node / "node_modules").symlink_to(ROOT / "clients/node/node_modules")
    sh("npm", "--prefix", node, "run", "build")
    shutil.copy(ROOT / "clients/node/test/robustness.js", node / "worker.js")
    shutil.copy(ROOT / "clients/node/test/heartbeat.js", node)
    sh(
        "cc",
        "-shared",
        "-fPIC",
        "-o",
        directory / "slow_fsync.so",
        ROOT / "ticketing-cli/tests/cluster_faults/slow_fsync.c",
    )
    # A build during the run must not replace the binaries.
    for name in ("ticketing", "examples/robustness_worker", "examples/history"):
        shutil.copy(programs / name, directory)
    python = [sys.executable, "-B"]
    return SimpleNamespace(
        server=options.server or directory / "ticketing",
        first_server=options.server or last_release,
        checker=directory / "history",
        slow_fsync=directory / "slow_fsync.so",
        python_path=options.libraries / "ticketing-python/src",
        workers={
            "rust": [directory / "robustness_worker"],
            "cli": [*python, HERE / "workers/cli.py", options.cli or directory / "ticketing"],
            "python": [*python, HERE / "workers/library.py", "blocking"],
            "asyncio": [*python, HERE / "workers/library.py", "asyncio"],
            "go": [directory / "go-worker"],
            "java": ["java", *JVM_OPTIONS, "-cp", classes, "ticketing.Robustness"],
            "nodejs": ["node", node / "worker.js"],
        },
    )


def conditions(server: Path) -> str:
    """Returns the server's version, the date and the machine."""
    version = sh(server, "--version").split()[1]
    cpu = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    machine = f"{cpu[1] if cpu else platform.machine()}, {os.cpu_count()} cores, Linux {platform.release()}"
    return f"Ticketing {version}, run on {time.strftime('%Y-%m-%d')}: {machine}."


def judge(options, programs):
    print(conditions(programs.server), flush=True)
    run = Run(options, programs)
    run.execute()
    print(run.summary(), flush=True)
    verdict = subprocess.run([programs.checker, "--pictures", options.out, options.out / "history.jsonl"], check=False)
    for problem in run.failures:
        print(f"INCOMPLETE: {problem}")
    if verdict.returncode == VIOLATION:
        return VIOLATION
    return INCOMPLETE if run.failures or verdict.returncode else 0


def repetition(options):
    """Returns the command that repeats the run."""
    words = [".ci/robustness"]
    for name, value in vars(options).items():
        if name != "out" and value not in (None, ROOT):
            words += [f"--{name}", str(value)]
    return shlex.join(words)


def interrupt(*_):
    raise Failure("interrupted")


def main():
    # The run replaces this handler once it has a history to keep.
    signal.signal(signal.SIGTERM, interrupt)
    options = parse_arguments()
    is_kept = options.out is not None
    # A repetition must not replace the evidence of a failure, which it may not reproduce.
    name = f"robustness-{options.seed}-{time.time_ns()}"
    options.out = (options.out or Path(os.environ["CARGO_TARGET_DIR"], name)).resolve()
    command = repetition(options)
    print(command, flush=True)
    if options.out.exists():
        print(f"INCOMPLETE: {options.out} exists; give --out a new directory")
        return INCOMPLETE
    try:
        options.out.mkdir(parents=True)
        (options.out / "command").write_text(f"{command}\n")
        with tempfile.TemporaryDirectory() as directory:
            built = Path(os.environ["CARGO_TARGET_DIR"], "debug")
            code = judge(options, build(options, built, os.environ.get("LAST_RELEASE"), Path(directory)))
    except (OSError, Failure) as error:
        print(f"INCOMPLETE: {error}")
        code = INCOMPLETE
    except Exception:
        traceback.print_exc()
        code = INCOMPLETE
    if code or is_kept:
        print(f"The command, the history, the logs and any pictures are in {options.out}")
    else:
        # The nodes' disks are still mounted, and disappear with this process.
        sh("umount", "--lazy", "--quiet", *filter(os.path.ismount, options.out.glob("files/*/state")))
        shutil.rmtree(options.out, ignore_errors=True)
    return code


if __name__ == "__main__":
    exit_code = main()
    sys.stdout.flush()
    # Threads may still wait for processes, which end with the namespace.
    os._exit(exit_code)
