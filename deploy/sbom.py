"""Prints a CycloneDX SBOM of the crates that are linked into the program. Usage: sbom.py FEATURES"""

import json
import re
import sys
from urllib.parse import quote

from crates import SOURCE, Crate, linked_crates, rustc_property


def read_checksums() -> dict[tuple[str, str], str]:
    """Returns the SHA-256 of each downloaded crate, by name and version."""
    lock = (SOURCE / "Cargo.lock").read_text(encoding="utf-8")
    entries = re.findall(r'^name = "(.*)"\nversion = "(.*)"\nsource = .*\nchecksum = "(.*)"$', lock, re.MULTILINE)
    return {(name, version): checksum for name, version, checksum in entries}


def reference(crate: Crate) -> str:
    return f"{crate.name}@{crate.version}"


def component(crate: Crate, kind: str, checksums: dict[tuple[str, str], str]) -> dict[str, object]:
    result: dict[str, object] = {
        "type": kind,
        "bom-ref": reference(crate),
        "name": crate.name,
        "version": crate.version,
    }
    if crate.license:
        result["licenses"] = [{"expression": crate.license}]
    # Such a URL refers to crates.io, where the crates of Evenkeel are not published.
    if not crate.is_own:
        result["purl"] = f"pkg:cargo/{crate.name}@{quote(crate.version)}"
    if checksum := checksums.get((crate.name, crate.version)):
        result["hashes"] = [{"alg": "SHA-256", "content": checksum}]
    if crate.repository:
        result["externalReferences"] = [{"type": "vcs", "url": crate.repository}]
    return result


def main(features: str) -> None:
    crates = linked_crates(features)
    checksums = read_checksums()
    build = {"features": features, "target": rustc_property("host"), "rust": rustc_property("release")}
    # It has no time and no serial number, so that the same source code gives the same file.
    sbom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {
            "component": component(crates[0], "application", checksums),
            "properties": [{"name": f"evenkeel:{name}", "value": value} for name, value in build.items()],
        },
        "components": [component(crate, "library", checksums) for crate in crates[1:]],
        "dependencies": [
            {"ref": reference(crate), "dependsOn": list(map(reference, crate.dependencies))} for crate in crates
        ],
    }
    print(json.dumps(sbom, indent=2))


if __name__ == "__main__":
    main(sys.argv[1])
