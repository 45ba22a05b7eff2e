"""The limit of coverage that a release must reach."""

from unittest.mock import Mock

import pytest

from scripts import coverage_by_package


@pytest.mark.parametrize(("missing", "status"), [([1], 0), ([1, 2], 1)])
def test_only_packages_with_code_are_judged(missing, status, tmp_path, monkeypatch):
    (tmp_path / "kvdb/api/rest").mkdir(parents=True)
    (tmp_path / "kvdb/api/__init__.py").touch()
    (tmp_path / "kvdb/api/rest/keys.py").touch()

    def analyse(path):
        has_code = path.endswith("keys.py")
        return path, range(10 * has_code), [], missing * has_code, ""

    monkeypatch.chdir(tmp_path)
    monkeypatch.setattr(
        coverage_by_package, "Coverage", lambda: Mock(analysis2=analyse)
    )
    assert coverage_by_package.main(90) == status
