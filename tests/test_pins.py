"""Development installs pinned versions, so that a commit that passes keeps passing."""

import re
import subprocess
import tomllib

import pytest
import yaml
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from scripts.choose_python import VERSIONS
from tests.support import ROOT


def pins():
    lines = (ROOT / "constraints.txt").read_text().splitlines()
    return [line for line in lines if not line.startswith("#")]


def test_each_line_is_a_version_without_a_hash_or_an_address():
    pattern = r"[a-z0-9-]+==[\w.]+( ; [^/]*)?"
    assert [line for line in pins() if not re.fullmatch(pattern, line)] == []


def test_each_requirement_has_pins_that_it_allows():
    project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
    groups = [project["dependencies"], *project["optional-dependencies"].values()]
    versions = {}
    for line in pins():
        name, version = line.split()[0].split("==")
        versions.setdefault(name, []).append(version)
    for needed in (Requirement(line) for group in groups for line in group):
        if needed.name != project["name"]:
            pinned = versions.get(canonicalize_name(needed.name))
            assert pinned, f"{needed} has no pin: run make pins"
            assert all(one in needed.specifier for one in pinned), f"{needed}: {pinned}"


@pytest.mark.parametrize(
    "target",
    ["run", "quick", "test", "docs", "fuzz", "compiled-check", "lowest", "dist"],
)
def test_changed_pins_are_installed_in_the_environment_and_nowhere_else(target):
    command = ["make", "--dry-run", "--what-if=constraints.txt", "PYTHON=false", target]
    printed = subprocess.check_output(command, cwd=ROOT, text=True)
    installations = [line for line in printed.splitlines() if " install --" in line]
    assert any(" pip -e " in line for line in installations)
    for line in installations:
        assert ("PIP_CONSTRAINT=constraints.txt" in line) != ("--target" in line), line


def test_the_workflow_only_reads_and_tests_the_oldest_and_the_newest_python():
    workflow = yaml.safe_load((ROOT / ".github/workflows/test.yml").read_text())
    [job] = workflow["jobs"].values()
    assert workflow["permissions"] == {"contents": "read"} and "permissions" not in job
    assert job["strategy"]["matrix"]["python"] == [VERSIONS[-1], VERSIONS[0]]
