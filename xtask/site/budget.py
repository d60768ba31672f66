"""Checks that the manual stays within the word limits of docs/budget.toml.

A word is what `wc -w` counts. The comments of the Rust sources have a limit too, so that moving text
there does not pass for cutting it.

Usage: budget.py REPOSITORY
"""

import re
import subprocess
import sys
import tomllib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

BUDGET = "docs/budget.toml"
#: The parts of the manual that lie outside docs/.
TOP_LEVEL_PAGES = ["README.md", "ARCHITECTURE.md", "CHANGELOG.md", "GLOSSARY.md"]
DOC_COMMENT = re.compile(r"^\s*//[/!](.*)$", re.MULTILINE)


def page_words(repository: Path) -> dict[str, int]:
    paths = [*(repository / name for name in TOP_LEVEL_PAGES), *(repository / "docs").rglob("*.md")]
    return {
        path.relative_to(repository).as_posix(): len(path.read_text(encoding="utf-8").split())
        for path in sorted(paths)
    }


def rustdoc_words(repository: Path) -> int:
    command = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "*.rs"]
    listing = subprocess.run(command, cwd=repository, capture_output=True, check=True, text=True)
    paths = [repository / name for name in listing.stdout.split("\0") if name]

    sources = (path.read_text(encoding="utf-8") for path in paths if path.is_file())
    return sum(len(comment.split()) for source in sources for comment in DOC_COMMENT.findall(source))


def excesses(budget: dict[str, Any], words: dict[str, int], rustdoc: int) -> Iterator[str]:
    limits: dict[str, int] = budget["pages"]
    for page in sorted(words.keys() | limits.keys()):
        if page not in limits:
            yield f"{page}: the page has no limit in {BUDGET}"
        elif page not in words:
            yield f"{BUDGET}: there is no page {page}"
        elif words[page] > limits[page]:
            yield f"{page}: {words[page]} words exceed its limit of {limits[page]}"

    totals = {
        "files": len(words),
        "words": sum(words.values()),
        "first_day_words": sum(words.get(page, 0) for page in budget["first_day"]),
        "rustdoc_words": rustdoc,
    }
    for name, total in totals.items():
        if total > budget["totals"][name]:
            yield f"{BUDGET}: `{name}` is {total}, above its limit of {budget['totals'][name]}"


def main() -> None:
    repository = Path(sys.argv[1])
    budget = tomllib.loads((repository / BUDGET).read_text(encoding="utf-8"))
    words = page_words(repository)
    rustdoc = rustdoc_words(repository)

    print(f"the manual has {sum(words.values())} words in {len(words)} files, and rustdoc has {rustdoc}")
    findings = list(excesses(budget, words, rustdoc))
    if findings:
        sys.exit("\n".join(findings))


if __name__ == "__main__":
    main()
