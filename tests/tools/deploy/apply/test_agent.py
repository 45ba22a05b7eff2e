"""How the agent runs pip and apt-get, and what it repeats of their errors."""

import pytest

from kvdb.tools.deploy.apply import agent


def program(directory, name, script):
    (directory / name).write_text(f"#!/bin/sh\n{script}\n")
    (directory / name).chmod(0o755)
    return str(directory / name)


def test_the_reason_of_pip_is_found_in_both_of_its_outputs(tmp_path):
    script = """
    for n in $(seq 99); do echo Collecting $n; done; echo The conflict is caused by x
    echo No space left >&2; for n in $(seq 99); do echo advice $n >&2; done; exit 1
    """
    with pytest.raises(agent.Failure, match=r"(?s)conflict.*No space.*99") as caught:
        agent.run_program(program(tmp_path, "python", script), "-m", "pip")
    assert len(str(caught.value).splitlines()) == agent.MAX_REASON_LINES


def test_apt_get_waits_for_the_locks_of_dpkg_and_of_the_lists(tmp_path, monkeypatch):
    script = """
    case "$*" in *DPkg::Lock::Timeout=*) ;; *) exit 1;; esac
    cd "${0%/*}"; echo $1 >> calls
    if [ $1 = install ]; then [ -e lists ]; exit; fi
    if [ -e tried ]; then : > lists; exit; fi
    : > tried; echo "E: Could not get lock /var/lib/apt/lists/lock" >&2; exit 100
    """
    program(tmp_path, "apt-get", script)
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(agent.time, "sleep", lambda _: None)
    agent.Agent(tmp_path)._install_venv_package()
    calls = (tmp_path / "calls").read_text().split()
    assert calls == ["install", "update", "update", "install"]
