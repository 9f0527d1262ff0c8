"""The core knows no framework, and the manual agrees with the code."""

import ast
import re
from graphlib import TopologicalSorter
from importlib.util import resolve_name
from pathlib import Path

import pytest

import covenant_sql
from covenant_sql._versions import OLDEST

PACKAGE, REPOSITORY = Path(covenant_sql.__file__).parent, Path(__file__).parents[3]
PARTS = ("text", "settings", "protocol", "branch", "postgres", "mysql", "transaction")
FRAMEWORKS = {"sqlalchemy", "django", "fastapi", "starlette", "asgiref", "httpx"}


def imports(file: Path) -> set[str]:
    """All that it imports at run time, also inside functions."""
    package, found = ".".join(file.parent.relative_to(PACKAGE.parent).parts), set[str]()
    for node in ast.walk(ast.parse(re.sub(r"(?m)^if TYPE_CHECKING:\n( .*\n)+", "if False: pass\n", file.read_text()))):
        if isinstance(node, ast.Import):
            found |= {one.name for one in node.names}
        elif isinstance(node, ast.ImportFrom):
            found |= {f"{resolve_name('.' * node.level + (node.module or ''), package)}.{one.name}" for one in node.names}
    return found


@pytest.mark.parametrize(
    ("files", "allowed"),
    [
        ("_versions.py", "errors"),
        ("_drivers/*.py", "errors _versions _drivers"),
        ("_core/*/*.py", "errors _versions _drivers _core"),
        ("transaction.py", "errors _core"),
        ("runner.py", "errors _core transaction"),
    ],
)
def test_the_core_imports_no_integration(files: str, allowed: str) -> None:
    found = [name.split(".") for file in PACKAGE.glob(files) for name in imports(file)]
    assert {name[1] for name in found if name[0] == "covenant_sql"} == set(allowed.split())
    assert not {name[0] for name in found} & FRAMEWORKS


def test_a_part_of_the_core_imports_only_lower_ones() -> None:
    assert {one.parent.name for one in PACKAGE.glob("_core/*/__init__.py")} == set(PARTS)
    for at, part in enumerate(PARTS):
        found = [name.split(".") for file in PACKAGE.glob(f"_core/{part}/*.py") for name in imports(file)]
        assert {name[2] for name in found if name[:2] == ["covenant_sql", "_core"]} <= set(PARTS[: at + 1]), part


@pytest.mark.parametrize(
    ("package", "allowed"),
    [
        ("base", ""),
        ("client", "base"),
        ("sql", "base client"),
        ("outbox", "base"),
        ("action", "base outbox"),
        ("participant", "base"),
    ],
)
def test_a_package_imports_only_its_bases(package: str, allowed: str) -> None:
    found = {name.split(".")[0] for file in PACKAGE.parent.glob(f"covenant_{package}/**/*.py") for name in imports(file)}
    assert {name[9:] for name in found if name.startswith("covenant_")} - {package} == set(allowed.split())


@pytest.mark.parametrize("package", [*(f"_core/{part}" for part in PARTS), "sqlalchemy"])
def test_modules_import_each_other_in_no_cycle_even_for_types(package: str) -> None:
    graph = {
        file.stem: re.findall(r"^(?:    )?from \.(\w+) ", file.read_text(), re.M) for file in PACKAGE.glob(f"{package}/*.py")
    }
    assert set(TopologicalSorter(graph).static_order()) == graph.keys()


def test_the_manual_lists_the_supported_versions() -> None:
    guide = (REPOSITORY / "docs/guides/databases-python.md").read_text()
    section = guide.partition("## Supported versions")[2].partition("\n## ")[0]
    assert set(re.findall(r"[|,] ([\w-]+) (\d[\d.]*)(?=,| \|)", section)) == set(OLDEST.values())
