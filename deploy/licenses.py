"""Writes the license texts of all libraries that are linked into the program. Usage: licenses.py FEATURES FOLDER"""

import re
import shutil
import sys
from pathlib import Path

from crates import SOURCE, Crate, linked_crates, run, rustc_property

LICENSE_FILE = re.compile(r"(un)?licen[cs]e|copying|copyright|notice|authors|patents", re.IGNORECASE)
RULE = "=" * 120


def read(file: Path) -> str:
    return file.read_text(encoding="utf-8", errors="replace").strip("\n")


def standard_texts(name: str, expression: str) -> dict[str, str]:
    """Returns the standard text of each license in an SPDX expression, by title."""
    licenses = [word for word in re.findall(r"[\w.+-]+", expression) if word not in ("AND", "OR", "WITH")]
    if not licenses:
        raise SystemExit(f"{name} has no license file and declares no license; use another crate")
    texts = {}
    for spdx in licenses:
        file = SOURCE / "deploy/licenses" / f"{spdx}.txt"
        if not file.exists():
            raise SystemExit(f"{name} has no license file; add the standard text of {spdx} as {file}")
        texts[f"standard text of {spdx}"] = read(file)
    return texts


def crate_texts(crate: Crate) -> dict[str, str]:
    """Returns the license texts of a crate and of the code that it bundles, by title."""
    files = sorted(
        file
        for file in crate.folder.rglob("*")
        if (LICENSE_FILE.match(file.name) or file.parent.name.lower() == "licenses")
        and file.suffix != ".rs"
        and file.is_file()
    )
    texts = {str(file.relative_to(crate.folder)): read(file) for file in files}
    # A file in a subfolder covers only bundled code.
    if not any(file.parent == crate.folder for file in files):
        texts.update(standard_texts(crate.name, crate.license))
    return texts


def write_crates(features: str, folder: Path) -> None:
    parts = ["The Rust crates in Evenkeel, with the C code that they bundle. A text that repeats is printed only once."]
    first_use: dict[str, str] = {}
    for crate in linked_crates(features):
        if crate.is_own:
            continue
        name = f"{crate.name} {crate.version}"
        authors = ", ".join(crate.authors)
        facts = {"Crate": name, "License": crate.license, "Authors": authors, "Source": crate.repository}
        parts.append("\n".join([RULE, *(f"{key}: {value}" for key, value in facts.items() if value)]))
        for title, text in crate_texts(crate).items():
            heading = f"--- {name}: {title}"
            parts.append(f"{heading}\n\n{first_use.get(text, text)}")
            first_use.setdefault(text, f"See above, {name}: {title}")
    (folder / "crates.txt").write_text("\n\n".join(parts) + "\n", encoding="utf-8")


def write_standard_library(folder: Path) -> None:
    parts = [f"The Rust standard library {rustc_property('release')}. Copyright: The Rust Project Developers"]
    texts = standard_texts("Rust", "MIT OR Apache-2.0")
    docs = Path(run("rustc", "--print", "sysroot").strip()) / "share/doc/rust"
    notices = docs / "COPYRIGHT-library.html"
    if notices.exists():
        shutil.copyfile(notices, folder / "rust-standard-library.html")
        parts.append("rust-standard-library.html has the notices of its parts and dependencies.")
        # The notices name these licenses without their texts.
        for spdx in ("BSD-2-Clause", "LLVM-exception", "Unicode-3.0"):
            texts[f"standard text of {spdx}"] = read(docs / "licenses" / f"{spdx}.txt")
    else:
        print(f"warning: {notices} is missing; to include it, install Rust from https://rustup.rs", file=sys.stderr)
    parts += [f"--- {title}\n\n{text}" for title, text in texts.items()]
    (folder / "rust-standard-library.txt").write_text("\n\n".join(parts) + "\n", encoding="utf-8")


def main(features: str, folder: Path) -> None:
    folder.mkdir(parents=True, exist_ok=True)
    write_crates(features, folder)
    write_standard_library(folder)


if __name__ == "__main__":
    main(sys.argv[1], Path(sys.argv[2]))
