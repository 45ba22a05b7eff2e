"""The clusters of a run, and the order of their steps."""

from __future__ import annotations

from attrs import frozen

from tests.machines import builds, by_name, disasters, paused, programs, steps, years


@frozen
class Scenario:
    """
    Steps that build on each other, on machines of their own.

    @ivar released: the hosts that start with kvdb 0.12.0 in /opt/kvdb.
    @ivar is_watched: whether each step after the first is watched for an empty store.
    @ivar has_bucket: whether the machines have an S3 server.
    @ivar is_default: whether it runs if no steps are named.
    """

    name: str
    steps: tuple
    released: tuple = ()
    is_watched: bool = False
    has_bucket: bool = False
    is_default: bool = True


SCENARIOS = (
    Scenario(
        "new-cluster",
        (
            *(steps.install, steps.change_option, steps.undo_failure, steps.renew),
            *(steps.rotate_ca, steps.replace, steps.reboot, steps.empty_disk),
            *(steps.boot_without_volumes, steps.keep_backups, programs.run_program),
        ),
    ),
    Scenario(
        "upgraded-cluster",
        (steps.install_release, steps.upgrade, steps.replace_upgraded),
        released=steps.FOUNDERS,
    ),
    Scenario("paused-cluster", (paused.install_previous, paused.try_release)),
    Scenario("returning-cluster", (paused.upgrade_with_previous,)),
    Scenario("named-cluster", (by_name.install_by_name, by_name.upgrade_by_name)),
    Scenario(
        "compiled-cluster",
        (builds.install_plain, builds.switch_to_compiled, builds.switch_to_plain),
        is_default=False,  # make compiled-check runs it
    ),
    Scenario(
        "old-cluster",
        (
            *(years.install_checkout, years.renew_sourceless, years.diverge),
            *(years.lose_directory, years.change_python),
        ),
        is_watched=True,
    ),
    Scenario(
        "unlucky-cluster",
        (
            *(disasters.install_backup, disasters.go_back, disasters.reinstall_two),
            *(disasters.lose_machines, disasters.lose_majority, disasters.grow_again),
            disasters.lose_everything,
        ),
        is_watched=True,
        has_bucket=True,
    ),
)
