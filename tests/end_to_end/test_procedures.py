"""The commands of docs/operating/cluster.md, on one cluster, from start to end."""

from __future__ import annotations

import shutil
from pathlib import Path

import pytest

from tests.etcd.real_etcd import etcd_member
from tests.support import ROOT
from tests.support.console_docs import Shell, Step, matches, steps_of

PAGE = "docs/operating/cluster.md"
TEN_MINUTES = "docs/operating/secured-cluster.md"

SECTIONS = (
    "Starting a cluster",
    "Checking the status",
    "Restarting a member",
    "Rolling upgrade",
    "Adding a member",
    "Removing a member",
    "Replacing a failed member",
    "Transferring leadership",
    "Loss of the majority",
)
SUBNET = "Moving to a new subnet"
PASSWORD = "A forgotten password"
MOVING = "Moving from etcd"


def test_each_procedure_does_what_the_page_says(shell: Shell) -> None:
    first = steps_of(PAGE, SECTIONS[0])
    exports = [step for step in first if step.command.startswith("export")]
    shell.type(first)
    for section in SECTIONS[1:]:
        shell.type([*exports, *steps_of(PAGE, section)])


def test_moving_to_a_new_subnet(shell: Shell) -> None:
    first = steps_of(PAGE, SECTIONS[0])
    exports = [step for step in first if step.command.startswith("export")]
    shell.type(first)
    shell.type([*exports, *steps_of(PAGE, SUBNET)])


def test_a_forgotten_password(shell):
    url = "http://127.0.0.1:12380"
    root = '{"name": "root", "password": "lost", "user": "root", "role": "root"}'
    calls = "user/add", "role/add", "user/grant", "enable"
    shell.type(
        [
            *steps_of(PAGE, SECTIONS[0]),
            Step(f"curl -sf -X PUT -d blue {url}/config/colour"),
            *(
                Step(f"curl -sf {url}/v3/auth/{one} -d '{root}'", ["..."])
                for one in calls
            ),
            Step(f"curl -s {url}/config/colour", ["...401..."]),
            *steps_of(PAGE, PASSWORD),
        ]
    )


def test_moving_from_etcd_and_back(shell: Shell) -> None:
    if shutil.which("etcdctl") is None:
        pytest.skip("etcdctl is not installed (Debian: etcd-client)")
    first = steps_of(PAGE, SECTIONS[0])
    exports = [step for step in first if step.command.startswith("export")]
    with etcd_member() as (url, _):
        shell.replaced = {
            **shell.replaced,
            "127.0.0.1:2379": url.removeprefix("http://"),
        }
        shell.type(first)
        shell.type([*exports, *steps_of(PAGE, MOVING)])


def test_a_secured_cluster_in_ten_minutes(shell: Shell) -> None:
    """docs/operating/secured-cluster.md, except for the environment, which exists."""
    steps = [
        step
        for section in ("The cluster", "A watch and a write")
        for step in steps_of(TEN_MINUTES, section)
        if not step.command.startswith("make env")
    ]
    shell.type(steps)


def test_every_procedure_is_tested() -> None:
    text = (ROOT / PAGE).read_text()
    headings = [line[3:] for line in text.splitlines() if line.startswith("## ")]
    typed = [
        heading
        for heading, section in zip(headings, text.split("\n## ")[1:], strict=True)
        if "```console" in section
    ]
    assert sorted(typed) == sorted([*SECTIONS, SUBNET, MOVING, PASSWORD])


@pytest.mark.parametrize(
    ("expected", "printed", "same"),
    [
        (["a ... c"], ["a b c"], True),
        (["a"], ["b"], False),
        (["a"], ["a", "b"], False),
        (["...", "c"], ["a", "b", "c"], True),
        (["...", "c"], ["c"], True),
        ([], ["a"], False),
        (["a.c"], ["abc"], False),
        (["a   b"], ["a b"], True),
    ],
)
def test_output_must_match_the_page(
    expected: list[str], printed: list[str], same: bool
) -> None:
    assert matches(expected, printed) is same


def test_failing_commands_are_detected(tmp_path: Path) -> None:
    shell = Shell(tmp_path, {})
    shell.type([Step("echo yes", ["yes"])])
    with pytest.raises(AssertionError, match="status 1"):
        shell.type([Step("false")])
    with pytest.raises(AssertionError, match="expected"):
        shell.type([Step("echo yes", ["no"])])
