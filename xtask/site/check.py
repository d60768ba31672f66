"""Checks that SUMMARY.md lists every page, and that every link, image and anchor within the site exists.

The links of released alerts, which runbooks.txt lists, must lead to a heading too, if need be by a redirect.

Usage: check.py DOCS SITE
"""

import re
import sys
import tomllib
from collections.abc import Iterator
from html.parser import HTMLParser
from pathlib import Path
from urllib.parse import unquote, urljoin, urlsplit

RUNBOOKS = Path(__file__).with_name("runbooks.txt")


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


def dead_runbooks(docs: Path, site: Path) -> Iterator[str]:
    book = tomllib.loads((docs / "book.toml").read_text(encoding="utf-8"))
    redirects: dict[str, str] = book["output"]["html"]["redirect"]

    for runbook in RUNBOOKS.read_text(encoding="utf-8").split():
        link = runbook.removeprefix("docs").replace(".md", ".html")
        url = urlsplit(urljoin(link, redirects.get(link, link)))
        file = site / url.path.removeprefix("/")
        if not file.is_file() or url.fragment not in Page(file).anchors:
            yield f"released alerts link to `{runbook}`, which is gone: add a redirect to book.toml"


def main() -> None:
    docs, site = (Path(argument).resolve() for argument in sys.argv[1:])

    findings = [*unlisted_pages(docs), *dead_links(site), *dead_runbooks(docs, site)]
    if findings:
        sys.exit("\n".join(findings))

    print(f"the site is complete: {site / 'index.html'}")


if __name__ == "__main__":
    main()
