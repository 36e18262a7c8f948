"""An MkDocs hook that adds a page for each linked file or directory outside `docs`.

This puts the README and the examples on the site, while the same links still work in a checkout.
"""

import os
import re
from pathlib import Path
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
DOCS = ROOT / "docs"
FOLDER = "repository"
"""The site directory that contains the added pages."""

# Code is matched first, since `handlers[name](value)` looks like a link.
_CODE_OR_LINK = re.compile(r"(?s:^(`{3,}).*?^\1$)|`[^`\n]*`|(?<=\]\()(?!https?:)([^)#\s]+)", re.M)
_LISTED_SUFFIXES = {".html", ".js", ".mjs", ".py", ".toml", ".txt", ".yaml"}


def on_files(files: Any, *, config: Any) -> None:
    """Add the pages for the files outside `docs`."""
    from mkdocs.structure.files import File, InclusionLevel

    for uri, text in added_pages().items():
        files.append(File.generated(config, uri, content=text, inclusion=InclusionLevel.NOT_IN_NAV))


def on_page_markdown(markdown: str, *, page: Any, **_: Any) -> str:
    """Point the links of a page in `docs` at the added pages."""
    if page.file.generated_by:
        return markdown
    return with_site_links(markdown, DOCS / page.file.src_uri, [])


def added_pages() -> dict[str, str]:
    """Return each added page's text, keyed by site path. MkDocs reports missing targets."""
    targets: list[Path] = []
    for page in sorted(DOCS.rglob("*.md")):
        with_site_links(page.read_text(), page, targets)
    pages = {}
    while targets:
        target = targets.pop()
        if target.exists() and not target.is_relative_to(DOCS) and _uri(target) not in pages:
            pages[_uri(target)] = with_site_links(_markdown_of(target), target, targets)
    return pages


def with_site_links(markdown: str, source: Path, targets: list[Path]) -> str:
    """Rewrite the links in the page for `source` and append the linked files to `targets`."""
    folder = source if source.is_dir() else source.parent

    def translate(match: re.Match[str]) -> str:
        if match[2] is None:
            return match[0]
        target = (folder / match[2]).resolve()
        targets.append(target)
        return os.path.relpath(_uri(target), Path(_uri(source)).parent)

    return _CODE_OR_LINK.sub(translate, markdown)


def _uri(path: Path) -> str:
    if path.is_relative_to(DOCS):
        return str(path.relative_to(DOCS))
    name = f"{FOLDER}/{path.relative_to(ROOT)}"
    if path.is_dir():
        return f"{name}/files.md"
    return name if path.suffix == ".md" else f"{name}.md"


def _markdown_of(path: Path) -> str:
    if path.suffix == ".md":
        return path.read_text()
    title = f"# `{path.relative_to(ROOT)}`\n"
    if path.is_file():
        return f"{title}\n````{path.suffix[1:]}\n{path.read_text()}````\n"
    readme = path / "README.md"
    lines = [f"{readme.read_text()}\n## Files\n" if readme.exists() else title]
    for child in sorted(path.iterdir()):
        is_hidden = child.name.startswith((".", "__pycache__"))
        if not is_hidden and (child.is_dir() or child.suffix in _LISTED_SUFFIXES):
            lines.append(f"* [`{child.name}`]({child.name}){_summary(child)}")
    return "\n".join(lines)


def _summary(path: Path) -> str:
    """Return a colon and the first sentence of a module's docstring, or "" for other files."""
    found = path.suffix == ".py" and re.match(r'"""(.*?\.)[\s"]', path.read_text(), re.DOTALL)
    return f": {' '.join(found[1].split())}" if found else ""
