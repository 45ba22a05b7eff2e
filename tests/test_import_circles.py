"""No module of kvdb imports itself through others, even in a function or for types."""

from graphlib import TopologicalSorter

import pytest

# It comes with import-linter, which `make quick` does not install.
grimp = pytest.importorskip("grimp")


def test_the_imports_form_no_circle():
    graph = grimp.build_graph("kvdb", cache_dir=None)
    imports = {
        module: graph.find_modules_directly_imported_by(module) - {module}
        for module in graph.modules
    }
    # A circle raises CycleError, which lists its modules.
    assert len(list(TopologicalSorter(imports).static_order())) > 500
