"""What `paxos-ray ui` takes its argument for."""

from contextlib import nullcontext
from types import SimpleNamespace

from paxos_ray.cli.commands import ui


def test_a_package_with_the_name_of_the_island_is_no_recording(program, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "shop").mkdir()
    (tmp_path / "shop/__init__.py").touch()
    served = []
    monkeypatch.setattr(ui.cluster, "running", nullcontext)
    monkeypatch.setattr(ui.secret, "attach", lambda name: SimpleNamespace(name=name))
    monkeypatch.setattr(ui, "_serve_live", lambda names, *_: served.extend(names()))
    ran = program("ui", "shop")
    assert (ran.code, served) == (0, ["shop"]), ran.err
