"""Checks that a test names each guide that has examples.

A block marked `console` needs an acceptance test, and one in Python, JavaScript or Rust needs any test.
`sh` marks commands that no test types, such as those for other machines, and `text` marks what is no example.

Usage: examples.py REPOSITORY
"""

import re
import sys
from collections.abc import Iterator
from pathlib import Path

GUIDES = ["README.md", "docs/using/*.md", "docs/building/*.md"]

CONSOLE_TESTS = ["cli/tests/acceptance/manual.rs"]
PROGRAM_TESTS = [
    *CONSOLE_TESTS,
    "*/src/lib.rs",
    "core/app/src/lib.rs",
    "core/app/tests/*.rs",
    "client/python/tests/*.py",
    "client/typescript/test/*.ts",
]

#: The files that can run a page's blocks, by the blocks' language.
TESTS = {"console": CONSOLE_TESTS, "python": PROGRAM_TESTS, "js": PROGRAM_TESTS, "rust": PROGRAM_TESTS}


def files(repository: Path, patterns: list[str]) -> list[Path]:
    return sorted(path for pattern in patterns for path in repository.glob(pattern))


def untested_pages(repository: Path) -> Iterator[str]:
    for language, patterns in TESTS.items():
        tests = "".join(path.read_text(encoding="utf-8") for path in files(repository, patterns))

        for page in files(repository, GUIDES):
            name = page.relative_to(repository).as_posix()
            has_examples = re.search(rf"^ *```{language}\b", page.read_text(encoding="utf-8"), re.MULTILINE)
            # Two guides may share a file name, so a test must give either no folder or the right one.
            is_named = f'{name}"' in tests or f'"{page.name}"' in tests
            if has_examples and not is_named:
                yield f"{name}: no test runs its `{language}` blocks: add it to {' or '.join(patterns)}"


def main() -> None:
    findings = list(untested_pages(Path(sys.argv[1])))
    if findings:
        sys.exit("\n".join(findings))


if __name__ == "__main__":
    main()
