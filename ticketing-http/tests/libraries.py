"""Installs the libraries in clients/ from the checkout, and builds their examples outside it."""

import dataclasses
import functools
import re
import shutil
import subprocess
from pathlib import Path

from deployment import ROOT

CLIENTS = ROOT / "clients"
MAVEN = ["mvn", "--offline", "--batch-mode", "--quiet"]
POM = """<project>
  <modelVersion>4.0.0</modelVersion>
  <groupId>example</groupId><artifactId>example</artifactId><version>1</version>
  <properties><maven.compiler.release>17</maven.compiler.release></properties>
  <dependencies>{dependency}</dependencies>
  <build>
    <sourceDirectory>.</sourceDirectory>
    <plugins>
      <plugin><artifactId>maven-resources-plugin</artifactId><version>3.3.0</version></plugin>
      <plugin><artifactId>maven-compiler-plugin</artifactId><version>3.10.1</version></plugin>
    </plugins>
  </build>
</project>"""
TYPESCRIPT = """
import { Client } from "ticketing-client";
await using client = new Client({ urls: [URL], secret: SECRET });
await using ticket = await client.acquire("typescript");
console.log(String(ticket.token satisfies bigint));
"""
# Its functions are never called, so it needs no server.
TYPED = """
import { Client, type KeyState, LockLostError, type Ticket, TicketingError } from "ticketing-client";
const client = new Client();
export const token = (): Promise<bigint> => client.withLock("k", (ticket: Ticket) => ticket.token);
export const stopped = (): Promise<boolean> => client.withLock("k", { waitMs: 1 }, (_, signal) => signal.aborted);
export const states = (): AsyncIterable<KeyState> => client.watch("k", { reportStale: true });
export const cause: unknown = new LockLostError("expired").cause;
// @ts-expect-error: without types, this would compile.
export const wrong = () => client.acquire(7);
export { client, TicketingError };
"""
# Each kind of module uses the other's client and error class.
MIXED = """
import { Client, LockLostError } from "ticketing-client";
import { client, TicketingError } from "./typed.cjs";
const same: Client = client;
if (!(same instanceof Client && new LockLostError("expired") instanceof TicketingError)) throw new Error("two copies");
"""


@dataclasses.dataclass
class Programs:
    """The commands of one library's two examples and of its conformance shim."""

    lock: list[str]
    leader: list[str]
    shim: list[str]


def run(directory: Path, *command: object) -> None:
    subprocess.run(list(map(str, command)), cwd=directory, check=True, stdout=subprocess.DEVNULL)


def extract_release(directory: Path) -> Path:
    """Returns the last release's clients/, whose examples and shims the installers can use instead of today's."""
    commit = subprocess.check_output([ROOT / ".ci/baseline/commit-of"], text=True).strip()
    run(ROOT, "git", "archive", "--output", directory / "release.tar", commit, "clients")
    run(directory, "tar", "-xf", "release.tar")
    return directory / "clients"


def go_module(clients: Path) -> str:
    """Returns the path under which the programs in `clients` import the Go library."""
    (module,) = re.findall(r"(?m)^module (\S+)", (clients / "go/go.mod").read_text())
    return str(module)


def install_go(project: Path, sources: Path) -> Programs:
    shutil.copytree(sources / "go/example", project)
    shutil.copytree(sources / "go/internal/shim", project / "shim")
    run(project, "go", "mod", "init", "example")
    module = go_module(sources)
    run(project, "go", "mod", "edit", f"-replace={module}={CLIENTS / 'go'}")
    # For a path with a host, Go would ask its module proxy despite the replacement.
    run(project, "env", "GOPROXY=off", "go", "get", module)
    run(project, "go", "build", "-o", "bin/", "./...")
    return Programs(*([str(project / "bin" / name)] for name in ("example", "leader", "shim")))


@functools.cache
def build_jar() -> None:
    run(CLIENTS / "java", *MAVEN, "-DskipTests", "install")


@functools.cache
def pack_tarball() -> Path:
    packed = subprocess.check_output(["npm", "pack", "--silent"], cwd=CLIENTS / "node", text=True)
    return CLIENTS / "node" / packed.strip()


def install_java(project: Path, sources: Path) -> Programs:
    build_jar()
    shutil.copytree(sources / "java/example", project)
    (dependency,) = re.findall("<dependency>.*</dependency>", (CLIENTS / "java/README.md").read_text(), re.DOTALL)
    (project / "pom.xml").write_text(POM.format(dependency=dependency))
    run(project, *MAVEN, "compile")
    (version,) = re.findall("<version>(.*)</version>", dependency)
    jar = CLIENTS / f"java/target/ticketing-client-{version}.jar"
    classes = [project / "target/classes", shutil.copy(jar, project), "/usr/share/java/gson.jar"]
    path = ":".join(map(str, classes))
    # The shim warms up against a mock server.
    tests = sources / "java/src/test/java"
    run(project, "javac", "-cp", path, "-sourcepath", tests, "-d", "target/classes", tests / "ticketing/Shim.java")
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", path]
    return Programs(*([*java, name] for name in ("Example", "Leader", "ticketing.Shim")))


def install_node(project: Path, sources: Path) -> Programs:
    shutil.copytree(sources / "node/example", project)
    (project / "package.json").write_text("{}")
    run(project, "npm", "install", "--offline", "--no-audit", pack_tarball())
    shutil.copy(sources / "node/test/shim.js", project / "shim.mjs")
    return Programs(*(["node", str(project / f"{name}.mjs")] for name in ("lock", "leader", "shim")))


def install_all(directory: Path, sources: Path = CLIENTS) -> dict[str, Programs]:
    """Builds the examples and shims in `sources` against today's libraries."""
    installers = {"go": install_go, "java": install_java, "node": install_node}
    return {name: install(directory / name, sources) for name, install in installers.items()}


def compile_typescript(project: Path, url: str, secret: str) -> list[str]:
    """Checks the installed package's types, without @types/node, and returns a program that uses `await using`."""
    (project / "using.mts").write_text(TYPESCRIPT.replace("URL", repr(url)).replace("SECRET", repr(secret)))
    run(project, "tsc", "--strict", "--target", "es2022", "--module", "nodenext", "using.mts")
    return ["node", str(project / "using.mjs")]
