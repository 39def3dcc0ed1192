"""The package's modules must not import each other in a cycle."""

from __future__ import annotations

import ast
import graphlib
import unittest
from collections.abc import Iterator
from pathlib import Path

import ticketing_client


def imported_modules(source: str) -> Iterator[str]:
    """Yields the sibling modules that `source` imports, including in functions and under `TYPE_CHECKING`."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and node.level == 1:
            yield from [node.module] if node.module else (alias.name for alias in node.names)


class Imports(unittest.TestCase):
    def test_modules_have_no_import_cycle(self) -> None:
        paths = Path(ticketing_client.__file__).parent.glob("*.py")
        graph = {path.stem: set(imported_modules(path.read_text(encoding="utf-8"))) for path in paths}
        self.assertIn("_client", graph["__init__"])
        try:
            graphlib.TopologicalSorter(graph).prepare()
        except graphlib.CycleError as error:
            self.fail(f"import cycle: {' <- '.join(error.args[1])}")
