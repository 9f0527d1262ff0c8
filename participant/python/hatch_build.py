"""Generates the gRPC stubs while the package is built, so that no generated file is committed.

They become the package ``covenant``, as the .proto files name it, together with the SQL that Python shares with Rust. A
source distribution has them in ``stubs/``, because the rest of the repository is not in it.

Stubs refuse to load with an older grpcio or protobuf than the one that generated them. So the package's dependencies are
read from the stubs, and any version of grpcio-tools gives a package that works.
"""

from __future__ import annotations

import re
import shutil
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface
from hatchling.metadata.plugin.interface import MetadataHookInterface

PROTO_FILES = ["covenant/v1/*.proto", "covenant/ledger/v1/*.proto"]
OTHER_DEPENDENCIES = ["cryptography>=42"]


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
    (package / "py.typed").touch()
    for sql in ("outbox/sql/outbox.sql", "action/sql/barrier.sql"):
        shutil.copy(root.parent / sql, package)
    return package


def version_in(stub: Path, label: str) -> str:
    """The version that follows `label` in a generated file."""
    if found := re.search(rf"{label}\W+(\d+\.\d+\.\d+)", stub.read_text("utf-8")):
        return found[1]
    raise RuntimeError(f"{stub.name} has no {label}; build with an older grpcio-tools")


class Dependencies(MetadataHookInterface):
    """Requires the versions of grpcio and protobuf that the stubs run with."""

    def update(self, metadata: dict[str, Any]) -> None:
        """Sets the project's dependencies."""
        with tempfile.TemporaryDirectory() as scratch:
            package = stubs(Path(self.root), scratch)
            grpcio = version_in(package / "v1/participant_pb2_grpc.py", "GRPC_GENERATED_VERSION")
            protobuf = version_in(package / "v1/participant_pb2.py", "Protobuf Python Version")
        # Protobuf supports generated code in its own major version and in the next one.
        too_new = int(protobuf.partition(".")[0]) + 2
        metadata["dependencies"] = [*OTHER_DEPENDENCIES, f"grpcio>={grpcio}", f"protobuf>={protobuf},<{too_new}"]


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
