"""Checks that SUMMARY.md lists every page, and that every link, image and anchor within the site exists.

Usage: check.py DOCS SITE
"""

import re
import sys
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urlsplit


class Page(HTMLParser):
    """The anchors of one HTML file, and the targets of its links and images."""

    def __init__(self, path: Path) -> None:
        super().__init__()
        self.anchors: set[str] = set()
        self.targets: set[str] = set()
        self.feed(path.read_text(encoding="utf-8"))

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        for name, value in attrs:
            if value and name == "id":
                self.anchors.add(value)
            elif value and (tag, name) in (("a", "href"), ("img", "src")):
                self.targets.add(value)


def unlisted_pages(docs: Path) -> Iterator[str]:
    summary = (docs / "SUMMARY.md").read_text(encoding="utf-8")
    listed = {"SUMMARY.md", *re.findall(r"\]\((.+?)\)", summary)}

    for path in sorted(docs.rglob("*.md")):
        name = path.relative_to(docs).as_posix()
        if name not in listed:
            yield f"{name}: the page is missing from SUMMARY.md"


def dead_links(site: Path) -> Iterator[str]:
    # print.html repeats all pages, and would repeat their findings.
    pages = {path: Page(path) for path in sorted(site.rglob("*.html")) if path != site / "print.html"}
    if site / "index.html" not in pages:
        yield "index.html: the front page was not built"

    for path, page in pages.items():
        for target in sorted(page.targets):
            url = urlsplit(target)
            if url.scheme or url.netloc:
                continue

            file = (path.parent / unquote(url.path)).resolve() if url.path else path
            if not (file.is_relative_to(site) and file.is_file()):
                yield f"{path.relative_to(site)}: `{target}` names no file of the site"
            elif url.fragment and file in pages and unquote(url.fragment) not in pages[file].anchors:
                yield f"{path.relative_to(site)}: `{target}` names no heading"


def main() -> None:
    docs, site = (Path(argument).resolve() for argument in sys.argv[1:])

    findings = [*unlisted_pages(docs), *dead_links(site)]
    if findings:
        sys.exit("\n".join(findings))

    print(f"the site is complete: {site / 'index.html'}")


if __name__ == "__main__":
    main()
