"""How the environments of jobs are combined and compared."""

import pytest
from ray.runtime_env import RuntimeEnv

from paxos_ray.durable.data.deployment_fields import EnvironmentRecord
from paxos_ray.wire.environments import Environment, layered

VARIABLES = {"env_vars": {"A": "1"}}


@pytest.mark.parametrize(
    ("lower", "upper", "expected"),
    [
        (VARIABLES, {"env_vars": {"B": "2"}}, {"env_vars": {"A": "1", "B": "2"}}),
        (VARIABLES, {"env_vars": {"A": "2"}}, {"env_vars": {"A": "2"}}),
        (VARIABLES, {"env_vars": None, "pip": []}, VARIABLES),
        ({"pip": ["a"]}, {"uv": ["b"]}, {"uv": ["b"]}),
        ({"pip": ["a"], **VARIABLES}, {"image_uri": "b"}, {"image_uri": "b", **VARIABLES}),
        ({"image_uri": "a"}, {"pip": ["b"]}, {"pip": ["b"]}),
        (
            {"py_modules": ["s3://b/a.zip", "s3://b/b.zip"]},
            {"py_modules": ["s3://b/b.zip"]},
            {"py_modules": ["s3://b/b.zip", "s3://b/a.zip"]},
        ),
    ],
)
def test_layers_give_what_ray_accepts(lower: dict, upper: dict, expected: dict) -> None:
    assert layered(lower, upper) == expected
    RuntimeEnv(**expected)


def test_only_what_a_method_could_notice_differs() -> None:
    own = {"RAY_worker_niceness": "0", "__RAY_HOOK": "job 1", "A": "1", "B": "1"}
    one = Environment("01", "", {"env_vars": own, "_ray_commit": "a", "config": {"a": 1}})
    other = Environment("02", "shop", {"env_vars": {"A": "2", "B": "2"}, "pip": ["a"]})
    assert one.differences(other, VARIABLES) == ["the variable B", "pip", "the namespace"]


def test_a_part_is_lost_unless_it_came_from_a_launcher_and_the_new_one_has_it() -> None:
    record = EnvironmentRecord("id", parts=["own", "shared", "gone"], own=["own"])
    assert record.lost_with(["own", "shared"]) == ["own", "gone"]
