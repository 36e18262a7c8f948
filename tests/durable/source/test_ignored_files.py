"""The files of an application that its `.gitignore` names."""

import re
import shutil
import subprocess

import pytest

from paxos_ray import InvalidClass, Source
from paxos_ray.durable.source.file_search import IgnoredFiles
from paxos_ray.durable.source.selection import select_files
from paxos_ray.machines.user_code import user_modules
from tests.durable.source.pinned import orders

BEGIN = "-----BEGIN {}PRIVATE KEY-----"
ACCOUNT = '{"private_key": "' + BEGIN.format("") + '\\nMIIEvQ\\n"}'
PROJECT = orders("import local_settings") | {
    ".gitignore": "local_settings.py\nservice-account.json\n",
    "local_settings.py": "",
    "shop/service-account.json": ACCOUNT,
}


@pytest.fixture
def select(project, caplog):
    """Returns the names of the deployed files, and those that are reported as ignored.

    Nothing is deployed if the latter are data files.
    """

    def select(files, **options):
        caplog.clear()
        cls = project.release(orders() | files).Order
        try:
            contents = select_files(cls, Source(**options)).contents
        except InvalidClass as error:
            return set(), re.search(r"names them: (.*?)\. ", str(error))[1].split(", ")
        warned = [each.args[1] for each in caplog.records if "although" in each.msg]
        return set(contents), warned[0].split(", ") if warned else []

    return select


def test_an_ignored_data_file_must_be_named(select):
    files = {".gitignore": "token.json", "shop/token.json": "{}"}
    assert select(files) == (set(), ["shop/token.json"])
    code = {"shop/__init__.py", "shop/orders.py"}
    assert select(files, exclude="token.json") == (code, [])
    assert select(files, include="shop/token.json") == ({*code, "shop/token.json"}, [])


def test_a_pattern_for_tracked_files_does_not_name_an_ignored_one(select):
    files = {".gitignore": "secrets.yaml", "configs/app.yaml": "", "configs/secrets.yaml": ""}
    assert select(files, include="configs/*.yaml") == (set(), ["configs/secrets.yaml"])
    for include in ["configs/secrets.yaml", "configs/*.yaml"], ["**/secrets.yaml"]:
        assert "configs/secrets.yaml" in select(files, include=include)[0]


def test_the_rules_in_a_repositorys_exclude_file_count(select):
    files = {".git/info/exclude": "token.json", "shop/token.json": "{}"}
    assert select(files) == (set(), ["shop/token.json"])


def test_a_worktree_has_its_repositorys_exclude_file(select):
    repository = {".main/info/exclude": "token.json", ".main/worktrees/a/commondir": "../..\n"}
    files = repository | {".git": "gitdir: .main/worktrees/a\n", "shop/token.json": "{}"}
    assert select(files) == (set(), ["shop/token.json"])


def test_a_link_to_an_ignored_file_is_ignored(tmp_path):
    (tmp_path / ".gitignore").write_text("token.json")
    for name in "token.json", "prices.json":
        (tmp_path / name).touch()
        (tmp_path / f"link to {name}").symlink_to(name)
    ignored = IgnoredFiles(tmp_path / "shop.py")
    assert tmp_path / "link to token.json" in ignored
    assert tmp_path / "link to prices.json" not in ignored


def test_generated_modules_are_deployed(select):
    generated = {"shop/order_pb2.py": "", "shop/order_pb2.pyi": ""}
    deployed, _ = select(generated | {".gitignore": "*_pb2.*"})
    assert deployed > generated.keys()


def test_settings_are_named_and_a_key_is_left_out(select, caplog):
    deployed, named = select(PROJECT)
    assert named == ["local_settings.py"]
    assert deployed == {"local_settings.py", "shop/__init__.py", "shop/orders.py"}
    assert "lead outside: shop/service-account.json." in caplog.text


@pytest.mark.parametrize(
    ("options", "is_deployed"),
    [
        ({"include": ["local_settings.py", "shop/service-account.json"]}, True),
        ({"include": ["local_settings", "**/*.json"]}, True),
        ({"exclude": ["local_settings.py", "*.json"]}, False),
    ],
)
def test_include_and_exclude_silence_the_warnings(select, caplog, options, is_deployed):
    deployed, _ = select(PROJECT, **options)
    assert not caplog.text
    assert ("shop/service-account.json" in deployed) is is_deployed


@pytest.mark.parametrize("include", ["shop", "shop/*", "**", "shop.orders"])
def test_including_the_package_names_none_of_its_files(select, include):
    deployed, named = select(PROJECT | {"shop/local_settings.py": ""}, include=include)
    assert named == ["local_settings.py", "shop/local_settings.py"]
    assert "shop/service-account.json" not in deployed


@pytest.mark.parametrize("include", ["shop/build", "shop/build/*", "shop/build/**", "shop.build"])
def test_including_an_ignored_folder_names_its_files_but_not_its_keys(select, include):
    files = {".gitignore": "build/", "shop/build/a/b.js": "", "shop/build/account": ACCOUNT}
    deployed, named = select(files, include=include)
    assert (named, "shop/build/account" in deployed) == ([], False)


@pytest.mark.parametrize(
    ("name", "content", "is_key"),
    [
        ("id_rsa", BEGIN.format("OPENSSH ") + "\r\nb3Blbn", True),
        ("old.txt", BEGIN.format("RSA ") + "\nProc-Type: 4,ENCRYPTED", True),
        ("a.yaml", "key: |\n  " + BEGIN.format("EC ") + "\n  MHcCAQ", True),
        ("a.ini", BEGIN.format("") + " " + "MIIE" * 16, True),
        ("a.asc", "-----BEGIN PGP PRIVATE KEY BLOCK-----\n\nlQOYBF", True),
        ("a.ppk", "PuTTY-User-Key-File-3: ssh-rsa\n", True),
        ("a.crt", "-----BEGIN PUBLIC KEY-----\nMIIBIj", False),
        ("bundle.js", f'pem = "{BEGIN.format("")}\\n" + body', False),
        ("settings.py", f"KEY = {ACCOUNT}", False),
    ],
)
def test_a_key_is_known_by_its_content(select, name, content, is_key):
    files = {f"shop/{name}": content, f"shop/tracked/{name}": content}
    deployed, named = select(files | {"shop/.gitignore": f"/{name}"})
    assert named == ([] if is_key else [f"shop/{name}"])
    if is_key:
        assert deployed & files.keys() == {f"shop/tracked/{name}"}


@pytest.mark.skipif(not shutil.which("git"), reason="it is compared with git")
def test_the_rules_match_git(select, project):
    rules = {
        ".gitignore": "\ufeff*.json\n!keep.json\n/top.txt\nout/\n!out/a.txt\n!\nb\\\n# c.txt\n"
        "shop/all/**\n!shop/all/a.txt\nshop/media/*\n!shop/media/a.txt\n",
        "shop/.gitignore": "/c.txt\r\n!b.json\r\n!inner/\r\n",
        "shop/inner/.gitignore": "keep.json",
    }
    names = "a.json", "b.json", "keep.json", "top.txt", "a.txt", "c.txt"
    folders = "shop", "shop/inner", "shop/out", "shop/all", "shop/media"
    named = []
    for name in names:  # in parts, since the error shortens a long list
        files = {f"{folder}/{name}": "" for folder in folders}
        named += select(rules | files | {"shop/inner/out": ""})[1]
        ask = "git", "-c", "core.excludesFile=", "ls-files", "-oi", "--exclude-standard"
        subprocess.run(["git", "init", "-q"], cwd=project.folder, check=True)
        listed = subprocess.check_output(ask, cwd=project.folder, text=True).split()
        assert [each for each in named if each in files] == listed
        project.write(dict.fromkeys(files))
    assert len(named) > 10


def test_the_rules_stop_at_the_repository(select, project):
    (project.folder.parent / ".gitignore").write_text("*.txt")
    assert select({"shop/a.txt": ""})[1] == ["shop/a.txt"]
    assert select({".git": "gitdir: elsewhere"})[1] == []


@pytest.mark.parametrize("rule", ["*", "project/"])
def test_rules_that_ignore_the_whole_application_do_not_count(select, project, rule):
    (project.folder.parent / ".gitignore").write_text(f"{rule}\n*.txt")
    assert select(PROJECT | {"shop/a.txt": ""})[1] == ["local_settings.py"]


def test_an_installed_package_has_only_its_own_rules(select, project, tmp_path, monkeypatch):
    site = tmp_path / "venv"
    (site / "shop_plugin").mkdir(parents=True)
    for name, text in {"__init__.py": "", "a.txt": "", ".gitignore": "a.txt"}.items():
        (site / "shop_plugin" / name).write_text(text)
    (tmp_path / ".gitignore").write_text("venv/")
    monkeypatch.syspath_prepend(site)
    monkeypatch.setattr(user_modules, "_installed", lambda: (site,))
    assert select({}, include="shop_plugin")[1] == ["shop_plugin/a.txt"]


def test_many_files_are_named_by_their_folders(select):
    files = {f"shop/build/{number % 3}/{number}.js": "" for number in range(60)}
    assert select(files | {".gitignore": "build\n*.txt", "shop/a.txt": ""})[1] == [
        "shop/a.txt",
        "shop/build/ (60 files)",
    ]
    named = select({f"shop/{number:02}.txt": "" for number in range(60)})[1]
    assert (len(named), named[-1]) == (50, "shop/49.txt and 12 more")
