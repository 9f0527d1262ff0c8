"""Lays out a tree that has a release's tests and examples beside today's libraries and server."""

import re
import shutil
import subprocess
from pathlib import Path

ROOT = Path(__file__).resolve().parents[3]
RELEASES = {
    "0.1.3": "656b1a426a901071092d57833797ff8e79b46016",
    "0.1.4": "c4536543b04ff3680bc57f3508e0309d300620f5",
    "0.1.5": "a3990fa29781c1d11d75110d60ff9b9e382c61fe",
}
_SETTINGS = {
    "0.1.3": {
        "participant/java/acceptance/existing/src/test/resources/application.properties": "covenant.mode=jta",
        "participant/python/tests/databases/django_shop/settings.py": 'COVENANT["SHARED_ROLLBACK"] = True',
    }
}
"""The settings of docs/operating/upgrade.md that a release's test applications need."""
_RELEASED = re.compile(
    r"""README\.md | docs/ | examples/(?!shop/) | tests/(Cargo\.toml|src/|tests/|kafka/|power/|suites/)
    | participant/(python/)?tests/ | participant/go/(.*_test\.go|frameworks/|internal/testservice/)
    | participant/java/(acceptance/|test-service/|.*/src/test/)""",
    re.VERBOSE,
)
"""The files that come from the release. Its tests quote its manual."""
_REPLACED = ("tests/src/binary.rs", "participant/java/acceptance/shop/src/test/java/desk/Artemis.java")
"""Parts of a release's harness that do not work with today's cargo or JDK. They only start programs, and test nothing."""
_COPIED = ("participant/go/", "participant/java/", "Cargo.toml", "Cargo.lock")
"""Today's files in whose place a build writes, or follows no link. The others are linked, so cargo compiles none again."""


def _git(*words: str) -> bytes:
    return subprocess.run(["git", *words], cwd=ROOT, check=True, stdout=subprocess.PIPE).stdout


def _files(command: str, *words: str) -> list[str]:
    return _git(command, "-z", *words).decode().split("\0")[:-1]


def lay_out(release: str) -> Path:
    """Makes the tree anew. Its place stays the same, because the compiled tests remember it."""
    commit, tree = RELEASES[release], ROOT / "target/behaviour" / release
    if subprocess.run(["git", "cat-file", "-e", commit], cwd=ROOT, check=False).returncode:
        raise SystemExit(f"This clone lacks the release {release}. Run 'git fetch --unshallow', and then this again.")
    if tree.exists():
        shutil.rmtree(tree)
    (tree / "target").mkdir(parents=True)
    (tree / "target/python").symlink_to(ROOT / "target/python")
    released = filter(_RELEASED.match, _files("ls-tree", "-r", "--name-only", commit))
    subprocess.run(["tar", "-x", "-C", tree], input=_git("archive", commit, *released), check=True)
    for name in _files("ls-files", "--cached", "--others", "--exclude-standard"):
        if not (_RELEASED.match(name) or name.startswith(".")) and (ROOT / name).exists():
            _add(tree, name)
    for name in _REPLACED:
        if (tree / name).exists():
            shutil.copy2(ROOT / name, tree / name)
    # Maven's protobuf plugin follows no link, and a copy would make cargo compile everything again.
    client = tree / "participant/java/client/pom.xml"
    client.write_text(client.read_text().replace("${project.basedir}/../../../proto", str(ROOT / "proto")))
    _upgrade(tree, release)
    _keep_mariadb_driver(tree, commit)
    _import_moved_classes(tree)
    _import_renamed_module(tree)
    _keep_apart_in_cargo(tree, release)
    return tree


def _add(tree: Path, name: str) -> None:
    if name.startswith(_COPIED):
        (tree / name).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy2(ROOT / name, tree / name)
    elif missing := [path for path in (Path(name), *Path(name).parents) if not (tree / path).exists()]:
        (tree / missing[-1]).symlink_to(ROOT / missing[-1])


def _upgrade(tree: Path, release: str) -> None:
    """Edits what an application edits: the version that its build names, and the settings that the manual asks for."""
    for name, line in _SETTINGS.get(release, {}).items():
        with open(tree / name, "a") as settings:
            print(line, file=settings)
    version = re.findall(r'^version = "(.*)"', (ROOT / "Cargo.toml").read_text(), re.MULTILINE)[0]
    for pom in (*tree.glob("participant/java/**/pom.xml"), tree / "examples/java/pom.xml"):
        pom.write_text(pom.read_text().replace(f"<version>{release}<", f"<version>{version}<"))


def _keep_mariadb_driver(tree: Path, commit: str) -> None:
    """An application keeps its driver when it upgrades Covenant. Today's would demand TLS from the release's URLs."""
    name, dependency = "participant/java/jta/pom.xml", r"mariadb-java-client</artifactId>\s*<version>[^<]*"
    released = re.findall(dependency, _git("show", f"{commit}:{name}").decode())[0]
    (tree / name).write_text(re.sub(dependency, released, (tree / name).read_text()))


def _import_moved_classes(tree: Path) -> None:
    """The starter's released tests use internal classes that were in their own package."""
    for test in tree.glob("participant/java/spring-boot-starter/src/test/java/covenant/spring/*.java"):
        test.write_text(test.read_text().replace("\nimport ", "\nimport covenant.spring.core.*;\nimport ", 1))


def _import_renamed_module(tree: Path) -> None:
    """A test runs this file again in a child process, which moved_modules.py does not reach."""
    for test in tree.glob("participant/python/tests/databases/test_django_aliases.py"):
        test.write_text(test.read_text().replace("covenant_sql.django._marks", "covenant_sql.django._rollback_flags"))


def _keep_apart_in_cargo(tree: Path, release: str) -> None:
    """The tree shares our target directory, where cargo tells its tests from ours only by another name or profile."""
    (tree / "participant/tests/sdk").rename(tree / "participant/tests" / sdk_tests(tree))
    with open(tree / "Cargo.toml", "a") as manifest:
        for package in ("covenant-tests", "covenant-examples"):
            manifest.write(f"\n[profile.dev.package.{package}]\ncodegen-units = {int(release.replace('.', ''))}\n")


def sdk_tests(tree: Path) -> str:
    """The name of the program that tests the participant's SDK."""
    return f"sdk_{tree.name.replace('.', '_')}"


def remove_java_body(tree: Path, test: str) -> None:
    """Makes the test MODULE:CLASS.METHOD fail, so that the others of its module compile."""
    *path, method = test.partition(":")[2].split(".")
    file = next(tree.glob(f"participant/java/**/src/test/java/{'/'.join(path)}.java"))
    body = rf"^(  void {method}\([^{{]*\{{)$.*?^  \}}$"
    file.write_text(re.sub(body, r'\1 throw new AssertionError("left out"); }', file.read_text(), flags=re.M | re.S))
