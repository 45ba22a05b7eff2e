"""Divides the cases of a test between `make test` and `make slow`."""

import pytest


def mostly_slow(values, quick):
    """Return `values` as parameters, all but the first `quick` of them marked slow."""
    return [
        pytest.param(value, marks=pytest.mark.slow if number >= quick else ())
        for number, value in enumerate(values)
    ]
