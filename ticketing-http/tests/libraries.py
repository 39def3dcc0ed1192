"""Installs the libraries in clients/ as their READMEs describe, and builds their examples outside the checkout."""

import dataclasses
import re
import shutil
import subprocess
from pathlib import Path

from deployment import ROOT

CLIENTS = ROOT / "clients"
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


@dataclasses.dataclass
class Programs:
    """The commands of one library's two examples and of its conformance shim."""

    lock: list[str]
    leader: list[str]
    shim: list[str]


def run(directory: Path, *command: object) -> None:
    subprocess.run(list(map(str, command)), cwd=directory, check=True, stdout=subprocess.DEVNULL)


def install_go(project: Path) -> Programs:
    shutil.copytree(CLIENTS / "go/example", project)
    run(project, "go", "mod", "init", "example")
    run(project, "go", "mod", "edit", f"-replace=ticketing={CLIENTS / 'go'}")
    run(project, "go", "get", "ticketing")
    run(project, "go", "build", "-o", "bin/", "./...")
    run(CLIENTS / "go", "go", "build", "-o", project / "bin", "./internal/shim")
    return Programs(*([str(project / "bin" / name)] for name in ("example", "leader", "shim")))


def install_java(project: Path) -> Programs:
    maven = ["mvn", "--offline", "--batch-mode", "--quiet"]
    run(CLIENTS / "java", *maven, "-DskipTests", "install")
    shutil.copytree(CLIENTS / "java/example", project)
    (dependency,) = re.findall("<dependency>.*</dependency>", (CLIENTS / "java/README.md").read_text(), re.DOTALL)
    (project / "pom.xml").write_text(POM.format(dependency=dependency))
    run(project, *maven, "compile")
    (version,) = re.findall("<version>(.*)</version>", dependency)
    jar = CLIENTS / f"java/target/ticketing-client-{version}.jar"
    classes = [project / "target/classes", shutil.copy(jar, project), "/usr/share/java/gson.jar"]
    classes.append(CLIENTS / "java/target/test-classes")
    java = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-cp", ":".join(map(str, classes))]
    return Programs(*([*java, name] for name in ("Example", "Leader", "ticketing.Shim")))


def install_node(project: Path) -> Programs:
    shutil.copytree(CLIENTS / "node/example", project)
    run(CLIENTS / "node", "npm", "pack", "--silent", "--pack-destination", project)
    (project / "package.json").write_text("{}")
    run(project, "npm", "install", "--offline", "--no-audit", *project.glob("*.tgz"))
    shutil.copy(CLIENTS / "node/test/shim.js", project / "shim.mjs")
    return Programs(*(["node", str(project / f"{name}.mjs")] for name in ("lock", "leader", "shim")))


def compile_typescript(project: Path, url: str, secret: str) -> list[str]:
    """Checks the installed package's types, without @types/node, and returns a program that uses `await using`."""
    (project / "using.mts").write_text(TYPESCRIPT.replace("URL", repr(url)).replace("SECRET", repr(secret)))
    run(project, "tsc", "--strict", "--target", "es2022", "--module", "nodenext", "using.mts")
    return ["node", str(project / "using.mjs")]
