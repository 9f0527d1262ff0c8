"""Generates the gRPC stubs while the package is built, so that no generated file is committed.

They become the package ``covenant``, as the .proto files name it, together with the SQL that Python shares with Rust. A
source distribution has them in ``stubs/``, because the rest of the repository is not in it.

Stubs refuse to load with an older grpcio or protobuf than the one that generated them, although they need nothing newer.
Applications often have an older protobuf, so those checks are lowered to the versions that the package is tested with.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PROTO_FILES = ["covenant/v1/*.proto", "covenant/ledger/v1/*.proto"]
OLDEST_GRPCIO = "1.80.0"
PROTOBUF_CHECK = """import google.protobuf

try:
    from google.protobuf import unknown_fields as _unknown_fields
    from google.protobuf.internal import builder as _builder
except ImportError as error:
    raise ImportError(f"protobuf {google.protobuf.__version__} is too old for Covenant; install protobuf>=4.25") from error
"""


def stubs(root: Path, scratch: str) -> Path:
    """The directory of the package `covenant`: that of a source distribution, or a new one in `scratch`."""
    if (packed := root / "stubs/covenant").is_dir():
        return packed
    import grpc_tools
    from grpc_tools import protoc

    proto, package = root.parent.parent / "proto", Path(scratch, "covenant")
    if not (proto / "covenant/v1/participant.proto").is_file():
        raise FileNotFoundError(f"{proto} has no .proto files; build in the whole repository, or from a source distribution")
    well_known = Path(grpc_tools.__file__).parent / "_proto"
    outputs = [f"--{kind}_out={scratch}" for kind in ("python", "pyi", "grpc_python")]
    files = sorted(str(file.relative_to(proto)) for pattern in PROTO_FILES for file in proto.glob(pattern))
    if protoc.main(["protoc", f"-I{proto}", f"-I{well_known}", *outputs, *files]) != 0:
        raise RuntimeError("the .proto files do not compile; the compiler said why above")
    lower_checks(package)
    (package / "py.typed").touch()
    for sql in ("outbox/sql/outbox.sql", "action/sql/barrier.sql"):
        shutil.copy(root.parent / sql, package)
    return package


def lower_checks(package: Path) -> None:
    """Leaves one check for protobuf and one for grpcio, each of which names the cure."""
    for stub in package.rglob("*_pb2*.py"):
        text = stub.read_text("utf-8")
        if stub.name.endswith("_grpc.py"):
            text, count = re.subn(r"(?<=GRPC_GENERATED_VERSION = ')[\d.]+", OLDEST_GRPCIO, text)
        else:
            text = re.sub(r"(?m)^from google.protobuf import runtime_version.*\n", "", text)
            text, count = re.subn(r"(?m)^_runtime_version.Validate\w+\([^)]*\)\n", "", text)
        if count != 1:
            raise RuntimeError(f"{stub.name} has no known check of a version; build with an older grpcio-tools")
        stub.write_text(text, "utf-8")
    (package / "v1/__init__.py").write_text(PROTOBUF_CHECK, "utf-8")


class AddStubs(BuildHookInterface):  # type: ignore[type-arg]
    """Adds the stubs to a wheel or a source distribution."""

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Runs before the archive is made."""
        self.scratch = tempfile.TemporaryDirectory(prefix="covenant-stubs-")
        kind = "force_include_editable" if version == "editable" else "force_include"
        place = "covenant" if self.target_name == "wheel" else "stubs/covenant"
        build_data.setdefault(kind, {})[str(stubs(Path(self.root), self.scratch.name))] = place

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Deletes the temporary stubs."""
        self.scratch.cleanup()
