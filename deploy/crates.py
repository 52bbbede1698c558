"""Finds the crates that are linked into the program, for sbom.py and licenses.py. Needs Python 3.9 and cargo."""

import json
import re
import subprocess
from dataclasses import dataclass, field
from pathlib import Path

SOURCE = Path(__file__).resolve().parent.parent


@dataclass
class Crate:
    name: str
    version: str
    license: str  # An SPDX expression.
    authors: list[str]
    repository: str
    folder: Path
    is_own: bool  # True for the crates of Evenkeel.
    dependencies: list["Crate"] = field(default_factory=list, repr=False, compare=False)


def run(*command: str) -> str:
    """Runs a command in the root of the source code, and returns its output."""
    result = subprocess.run(command, cwd=SOURCE, stdout=subprocess.PIPE, encoding="utf-8", check=False)
    if result.returncode != 0:
        raise SystemExit(f"{command[0]} {command[1]} failed; see the errors above")
    return result.stdout


def rustc_property(name: str) -> str:
    """Returns a property that `rustc -vV` prints, such as `host` or `release`."""
    return str(re.findall(rf"^{name}: (.*)$", run("rustc", "-vV"), re.MULTILINE)[0])


def linked_crates(features: str) -> list[Crate]:
    """Returns the crates of a build for this machine with these features: `evenkeel`, then the others by name."""
    options = ["--locked", "--quiet", "--no-default-features", "--features", features]
    metadata = run("cargo", "metadata", *options, "--format-version=1", "--filter-platform", rustc_property("host"))
    known = {
        (package["name"], package["version"]): Crate(
            name=package["name"],
            version=package["version"],
            # Old crates write MIT/Apache-2.0.
            license=re.sub(r"\s*/\s*", " OR ", package["license"] or ""),
            authors=package["authors"],
            repository=package["repository"] or "",
            folder=Path(package["manifest_path"]).parent,
            is_own=package["source"] is None,
        )
        for package in json.loads(metadata)["packages"]
    }

    # The graph of `cargo metadata` also has the crates that only tests, macros and build scripts use.
    tree = run("cargo", "tree", *options, "--package=evenkeel", "--edges=normal,no-proc-macro", "--prefix=depth")
    linked: dict[tuple[str, str], Crate] = {}
    parents: list[Crate] = []
    for depth, name, version in re.findall(r"^(\d+)(\S+) v(\S+)", tree, re.MULTILINE):
        crate = linked[name, version] = known[name, version]
        del parents[int(depth) :]
        if parents and crate not in parents[-1].dependencies:
            parents[-1].dependencies.append(crate)
        parents.append(crate)
    return sorted(linked.values(), key=lambda crate: (crate.name != "evenkeel", crate.name, crate.version))
