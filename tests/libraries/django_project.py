"""The project that the Django guide builds."""

from tests.support.guide_project import GuideProject, shell_blocks

PAGE = "docs/django.md"
CREATE, SERVE, REQUESTS, TEST, ON_RAY = shell_blocks(PAGE)


class DjangoProject(GuideProject):
    started = "Booting worker"
    stopped = "Worker exiting"

    def __init__(self, folder, island, port):
        super().__init__(folder, island, port)
        self.variables["GUNICORN_CMD_ARGS"] = "--timeout 600"  # for slow machines
        self.run(CREATE)
        self.add_files(PAGE)
