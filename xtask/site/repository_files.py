"""An mdBook preprocessor that adds the files outside docs/ to which the manual links.

The pages link to sources and to top-level documents by relative paths, which work in a checkout. On the site,
each such target becomes a page under `repository/`, and the links lead there. A link to a missing file stays
as it is, so that check.py reports it.
"""

import json
import posixpath
import re
import sys
from pathlib import Path
from typing import Any

Item = dict[str, Any]

# Code comes first, so that `a[0](b)` in a fenced block or a code span is not taken for a link.
CODE_OR_LINK = re.compile(
    r"^ *```.*?^ *```|`[^`\n]*`|\]\((?P<file>[^\s():#]+)(?P<anchor>#[^\s)]*)?\)", re.MULTILINE | re.DOTALL
)
FILE_LIST_PAGE = "repository/files/index.md"
# Hidden files and build products, which the page of a directory leaves out.
IGNORED_NAME = re.compile(r"\.|(__pycache__|node_modules|target)$")


class Site:
    """Rewrites links, and collects the files outside docs/ that they name, as paths in the repository."""

    def __init__(self, repository: Path) -> None:
        self.repository = repository
        self.linked: list[str] = []

    def relink_items(self, items: list[Item | str]) -> None:
        for item in items:
            if isinstance(item, dict) and "Chapter" in item:
                page = item["Chapter"]
                page["content"] = self.relink(page["content"], f"docs/{page['source_path']}")
                self.relink_items(page["sub_items"])

    def relink(self, markdown: str, source: str) -> str:
        """Makes the links of the file `source` lead to pages of the site."""

        def replace(match: re.Match[str]) -> str:
            if match["file"] is None:
                return match[0]

            target = posixpath.normpath(posixpath.join(posixpath.dirname(source), match["file"]))
            if target.startswith("../") or not (self.repository / target).exists():
                return match[0]

            if not target.startswith("docs/") and target not in self.linked:
                self.linked.append(target)

            link = posixpath.relpath(page_path(target), posixpath.dirname(page_path(source)) or ".")
            return f"]({link}{match['anchor'] or ''})"

        return CODE_OR_LINK.sub(replace, markdown)

    def linked_items(self) -> list[Item]:
        """Returns a part of the book: the linked documents, and one folded chapter for other files."""
        pages = {}
        # Rendering a document or a directory appends the targets of its own links to the list.
        for source in self.linked:
            pages[source] = self.render(source)

        documents = []
        files = []
        for source, content in sorted(pages.items()):
            if source.endswith(".md"):
                title = content.partition("\n")[0].removeprefix("# ")
                documents.append(chapter(title, page_path(source), content))
            else:
                files.append(chapter(source, page_path(source), content))

        listing = "".join(
            f"* [`{source}`]({source}.md)\n" for source in sorted(pages) if not source.endswith(".md")
        )
        file_list = chapter("Source files", FILE_LIST_PAGE, f"# Source files\n\n{listing}")
        file_list["Chapter"]["sub_items"] = files
        return [{"PartTitle": "From the repository"}, *documents, file_list]

    def render(self, source: str) -> str:
        """Returns the Markdown for a document, a directory or a text file."""
        path = self.repository / source
        if path.is_dir():
            names = sorted(entry.name for entry in path.iterdir() if not IGNORED_NAME.match(entry.name))
            listing = "".join(f"* [`{name}`]({path.name}/{name})\n" for name in names)
            return self.relink(f"# `{source}`\n\n{listing}", source)

        text = path.read_text(encoding="utf-8")
        if path.suffix == ".md":
            return self.relink(text, source)

        # The fence is longer than any in the file's own doc comments.
        fence = "`" * 8
        return f"# `{source}`\n\n{fence}{path.suffix.removeprefix('.') or 'text'}\n{text.rstrip()}\n{fence}\n"


def page_path(source: str) -> str:
    """Returns the path in the book of a file of the repository."""
    if source == "docs/README.md":
        return "index.md"
    if source.startswith("docs/"):
        return source.removeprefix("docs/")
    if source.endswith(".md"):
        return f"repository/{source}"
    return f"repository/files/{source}.md"


def chapter(name: str, path: str, content: str) -> Item:
    page = {"name": name, "content": content, "path": path, "source_path": path}
    return {"Chapter": {**page, "number": None, "sub_items": [], "parent_names": []}}


def number(items: list[Item], parent: list[int]) -> None:
    """Numbers the chapters, since mdBook's sidebar nests them by their numbers."""
    pages = [item["Chapter"] for item in items if "Chapter" in item]
    for position, page in enumerate(pages, start=1):
        page["number"] = [*parent, position]
        number(page["sub_items"], page["number"])


def main() -> None:
    # mdBook first asks, with `supports RENDERER`, whether to run the preprocessor.
    if sys.argv[1:2] == ["supports"]:
        return

    context, book = json.load(sys.stdin.buffer)
    site = Site(Path(context["root"]).resolve().parent)
    site.relink_items(book["items"])

    added = site.linked_items()
    number(added, [])
    book["items"] += added
    json.dump(book, sys.stdout)


if __name__ == "__main__":
    main()
