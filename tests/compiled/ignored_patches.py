"""
A pytest plugin with which plain Python ignores the patches that compiled code ignores:
those of a compiled module's own functions and classes, and of the constants that the
compiler copies into their users.

A test that fails on the compiled build, and fails here too, depends on such a patch.
One that passes here has found a difference between the builds.
"""

import pkgutil
from types import ModuleType
from unittest import mock

import pytest
from twisted.python.monkey import MonkeyPatcher

from scripts.compiled.__main__ import modules

COMPILED = frozenset(modules())
ignored = []


def is_ignored(target, name):
    """Whether compiled code ignores a patch of `target.name`; if so, it is noted."""
    if isinstance(target, ModuleType):
        old = getattr(target, name, None)
        if callable(old) or isinstance(old, ModuleType):
            found = getattr(old, "__module__", None) in COMPILED
        else:
            found = target.__name__ in COMPILED
        owner = target.__name__
    else:
        cls = target if isinstance(target, type) else type(target)
        definer = next((one for one in cls.__mro__ if name in vars(one)), cls)
        found = definer.__module__ in COMPILED and (
            cls is target or callable(getattr(cls, name, None))
        )
        owner = f"{definer.__module__}.{definer.__name__}"
    if found:
        ignored.append(f"{owner}.{name}")
    return found


def pytest_configure():
    set_attribute, add_patch = pytest.MonkeyPatch.setattr, MonkeyPatcher.addPatch
    enter = mock._patch.__enter__

    def setattr(self, target, *arguments, **options):
        if isinstance(target, str):
            owner, _, name = target.rpartition(".")
            target, arguments = pkgutil.resolve_name(owner), (name, *arguments)
        if not is_ignored(target, arguments[0]):
            set_attribute(self, target, *arguments, **options)

    def addPatch(self, target, name, value):
        if not is_ignored(target, name):
            add_patch(self, target, name, value)

    def start(self):
        if is_ignored(self.getter(), self.attribute):  # then patch a dummy
            self.getter, self.create = mock.Mock, True
        return enter(self)

    pytest.MonkeyPatch.setattr, MonkeyPatcher.addPatch = setattr, addPatch
    mock._patch.__enter__ = start


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(call):
    report = yield
    report.user_properties.append(("ignored", sorted(set(ignored))))
    if call.when == "teardown":
        ignored.clear()
    return report
