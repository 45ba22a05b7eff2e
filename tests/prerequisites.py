"""
What the tests need under pytest and under trial.  Importing this module ends the run
with one line if a package is missing, so pytest loads it before all other plugins.
"""

import os
import re
import sys
import tomllib
from importlib.metadata import distributions
from pathlib import Path

ROOT = Path(__file__).resolve().parent.parent


def advice(missing, extra):
    """Say how to install the packages `missing`, which the `extra` of kvdb has."""
    command = f"pip install -c constraints.txt -e '.[{extra}]'"
    return f"The tests need {', '.join(missing)}: run {command}"


def _needed(extras, extra):
    for requirement in extras[extra]:
        name, own_extras = re.match(r"([\w-]+)(?:\[(.*?)])?", requirement).groups()
        yield name
        if name == "kvdb-raft":
            for one in own_extras.split(","):
                yield from _needed(extras, one)


def set_up():
    """Keep the developer's profile and the machine's speed from deciding a test."""
    from hypothesis import settings

    # An empty profile hides the developer's own, and the members in /etc/kvdb.
    os.environ["KVDB_PROFILE"] = os.devnull
    # The duration of an example depends on the machine, and is not a property.
    settings.register_profile("any pace", deadline=None, max_examples=60)
    settings.load_profile("any pace")


_project = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]
_names = ["Twisted", *_needed(_project["optional-dependencies"], "quick")]
if _missing := [name for name in _names if not any(distributions(name=name))]:
    sys.exit(advice(_missing, "quick"))
