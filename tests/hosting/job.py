"""A job that evaluates what a test writes to its input: see `test_environments`.

Its arguments are the options of `ray.init` as JSON, and the file descriptor for its answers.
"""

import json
import logging
import os
import sys
from importlib import import_module
from pathlib import Path

import ray

import paxos_ray


def probe_class(version=0):
    class Probe:
        def variable(self, name):
            return os.environ.get(name)

        def file(self, name):
            return Path(name).read_text()

        def constant(self, module):
            return import_module(module).CONSTANT

        def greeting(self):
            return ray.get(ray.get_actor("greeter").greet.remote())

        def job(self):
            return ray.get_runtime_context().get_job_id()

        def version(self):
            return version

    return Probe


@ray.remote(num_cpus=0)
class Greeter:
    def greet(self):
        return "hello"


class Warnings(logging.Handler):
    def __init__(self):
        super().__init__(logging.WARNING)
        self.texts = []

    def emit(self, record):
        self.texts.append(record.getMessage())


def main():
    ray.init(**json.loads(sys.argv[1]), log_to_driver=False, logging_level=logging.ERROR)
    warnings = Warnings()
    logging.getLogger(paxos_ray.__name__).addHandler(warnings)
    known = globals().copy()
    with os.fdopen(int(sys.argv[2]), "w") as answers:
        for line in sys.stdin:
            warnings.texts.clear()
            answer = {"value": eval(line, known), "warnings": warnings.texts}
            print(json.dumps(answer, default=str), file=answers, flush=True)


if __name__ == "__main__":
    main()
