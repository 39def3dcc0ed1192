"""Builds the load generators of the client libraries, from this source tree or from that of a release."""

from __future__ import annotations

import functools
import os
import shutil
import sys
from pathlib import Path

from .lab import ROOT, output

GSON = "/usr/share/java/gson.jar"

# The warm-up of the runtimes that compile hot code, in lengths of a round.
JAVA_WARM_UP = 12
NODE_WARM_UP = 2

Command = list[object]


def empty_directory(tree: Path, name: str) -> Path:
    directory = tree / "target/bench" / name
    if directory.exists():
        shutil.rmtree(directory)
    directory.mkdir(parents=True)
    return directory


@functools.cache
def go(tree: Path) -> Command:
    program = empty_directory(tree, "go") / "bench"
    output("go", "-C", tree / "clients/go", "build", "-o", program, "./internal/bench")
    return [program]


@functools.cache
def go_competitors() -> Command:
    """Builds the same load generator with the etcd and Redis clients from Debian's packages."""
    directory, packages = empty_directory(ROOT, "go-competitors"), Path("/usr/share/gocode")
    sources = [directory / "main.go", directory / "competitors.go"]
    is_moved = (packages / "src/go.etcd.io/etcd/client/v3").exists()
    for source in sources:
        text = (ROOT / "clients/go/internal/bench" / source.name).read_text()
        # etcd 3.5 changed the import path.
        source.write_text(text.replace("etcd/clientv3", "etcd/client/v3") if is_moved else text)
    output("env", "GO111MODULE=off", f"GOPATH={packages}", "go", "build", "-o", directory / "bench", *sources)
    return [directory / "bench"]


@functools.cache
def java(tree: Path) -> Command:
    classes, sources = empty_directory(tree, "java"), tree / "clients/java/src"
    main = sources / "test/java/ticketing/Bench.java"
    output("javac", "-cp", GSON, "-d", classes, *sources.glob("main/java/ticketing/*.java"), main)
    return ["java", "-cp", f"{classes}:{GSON}", "ticketing.Bench"]


@functools.cache
def jedis() -> Command:
    """Builds the same load generator with the Jedis that `JEDIS_CLASSPATH` names."""
    if not (jars := os.environ.get("JEDIS_CLASSPATH")):
        raise FileNotFoundError("set JEDIS_CLASSPATH to the jars of Jedis and its dependencies")
    classes = empty_directory(ROOT, "jedis")
    path = f"{classes}:{java(ROOT)[2]}:{jars}"
    output("javac", "-cp", path, "-d", classes, ROOT / "clients/java/bench/JedisBench.java")
    return ["java", "-cp", path, "ticketing.JedisBench"]


@functools.cache
def node(tree: Path) -> Command:
    """Runs this tree's load generator on the library in `tree`, so that both versions get the same warm-up."""
    output("npm", "--prefix", tree / "clients/node", "run", "build")
    script = "clients/node/bench/main.mjs"
    if tree != ROOT:
        shutil.copy(ROOT / script, tree / script)
    return ["env", "NODE_PATH=/usr/share/nodejs", "node", tree / script]


def python(tree: Path) -> Command:
    """Runs this tree's load generator on the library in `tree`."""
    script = ROOT / "ticketing-python/benches/redis_lock.py"
    return ["env", f"PYTHONPATH={tree}/ticketing-python/src", sys.executable, script]
