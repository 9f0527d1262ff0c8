"""Generates the gRPC stubs while the package is built, so that no generated file is committed.

They become the package ``covenant``, as the .proto files name it. The .proto files are in the repository, or beside this
file in a source distribution. So is the SQL that the outbox and the barrier share with Rust.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path
from typing import Any

from hatchling.builders.hooks.plugin.interface import BuildHookInterface

PROTO_FILES = [
    "v1/types.proto",
    "v1/participant.proto",
    "v1/participant_admin.proto",
    "v1/transaction.proto",
    "v1/event.proto",
    "v1/action.proto",
    "ledger/v1/ledger.proto",
]


class GenerateStubs(BuildHookInterface):  # type: ignore[type-arg]
    """Compiles the .proto files and adds the stubs to the wheel."""

    PLUGIN_NAME = "custom"

    def initialize(self, version: str, build_data: dict[str, Any]) -> None:
        """Runs before a wheel is made; a source distribution needs no stubs."""
        if self.target_name != "wheel":
            return
        import grpc_tools
        from grpc_tools import protoc

        root = Path(self.root)
        places = [root / "proto", root.parent.parent / "proto"]
        proto = next((place for place in places if (place / "covenant/v1/participant.proto").is_file()), None)
        if proto is None:
            raise FileNotFoundError(f"no covenant/v1/participant.proto in {' or '.join(map(str, places))}")
        self.stubs = Path(tempfile.mkdtemp(prefix="covenant-stubs-"))
        well_known = Path(grpc_tools.__file__).parent / "_proto"
        outputs = [f"--{kind}_out={self.stubs}" for kind in ("python", "pyi", "grpc_python")]
        files = [f"covenant/{name}" for name in PROTO_FILES]
        if protoc.main(["protoc", f"-I{proto}", f"-I{well_known}", *outputs, *files]) != 0:
            raise RuntimeError("the .proto files do not compile; the compiler said why above")
        (self.stubs / "covenant/py.typed").touch()
        for sql in ("outbox/sql/outbox.sql", "action/sql/barrier.sql"):
            shutil.copy((root if proto == places[0] else root.parent) / sql, self.stubs / "covenant")
        kind = "force_include_editable" if version == "editable" else "force_include"
        build_data.setdefault(kind, {})[str(self.stubs / "covenant")] = "covenant"

    def finalize(self, version: str, build_data: dict[str, Any], artifact_path: str) -> None:
        """Deletes the temporary stubs after the wheel is built."""
        if self.target_name == "wheel":
            shutil.rmtree(self.stubs)
