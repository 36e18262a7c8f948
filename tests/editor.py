"""Uses pyright to check what users see in an editor. Run by `.ci/pyright`.

The manual's examples must pass, and every `ignore` in the `MISTAKES` files must be necessary. Each
page's examples form one module that preserves the page's line numbers.
"""

import json
import re
import subprocess
import sys
import tempfile
from pathlib import Path

import paxos_ray
from tests.shown import EXAMPLE, ROOT

MISTAKES = ["tests/editor_mistakes.py", "tests/handles/typed_values.py"]
AGENTS = "docs/agents.md"  # checked in the gate step that installs its libraries
DJANGO = "docs/django.md"  # its examples extend the files that Django generates
ASSUMED = "import paxos_ray; island = paxos_ray.attach('shop')"
SETTINGS = {
    "typeCheckingMode": "standard",
    "extraPaths": [str(ROOT)],
    "reportUnnecessaryTypeIgnoreComment": "error",
    "reportRedeclaration": "none",  # pages show a new release by redefining a class
}
# The examples may be run in a notebook.
TOP_LEVEL_AWAIT = re.compile("(only within|outside of) async function")


def modules_of(page: str) -> dict[str, str]:
    """Return a page's code by file name. An example can name its file in its first line."""
    text = (ROOT / page).read_text()
    if page in MISTAKES:
        return {"page.py": text + context_members() if page == MISTAKES[0] else text}
    modules: dict[str, str] = {}
    for example in EXAMPLE.finditer(text):
        named = re.match(r"# (\S+\.py)\n", example[1])
        name = named[1] if named else "page.py"
        code = modules.get(name, "" if named or "def island(" in text else ASSUMED)
        gap = text.count("\n", 0, example.start(1)) - code.count("\n")
        modules[name] = code + "\n" * gap + example[1]
    return modules


def problems_in(pages: list[str], folder: Path) -> list[str]:
    page_of = {}
    for number, page in enumerate(pages):
        for name, code in modules_of(page).items():
            path = folder / f"page{number}" / name
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(code)
            page_of[str(path)] = page
    (folder / "pyrightconfig.json").write_text(json.dumps(SETTINGS))
    command = ["pyright", "--outputjson", "--pythonpath", sys.executable, "--project", folder]
    report = json.loads(subprocess.run(command, stdout=subprocess.PIPE).stdout)
    assert report["summary"]["filesAnalyzed"] == len(page_of), report["summary"]
    return [
        f"{page_of[found['file']]}:{found['range']['start']['line'] + 1}: {found['message']}"
        for found in report["generalDiagnostics"]
        if not TOP_LEVEL_AWAIT.search(found["message"])
    ]


def context_members() -> str:
    """Return code that accesses every member of every context type on a plain `context()`."""
    members = dir(paxos_ray.RunContext) + dir(paxos_ray.StepContext)
    uses = [f"print(paxos_ray.context().{name})\n" for name in members if name[0] != "_"]
    return "".join(uses)


def main() -> None:
    guides = sorted(
        {f"docs/{page.name}" for page in (ROOT / "docs").glob("*.md")} - {AGENTS, DJANGO}
    )
    pages = sys.argv[1:] or [*MISTAKES, "README.md", *guides]
    with tempfile.TemporaryDirectory() as folder:
        problems = problems_in(pages, Path(folder).resolve())
    sys.exit("\n".join(problems) or None)


if __name__ == "__main__":
    main()
