"""`paxos-ray deploy`: checks a group's open runs and deploys its class from source."""

import logging
import os
from collections.abc import Iterator
from contextlib import contextmanager
from enum import StrEnum
from functools import partial
from typing import TYPE_CHECKING, Annotated

import typer

import paxos_ray
from paxos_ray.cli import cluster, folders, secret
from paxos_ray.cli.commands import class_options, run_check
from paxos_ray.cli.commands.class_options import imported, parse_keywords
from paxos_ray.cli.commands.targets import Group, within
from paxos_ray.cli.commands.values import Exact, parse_argument
from paxos_ray.cli.exit_codes import CommandError, Exit
from paxos_ray.cli.options import ClusterAddress, IslandName, Json, number, time_limit
from paxos_ray.cli.output.render import print_json, print_row, reserve_output, say

if TYPE_CHECKING:
    from paxos_ray import RunCheck
    from paxos_ray.durable.checking.release import FileChanges, Release
    from paxos_ray.durable.deploy.env_files import Variables


class Outcome(StrEnum):
    """The outcome of a release, or its predicted outcome in a dry run."""

    CREATED = "created"  # the group is new
    DEPLOYED = "deployed"
    UNCHANGED = "unchanged"
    BLOCKED = "blocked"  # the open-run check failed
    OUTDATED = "outdated"  # the group ran this code before its current version


_REFUSALS = {
    Outcome.BLOCKED: (
        "nothing was deployed because the check failed. To deploy anyway, pass --force",
        Exit.WRONG,
    ),
    Outcome.OUTDATED: (
        "nothing was deployed: this exact code was deployed before, so the group keeps its newer "
        "code. To roll back, for example after reverting a commit, pass --downgrade",
        Exit.REFUSED,
    ),
}


def deploy(
    name: IslandName,
    group: Group,
    cls: class_options.Class,
    arguments: class_options.Arguments = None,
    keywords: class_options.Keywords = None,
    reset_args: Annotated[
        bool, typer.Option("--reset-args", help="Drop the arguments that are not passed again.")
    ] = False,
    env: Annotated[
        list[str] | None,
        typer.Option(
            "--env", metavar="NAME", help="Pass this variable to the hosts without storing it."
        ),
    ] = None,
    env_files: Annotated[
        list[str] | None,
        typer.Option(
            "--env-file", metavar="PATH", help="Pass a .env file's variables to the hosts."
        ),
    ] = None,
    reset_env: Annotated[
        bool, typer.Option("--reset-env", help="Drop the environment from earlier deployments.")
    ] = False,
    *,
    no_auto_create: class_options.NoAutoCreate = False,
    source_options: class_options.SourceOptions,
    hosts: Annotated[
        int | None, number("--hosts", "The number of hosts. Defaults to 2 for a new group.")
    ] = None,
    migration_options: class_options.MigrationOptions,
    force: Annotated[bool, typer.Option("--force", help="Deploy even if the check fails.")] = False,
    dry_run: Annotated[
        bool, typer.Option("--dry-run", help="Run the check and list changes without deploying.")
    ] = False,
    exact: Exact = False,
    address: ClusterAddress = None,
    timeout: Annotated[
        float | None, time_limit("The timeout for each replay and for waiting on the hosts.")
    ] = None,
    as_json: Json = False,
) -> None:
    """Deploy a class from source, unless that would stop open runs.

    The module is imported from the working directory, its `src` subdirectory, or the Python path.
    The command lists the changed files, checks the runs as `runs check` does, deploys, and waits
    for the hosts. It creates the group if necessary. Anything your modules print goes to standard
    error.

    The group keeps its settings, and its hosts keep their environment. If the command runs as a Ray
    job, that job's runtime_env is added. Pass the constructor arguments with every release:
    omitting one is an error unless you pass --reset-args.

    Variables from --env and --env-file are required until you pass --reset-env: hosts do not start
    without them, and if the hosts have lost one, you must pass it again to deploy. The variables
    are also set while the command imports the module and runs the check. --env overrides all files,
    later files override earlier ones, and files override the rest of the command's environment.

    Env files are parsed by python-dotenv, which supports quotes, `export` and ${NAME}. They can be
    UTF-8 or UTF-16. A name without = takes its value from the command's environment. A line that
    cannot be parsed is an error.

    --env, --env-file, --kwarg, --include, --exclude and --shared can be repeated. Each of the last
    three replaces the group's existing list; pass '' to clear it.
    """
    folders.refuse(
        address,
        "an embedded island runs the code that its program passes to `actors`: restart the "
        "program. To test the code against open runs first, use `paxos-ray runs check`",
    )
    args = [parse_argument(argument, exact) for argument in arguments or ()]
    kwargs = parse_keywords(keywords, exact)
    auto_create = not no_auto_create
    variables = _variables_of(env or [], env_files or [])
    reserve_output()
    # Connect to the cluster first, because the module may import Ray.
    with cluster.running(address), _each_warning_once(), variables.applied():
        from paxos_ray.durable.checking.release import Release, Target

        new_class = imported(cls, variables.redact)
        migration = migration_options.arguments(variables.redact)
        target = within(run_check.ANSWER_TIMEOUT_S, partial(Target, secret.attach(name), group))
        if not reset_args and (dropped := target.dropped_arguments(args, kwargs, auto_create)):
            raise CommandError(
                f"the constructor of {group!r} would lose these arguments: {', '.join(dropped)}. "
                "Pass them again, after the class or with --kwarg, or pass --reset-args",
                Exit.REFUSED,
            )
        release = Release(
            target,
            new_class,
            source=source_options.applied_to(target.source),
            args=args,
            kwargs=kwargs,
            auto_create=auto_create,
            **migration,
            hosts=hosts,
            variables=variables,
            resets_environment=reset_env,
            limit_s=timeout,
        )
        files = release.files()
        shared_imports = release.shared_imports()
        check = _check(release, force)
        if not as_json:
            _print_findings(files, shared_imports, release.environment, check)
        version = None if target.group is None else target.group.version
        outcome = _outcome_of(release, None if force else check, is_new=version is None)
        if not dry_run and outcome not in _REFUSALS:
            version = release.deploy()  # even if unchanged: the hosts may still be starting
    if as_json:
        print_json(
            {
                "island": name,
                "group": group,
                "outcome": outcome,
                "is_dry_run": dry_run,
                "version": version,
                "files": files._asdict(),
                "shared_imports": shared_imports,
                "environment": release.environment,
                "check": None if check is None else run_check.result_json(check),
            }
        )
    if outcome in _REFUSALS:
        raise CommandError(*_REFUSALS[outcome])
    if not as_json:
        say(
            f"{group}: would be {outcome}."
            if dry_run
            else f"{group}: {outcome}, version {version}."
        )


def _variables_of(names: list[str], paths: list[str]) -> Variables:
    from paxos_ray.durable.deploy.env_files import read_variables

    try:
        return read_variables(paths, {name: _value_of(name) for name in names})
    except paxos_ray.InvalidArgument as error:
        raise CommandError(str(error), Exit.USAGE) from None


def _value_of(variable: str) -> str:
    # Keep the argument out of the error, in case the user passed a secret instead of its name.
    if not (value := os.environ.get(variable)):
        raise typer.BadParameter(
            "pass only the name of a variable, which must be set here and must not be empty.",
            param_hint="--env",
        )
    return value


@contextmanager
def _each_warning_once() -> Iterator[None]:
    """Deduplicate warnings, since planning and deploying a release log the same ones."""
    seen: set[str] = set()

    def is_new(record: logging.LogRecord) -> bool:
        was_seen = record.getMessage() in seen
        seen.add(record.getMessage())
        return not was_seen

    log = logging.getLogger("paxos_ray")
    log.addFilter(is_new)
    try:
        yield
    finally:
        log.removeFilter(is_new)


def _check(release: Release, force: bool) -> RunCheck | None:
    try:
        return release.check()
    except paxos_ray.PaxosError as error:
        if not force:
            raise
        say(f"The open runs were not checked: {error}")
        return None


def _outcome_of(release: Release, check: RunCheck | None, is_new: bool) -> Outcome:
    if release.is_outdated:
        return Outcome.OUTDATED
    if check is not None and not check.has_passed:
        return Outcome.BLOCKED
    if is_new:
        return Outcome.CREATED
    return Outcome.DEPLOYED if release.has_changes else Outcome.UNCHANGED


def _print_findings(
    files: FileChanges, shared_imports: list[str], environment: list[str], check: RunCheck | None
) -> None:
    for change, names in files._asdict().items():
        for name in names:
            print_row(change, name)
    if shared_imports:
        say(f"Also shared, since shared modules import them: {', '.join(shared_imports)}.")
    if environment:
        say(f"The environment of the hosts differs in {', '.join(environment)}.")
    if check is not None:
        run_check.print_result(check)
